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
	acquireScript      = script.New(lua.Acquire)
	releaseScript      = script.New(lua.Release)
	waitScript         = script.New(lua.Wait)
	heartbeatScript    = script.New(lua.Heartbeat)
	renewScript        = script.New(lua.Renew)
	extendScript       = script.New(lua.Extend)
	queuedScript       = script.New(lua.Queued)
	detachScript       = script.New(lua.Detach)
	attachScript       = script.New(lua.Attach)
	describeScript     = script.New(lua.Describe)
	enterScript        = script.New(lua.Enter)
	leaveScript        = script.New(lua.Leave)
	prolongScript      = script.New(lua.Prolong)
	labelScript        = script.New(lua.Label)
	allScript          = script.New(lua.All)
	freeAllScript      = script.New(lua.FreeAll)
	holderScript       = script.New(lua.Holder)
	leadScript         = script.New(lua.Lead)
	tickScript         = script.New(lua.Tick)
	forgetScript       = script.New(lua.Forget)
	indexScript        = script.New(lua.Index)
	noteScript         = script.New(lua.Note)
	timeScript         = script.New(lua.Time)
	primaryScript      = script.New(lua.Primary)
	restoreScript      = script.New(lua.Restore)
	restoreGroupScript = script.New(lua.RestoreGroup)
	withdrawScript     = script.New(lua.Withdraw)
	counterScript      = script.New(lua.Counter)
)

// repetition says whether a command may be sent again when its connection fails.
type repetition bool

const (
	repeatable repetition = true

	// once is for commands of which it matters which copy was answered, such as a release: one that
	// was not may have run, or may yet. The Locker repeats those, and sees each answer.
	once repetition = false
)

// again is the reply of a script that has only done a step of cleaning up, see steps.lua.
const again = "again"

// run runs a script until it has done its job, by its text if the server does not know it. The keys come first in args.
func (s *Store) run(ctx context.Context, to script.Processor, sc *script.Script, r repetition, keys int, args ...any) (any, error) {
	for text := false; ; {
		cmd := sc.Command(ctx, text, keys, args...)
		err := to.Process(ctx, r.mark(cmd))
		switch {
		case !text && script.Missing(err):
			text = true
		case err != nil || cmd.Val() != again:
			return cmd.Val(), s.grade(err)
		case ctx.Err() != nil:
			return nil, s.grade(ctx.Err())
		}
		markRefused(args)
	}
}

// mark returns cmd in the form in which it is sent.
func (r repetition) mark(cmd *redis.Cmd) redis.Cmder {
	if r == once {
		return &script.Single{Cmd: cmd} // a pointer, as mocks of go-redis expect
	}
	return cmd
}

// markRefused notes that the command with these arguments has done nothing for its owner.
func markRefused(args []any) {
	for _, arg := range args {
		if owner, ok := arg.(*ownerArg); ok {
			owner.refused()
		}
	}
}

// invocation is one run of a script, and then its result.
type invocation struct {
	keys  int // how many of args are keys
	args  []any
	reply any
	err   error
}

// runEach runs a script once for each invocation, in one round trip to each server that knows it.
func (s *Store) runEach(ctx context.Context, to link.Processor, sc *script.Script, r repetition, all []*invocation) {
	if len(all) == 1 {
		all[0].reply, all[0].err = s.run(ctx, to, sc, r, all[0].keys, all[0].args...)
		return
	}
	for text := false; len(all) > 0; text = true {
		cmds, sent := make([]*redis.Cmd, len(all)), make([]redis.Cmder, len(all))
		for i, in := range all {
			cmds[i] = sc.Command(ctx, text, in.keys, in.args...)
			sent[i] = r.mark(cmds[i])
		}
		_ = to.ProcessAll(ctx, sent) // each has its error
		var unknown []*invocation
		for i, in := range all {
			if !text && script.Missing(cmds[i].Err()) {
				markRefused(in.args)
				unknown = append(unknown, in)
				continue
			}
			in.reply, in.err = cmds[i].Val(), s.grade(cmds[i].Err())
		}
		all = unknown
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
