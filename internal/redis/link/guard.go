package link

import (
	"context"
	"errors"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/store/clock"
)

// Guard learns which server the connections of a Link lead to, and decides which commands may be sent there. No
// reply reaches a caller before the Guard has seen the server that it came from.
type Guard interface {
	// Identify is called for each new connection, and by [Link.Check]. After an error the connection is closed and its
	// commands fail, unless the error is [ErrReplica].
	Identify(ctx context.Context, conn Conn) error

	// Admit is called just before a command is written. If it returns an error, the command fails with that instead.
	Admit(cmd redis.Cmder) error
}

// ErrReplica says that a connection leads to a replica. Its commands are sent all the same, because the server's own
// refusal may name the primary.
var ErrReplica = errors.New("the server is a replica")

// Conn is a connection as a [Guard] sees it. Only errors that the server has replied to the command are redis.Errors.
type Conn interface {
	// Process sends a command through the client's hooks.
	Process(ctx context.Context, cmd redis.Cmder) error
	// Query sends a command that has no keys, and that hooks need not see.
	Query(ctx context.Context, cmd redis.Cmder) error
	// Addr returns the server's address, for people.
	Addr() string
	// Dialed returns when the connection was asked for.
	Dialed() clock.Instant
	// DiscardOthers makes the Link replace all its other connections, which lead to a former primary.
	DiscardOthers()
}

// notAdmittedError is the error of a command that a Guard did not admit.
type notAdmittedError struct{ error }

func (e *notAdmittedError) Unwrap() error    { return e.error }
func (e *notAdmittedError) MayHaveRun() bool { return false }

func isNotAdmitted(err error) bool {
	_, refused := errors.AsType[*notAdmittedError](err)
	return refused
}

// admit returns the commands that may be sent, and gives the others their errors.
func (l *Link) admit(cmds []redis.Cmder) []redis.Cmder {
	if l.guard == nil {
		return cmds
	}
	admitted, all := cmds, true
	for i, cmd := range cmds {
		switch err := l.guard.Admit(cmd); {
		case err != nil:
			cmd.SetErr(&notAdmittedError{err})
			if all {
				admitted, all = cmds[:i:i], false
			}
		case !all:
			admitted = append(admitted, cmd)
		}
	}
	return admitted
}
