// Package wire is the seam between the protocols on one Redis and the client that talks to it. The protocols use only
// these types. Package link implements them for go-redis, and package redisconn for any other client.
package wire

import (
	"context"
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

// KeyRange returns the indexes of the arguments that decide which server gets the command: its keys, or its channel.
func (c Command) KeyRange() (from, to int) {
	switch name := c.Name(); {
	case strings.HasPrefix(name, "eval"):
		keys, _ := c.Args[2].(int)
		return 3, 3 + keys
	case len(c.Args) == 1, name == "cluster", name == "hello", name == "info", name == "pubsub", name == "scan", name == "wait":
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
