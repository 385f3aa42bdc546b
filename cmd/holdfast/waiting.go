package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/terminal"
)

// reportWait tells a user at a terminal for whom run or lead is about to wait.
func (r *runner) reportWait(ctx context.Context) {
	i := r.i
	if !i.waits() || i.quiet || terminal.AsTerminal(i.stderr) == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, i.timeout/2)
	defer cancel()
	for _, key := range i.operands {
		info, err := r.locker.Inspect(ctx, key)
		if err == nil && i.mustWait(info) { // the acquisition reports errors
			i.warnf("%s", waitText(i.prefix+key, info))
			return
		}
	}
}

// waits reports whether run or lead waits for a lock that is held.
func (i *invocation) waits() bool {
	return i.wait != 0 && i.tick == nil && (i.cron == nil || i.wait > 0)
}

// mustWait reports whether the kind of lock that is asked for conflicts with the holders or waiters in info.
func (i *invocation) mustWait(info holdfast.LockInfo) bool {
	switch kind := kindOf(info); {
	case info.Free():
		return false
	case len(info.Waiters) > 0:
		return true
	case i.limit != nil:
		return kind.Places >= min(kind.Limit, *i.limit)
	default:
		return !i.shared || !kind.Shared
	}
}

func waitText(fullKey string, info holdfast.LockInfo) string {
	text := fmt.Sprintf("waiting for %s, held by %s", display.QuoteWord(fullKey), holdersText(info, display.QuoteWord))
	if n := len(info.Waiters); n > 0 {
		text += fmt.Sprintf(", with %d ahead in the queue", n)
	}
	return text
}

// pingResult says which servers do not reply to PING.
type pingResult struct {
	note       display.Advice // It names these servers, and is empty if all reply.
	blocksLock bool           // Too few servers reply to grant a lock.
}

// pingAll reports which servers do not reply, and with withCause also why.
func (r *runner) pingAll(ctx context.Context, withCause bool) pingResult {
	var all []string
	for n, c := range r.clients {
		err := c.Ping(ctx).Err()
		if err == nil || redis.HasErrorPrefix(err, "NOPERM") { // locks need no PING
			continue
		}
		t := r.i.targets[n]
		text := r.i.secrets.Redact(fmt.Sprintf("%s: %v", t.Name, err))
		if withCause {
			if cause := t.Cause(ctx, err, r.i.timeout, r.i.secrets); cause != "" {
				text = fmt.Sprintf("%s (%s)", cause, text)
			}
		}
		all = append(all, text)
	}
	return pingResult{note: display.Advice(strings.Join(all, "; ")), blocksLock: 2*len(all) >= len(r.clients)}
}

// waitReport tells why a wait makes no progress. PING finds a server that is down, even while the wait sends nothing. The
// Locker's log finds one that replies to PING but grants no lock: a replica, a full server, or a Cluster without the key's
// shard. If both find the same outage, only the first is printed.
type waitReport struct {
	i              *invocation
	lastPing       pingResult
	printedFailure bool // A failure has been printed since lastPing.
}

// attemptsFail prints the error of the attempts to get the lock, unless PING has explained it.
func (w *waitReport) attemptsFail(failure string) {
	if w.lastPing.blocksLock {
		return
	}
	w.i.warnf("still waiting: %s", failure)
	w.printedFailure = true
}

// pinged prints when servers stop replying, and when all reply again.
func (w *waitReport) pinged(result pingResult) {
	alreadyPrinted := w.printedFailure && result.blocksLock
	switch {
	case result.note == "" && w.lastPing.note != "":
		w.i.warnf("still waiting: all servers answer again")
	case result.note != "" && w.lastPing.note == "" && !alreadyPrinted:
		w.i.warnf("still waiting: %s", result.note)
	}
	w.lastPing, w.printedFailure = result, false
}
