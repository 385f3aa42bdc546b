package link

import (
	"context"
	"encoding"
	"errors"
	"slices"
	"strconv"
	"sync/atomic"
	"unsafe"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// This file translates between the commands of package wire and those of go-redis.

// wireSender is a [wire.Sender].
type wireSender struct{ to Processor }

func (s wireSender) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return send(ctx, s.to.Process, cmd)
}

func (s wireSender) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	all, sent := make([]translated, len(cmds)), make([]redis.Cmder, len(cmds))
	for i, cmd := range cmds {
		all[i] = translate(ctx, cmd)
		sent[i] = all[i].cmd
	}
	_ = s.to.ProcessAll(ctx, sent) // each has its error
	replies := make([]wire.Reply, len(cmds))
	for i, t := range all {
		replies[i] = t.reply(ctx, t.cmd.Err())
	}
	return replies
}

func send(ctx context.Context, process func(context.Context, redis.Cmder) error, cmd wire.Command) wire.Reply {
	t := translate(ctx, cmd)
	return t.reply(ctx, process(ctx, t.cmd))
}

// translated is a [wire.Command] for go-redis.
type translated struct {
	cmd   redis.Cmder
	owner *countedArg // nil: it has none
}

func translate(ctx context.Context, c wire.Command) (t translated) {
	if c.Owner != "" {
		t.owner = &countedArg{text: c.Owner}
	}
	for i, arg := range c.Args {
		if _, ok := arg.(wire.OwnerArg); ok {
			c.Args[i] = t.owner
		}
	}
	switch c.Name() {
	case "set": // for hooks a refused SET NX is then no error
		t.cmd = redis.NewBoolCmd(ctx, c.Args...)
		return t
	case "scan": // a hook that changes keys finds them in the reply of this type
		t.cmd = redis.NewScanCmd(ctx, nil, c.Args...)
		return t
	}
	cmd := redis.NewCmd(ctx, c.Args...)
	if from, to := c.KeyRange(); from < to {
		cmd.SetFirstKeyPos(int8(from)) //nolint:gosec // at most 3
	}
	t.cmd = cmd
	if c.Once {
		t.cmd = &clients.OnceCmd{Cmd: cmd} // a pointer, as mocks of go-redis expect
	}
	return t
}

// reply returns the result of the command, which has ended with err.
func (t translated) reply(ctx context.Context, err error) (r wire.Reply) {
	switch cmd := t.cmd.(type) {
	case *redis.BoolCmd:
		if cmd.Val() {
			r.Value = "OK"
		}
	case *redis.ScanCmd:
		keys, cursor := cmd.Val()
		r.Value = []any{strconv.FormatUint(cursor, 10), keys}
	case anyValue:
		r.Value = cmd.Val()
	}
	// A Sentinel client also fails with redis.Nil, if the Sentinels do not know its primary.
	isNil := errors.Is(err, redis.Nil) && slices.Contains(mayReplyNil, t.cmd.Name())
	if !isNil {
		r.Err = err
	}
	once := t.cmd.NoRetry()
	r.Resent = !once && (t.owner == nil || t.owner.writes.Load() > 1)
	unwritten := once && t.owner != nil && t.owner.writes.Load() == 0
	if r.Err != nil && unwritten && ctx.Err() == nil && !refusal.IsFinal(err) {
		r.Err = refusal.Unsent(err)
	}
	return r
}

// mayReplyNil are the commands to which a nil reply is no error. go-redis takes care of SET.
var mayReplyNil = []string{"get", "hget", "zscore"}

// anyValue is a [redis.Cmd], with or without [clients.OnceCmd] around it.
type anyValue interface{ Val() any }

// countedArg is an argument that counts how often it is written to a connection. This package and go-redis retry
// commands and tell nobody, but go-redis asks such an argument for its bytes each time.
type countedArg struct {
	text   string
	writes atomic.Int32
}

var _ encoding.BinaryMarshaler = (*countedArg)(nil)

// MarshalBinary returns the bytes that are sent. They are only read, so the string's own are good.
func (a *countedArg) MarshalBinary() ([]byte, error) {
	a.writes.Add(1)
	return unsafe.Slice(unsafe.StringData(a.text), len(a.text)), nil
}

// String is for hooks that print commands.
func (a *countedArg) String() string { return a.text }
