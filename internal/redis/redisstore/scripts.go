package redisstore

import (
	"cmp"
	"context"
	"errors"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/link"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/lua"
)

var (
	acquireScript   = script.New(lua.Acquire)
	releaseScript   = script.New(lua.Release)
	waitScript      = script.New(lua.Wait)
	heartbeatScript = script.New(lua.Heartbeat)
	renewScript     = script.New(lua.Renew)
	extendScript    = script.New(lua.Extend)
	queuedScript    = script.New(lua.Queued)
	detachScript    = script.New(lua.Detach)
	attachScript    = script.New(lua.Attach)
	describeScript  = script.New(lua.Describe)
	enterScript     = script.New(lua.Enter)
	leaveScript     = script.New(lua.Leave)
	prolongScript   = script.New(lua.Prolong)
	labelScript     = script.New(lua.Label)
	allScript       = script.New(lua.All)
	holderScript    = script.New(lua.Holder)
	leadScript      = script.New(lua.Lead)
	tickScript      = script.New(lua.Tick)
	forgetScript    = script.New(lua.Forget)
	noteScript      = script.New(lua.Note)
	timeScript      = script.New(lua.Time)
)

// repetition says whether a command may be sent again when its connection fails.
type repetition bool

const (
	repeatable repetition = true

	// once is for commands of which it matters which copy was answered, such as a release: one that
	// was not may have run, or may yet. The Locker repeats those, and sees each answer.
	once repetition = false
)

// run runs a script, by its text if the server does not know it. The keys come first in args.
func (s *Store) run(ctx context.Context, to script.Processor, sc *script.Script, r repetition, keys int, args ...any) (any, error) {
	for text := false; ; text = true {
		cmd := sc.Command(ctx, text, keys, args...)
		var sent redis.Cmder = cmd
		if r == once {
			sent = &script.Single{Cmd: cmd} // a pointer, as mocks of go-redis expect
		}
		if err := to.Process(ctx, sent); text || !script.Missing(err) {
			return cmd.Val(), s.grade(err)
		}
		for _, arg := range args {
			if owner, ok := arg.(*ownerArg); ok {
				owner.refused()
			}
		}
	}
}

// batch is a script for many items, which answers with a list of one answer for each.
type batch struct {
	to   link.Processor
	args func(items []int) (sc *script.Script, keys int, args []any)

	// answer takes in the answer for an item. If shared, the script was routed by another item's key,
	// and answer may return true to have the item asked for alone.
	answer func(item int, reply any, err error, shared bool) (again bool)
}

// runBatch runs one script for each group of items, in one round trip. Where a script is refused for
// what may concern only one of its keys, such as a moving slot or a missing right, each goes alone.
func (s *Store) runBatch(ctx context.Context, b batch, groups [][]int, text bool) {
	if len(groups) == 0 {
		return
	}
	cmds := make([]redis.Cmder, len(groups))
	for i, g := range groups {
		sc, keys, args := b.args(g)
		cmds[i] = sc.Command(ctx, text, keys, args...)
	}
	_ = b.to.ProcessAll(ctx, cmds) // each has its error
	var unknown, alone [][]int
	for i, g := range groups {
		replies, err := cmds[i].(*redis.Cmd).Slice()
		if !text && script.Missing(err) {
			unknown = append(unknown, g)
			continue
		}
		_, refused := refusal.Text(err)
		apart := len(g) > 1 && (isSplit(err) || refused && !refusal.Passing(err))
		if err = s.grade(err); len(replies) != len(g) {
			replies, err = make([]any, len(g)), cmp.Or(err, errors.New("script: wrong number of answers"))
		}
		for j, item := range g {
			if apart || b.answer(item, replies[j], err, j > 0) {
				alone = append(alone, g[j:j+1])
			}
		}
	}
	s.runBatch(ctx, b, unknown, true)
	s.runBatch(ctx, b, alone, false)
}
