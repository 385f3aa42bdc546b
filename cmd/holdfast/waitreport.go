package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/connect"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
	"github.com/holdfast-go/holdfast/redlock"
)

// slowPing is the time from which a reply to PING counts as a stall of its server.
const slowPing = 2 * time.Second

// pingResult says which servers do not reply to PING.
type pingResult struct {
	note    display.Advice // It names these servers, and is empty if all reply.
	down    bool           // Too few servers have replied to grant a lock.
	stalled bool           // Too few servers have replied quickly.
}

// pingAll reports which servers do not reply, and with withCause also why.
func (r *runner) pingAll(ctx context.Context, withCause bool) pingResult {
	var all []string
	slow := 0
	for n, c := range r.clients {
		t, sent := r.i.targets[n], time.Now()
		err := c.Ping(ctx).Err()
		if err == nil || redis.HasErrorPrefix(err, "NOPERM") { // locks need no PING
			// On a Cluster, a slow PING says nothing of the lock's shard, because any member can reply.
			if time.Since(sent) >= slowPing && t.Kind != connect.Cluster {
				slow++
			}
			continue
		}
		text := r.i.secrets.Redact(fmt.Sprintf("%s: %v", t.Name, err))
		if withCause {
			if cause := t.Cause(ctx, err, r.i.timeout, r.i.secrets); cause != "" {
				text = fmt.Sprintf("%s (%s)", cause, text)
			}
		}
		all = append(all, text)
	}
	return pingResult{
		note:    display.Advice(strings.Join(all, "; ")),
		down:    !leavesMajority(len(all), len(r.clients)),
		stalled: !leavesMajority(len(all)+slow, len(r.clients)),
	}
}

// leavesMajority reports whether more than half of the servers are left if so many fail.
func leavesMajority(failed, servers int) bool { return 2*failed < servers }

// waitReport tells why a wait makes no progress. PING finds a server that is down, even while the wait sends nothing. The
// Locker's log finds one that replies to PING but grants no lock: a replica, a full server, or a Cluster without the key's
// shard. If both find that the servers are down, only PING's result is printed, because it names them and the cause.
type waitReport struct {
	i        *invocation
	lastPing pingResult

	// The Locker logs a failure only once in ten minutes, so it is kept until it has been printed or explained.
	failure error
	inStall bool // A stall may have caused failure. It is printed only if the next PING stalls too.
}

// attemptsFail notes that the attempts to get the lock have been failing for some seconds.
func (w *waitReport) attemptsFail(failure error) {
	if !w.lastPing.down && !isHeldBesideMinority(failure, len(w.i.targets)) {
		w.failure, w.inStall = failure, false
	}
}

// isHeldBesideMinority reports whether err says that a server of a majority has a holder, and that only a minority of
// the servers fails. The wait is then for that holder.
func isHeldBesideMinority(err error, servers int) bool {
	votes, ok := errors.AsType[*redlock.QuorumError](err)
	if !ok {
		return false
	}
	held, failed := false, 0
	for _, node := range votes.Nodes {
		held = held || errors.Is(node.Err, holdfast.ErrNotAcquired)

		// Nodes also has the servers that are free, or whose reply was not needed.
		_, unreachable := errors.AsType[timeoutError](node.Err)
		if unreachable || isReply(node.Err) {
			failed++
		}
	}
	return held && leavesMajority(failed, servers)
}

// isReply reports whether err has the error reply of a server in its chain.
func isReply(err error) bool {
	_, ok := errors.AsType[redis.Error](err)
	return ok
}

// pinged prints when servers stop replying, when too few are left, and when all reply again. It also prints a failure that
// has another cause.
func (w *waitReport) pinged(result pingResult) {
	outageChanged := (result.note == "") != (w.lastPing.note == "")
	if outageChanged || (result.down && !w.lastPing.down) {
		w.i.warnf("still waiting: %s", cmp.Or(result.note, "all servers answer again"))
	}
	w.lastPing = result

	stallHasEnded := w.inStall && !result.stalled
	switch {
	case w.failure == nil, result.down, stallHasEnded:
	case result.stalled && !w.inStall && !isReply(w.failure):
		w.inStall = true
		return
	default:
		w.i.warnf("still waiting: %s", message(w.failure))
	}
	w.failure, w.inStall = nil, false
}
