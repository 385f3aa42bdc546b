// Package wire has the commands and replies of Redis, and the interfaces by which the protocols of locks send them.
// Package route implements those for all clients.
package wire

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Command is one Redis command.
type Command struct {
	// Args begin with the name in lower case. Each is a string, a []byte, an integer, a bool, or [OwnerArg]. A hook of
	// the client may change them in place.
	Args []any

	// Owner is sent in place of [OwnerArg].
	Owner string

	// Once forbids sending the command again after it may have run.
	Once bool
}

// OwnerArg stands for [Command.Owner] among the arguments. Only for a command that has one must a client find out
// whether it was resent.
type OwnerArg struct{}

// New returns a command that may be retried.
func New(args ...any) Command { return Command{Args: args} }

// Name returns the command's name.
func (c Command) Name() string {
	name, _ := c.Args[0].(string)
	return name
}

// Arg returns an argument as the server gets it.
func (c Command) Arg(i int) string {
	switch arg := c.Args[i].(type) {
	case string:
		return arg
	case OwnerArg:
		return c.Owner
	case int:
		return strconv.Itoa(arg)
	case int64:
		return strconv.FormatInt(arg, 10)
	case []byte:
		return string(arg)
	case bool:
		if arg {
			return "1"
		}
		return "0"
	default:
		return fmt.Sprint(arg)
	}
}

// keyless are the commands whose first argument is no key.
var keyless = []string{"auth", "client", "cluster", "config", "hello", "info", "pubsub", "scan", "script", "wait"}

// KeyRange returns the indexes of the arguments that decide which server gets the command: its keys, or its channel.
func (c Command) KeyRange() (from, to int) {
	switch name := c.Name(); {
	case strings.HasPrefix(name, "eval"):
		keys, _ := c.Args[2].(int)
		return 3, 3 + keys
	case len(c.Args) == 1, slices.Contains(keyless, name):
		return 0, 0
	}
	return 1, 2
}

// FirstKey returns the first argument of [Command.KeyRange], or "" if there is none.
func (c Command) FirstKey() string {
	from, to := c.KeyRange()
	if from == to {
		return ""
	}
	key, _ := c.Args[from].(string)
	return key
}

// Sender sends commands. Unless its source says otherwise, its methods return when ctx is canceled; a command may
// then have run, or may yet.
type Sender interface {
	Send(ctx context.Context, cmd Command) Reply

	// SendAll returns one reply for each command. It makes one round trip to each server if it can.
	SendAll(ctx context.Context, cmds []Command) []Reply
}

// SenderFunc is a [Sender] that treats one command as a batch. That allocates, so the way of a free lock avoids it.
type SenderFunc func(ctx context.Context, cmds []Command) []Reply

// Send calls f with one command.
func (f SenderFunc) Send(ctx context.Context, cmd Command) Reply { return f(ctx, []Command{cmd})[0] }

// SendAll calls f.
func (f SenderFunc) SendAll(ctx context.Context, cmds []Command) []Reply { return f(ctx, cmds) }
