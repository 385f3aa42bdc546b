package link

import (
	"errors"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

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
		switch err := l.guard.Admit(wire.Command{Args: cmd.Args()}); {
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
