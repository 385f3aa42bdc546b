package redisconn

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/holdfast-go/holdfast/internal/plain"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// This file translates between the types of package wire and those that adapters see.

func commandOf(cmd wire.Command) Command {
	args := make([]string, len(cmd.Args))
	for i, arg := range cmd.Args {
		switch arg := arg.(type) {
		case string:
			args[i] = arg
		case wire.OwnerArg:
			args[i] = cmd.Owner
		case int:
			args[i] = strconv.Itoa(arg)
		case int64:
			args[i] = strconv.FormatInt(arg, 10)
		case []byte:
			args[i] = string(arg)
		case bool:
			args[i] = "0"
			if arg {
				args[i] = "1"
			}
		default:
			args[i] = fmt.Sprint(arg)
		}
	}
	from, to := cmd.KeyRange()
	return Command{Args: args, Keys: args[from:to:to], Once: cmd.Once}
}

func replyOf(r Reply, resent bool) wire.Reply {
	if r.Err != nil {
		return wire.Reply{Err: r.Err, Resent: resent}
	}
	return wire.Reply{Value: normalize(r.Value), Resent: resent}
}

// normalize replaces each []byte in a reply with a string.
func normalize(value any) any {
	switch value := value.(type) {
	case []byte:
		return string(value)
	case []any:
		for i, element := range value {
			value[i] = normalize(element)
		}
	case map[string]any:
		for key, element := range value {
			value[key] = normalize(element)
		}
	case map[any]any:
		for key, element := range value {
			value[key] = normalize(element)
		}
	}
	return value
}

// explain is [wire.Client.Explain] for a client whose password is not known.
func explain(err error) error { return plain.Hide(err, "") }

// isReply reports whether err is nil, or has come from the server.
func isReply(err error) bool {
	_, replied := refusal.Text(err)
	return err == nil || replied
}

// isDemoted reports whether err is the reply of a replica to a command for the primary.
func isDemoted(err error) bool { return refusal.Has(err, "READONLY") || refusal.Has(err, "REDIRECT") }

// hideLoginError keeps a Guard from taking the refusal of a login for the reply to its own command.
func hideLoginError(r wire.Reply) wire.Reply {
	if refusal.Has(r.Err, "WRONGPASS") || refusal.Has(r.Err, "NOAUTH") {
		r.Err = &loginError{r.Err}
	}
	return r
}

// loginError does not unwrap to its cause, see hideLoginError.
type loginError struct{ cause error }

func (e *loginError) Error() string { return e.cause.Error() }

// revealLoginError undoes hideLoginError.
func revealLoginError(err error) error {
	if login, ok := errors.AsType[*loginError](err); ok {
		return login.cause
	}
	return err
}

// subscriber is a [wire.Subscriber]. Its pointer is comparable, which a Client need not be.
type subscriber struct {
	client Subscriber
	addr   string
}

func (s *subscriber) PubSub(ctx context.Context) (wire.PubSub, error) {
	conn, err := s.client.PubSub(ctx, s.addr)
	if err != nil {
		return nil, err
	}
	return pubSub{conn}, nil
}

// pubSub is a [wire.PubSub].
type pubSub struct{ PubSub }

func (p pubSub) Receive(ctx context.Context) (wire.Message, error) {
	m, err := p.PubSub.Receive(ctx)
	return wire.Message(m), err
}
