package redlock

import (
	"errors"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/notify"
	"github.com/holdfast-go/holdfast/internal/quorum"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/store/clock"
)

// The replies of lua/majority/stand.lua.
const (
	standAhead int64 = iota - 2
	standLow
	standQueued
	standVote
	standRepeated
	standFull
	standLeftFree
	standRefused
)

// standReply is a whole reply of that script.
type standReply struct {
	code    any
	holder  string
	left    int64 // of its lease or of a pause, in ms
	ticket  int64
	seen    int64 // see tokenError
	pause   quorum.Pause
	unknown bool   // the instance had no live entry of this process
	first   string // the value of the first entry, if that is of this process
	ahead   int64  // how many waiters are before this one, if the round has asked for that
}

func parseStandReply(list []any) standReply {
	r := standReply{
		code: list[0], holder: script.Field[string](list, 1), left: script.Field[int64](list, 2),
		pause: quorum.Pause(script.Field[int64](list, 5)), unknown: script.Field[int64](list, 6) == 1, first: script.Field[string](list, 7),
		ahead: script.Field[int64](list, 8),
	}
	r.ticket, _ = strconv.ParseInt(script.Field[string](list, 3), 10, 64)
	r.seen, _ = strconv.ParseInt(script.Field[string](list, 4), 10, 64)
	return r
}

const (
	// maxHolds is how many bytes of an entry may name the locks that the waiter's flow holds.
	maxHolds = 4096

	// tokenStep is the distance between the tokens of a waiter's rounds. A token plus 1 stands for its release; see keep.lua.
	tokenStep = 2
)

var (
	errNoQueue  = errors.New("the user may not use the queue")
	errLeftFree = errors.New("it was left to the holder")
)

// round is one request of a waiter to all instances, with a value of its own; see [quorum.RoundValue]. An instance
// that cannot vote at once keeps the request, and votes by a message when it is the waiter's turn.
type round struct {
	w        *waiter
	h        *hold
	number   int
	ticket   int64 // that was sent
	sent     clock.Instant
	quick    bool    // see quickRounds
	lastCall bool    // it leaves no entry, see [waiter.lastCallAt]
	probes   bool    // see [lines.isCutOff]
	ballot   *ballot // of the replies
	won      atomic.Bool
	taken    bool // it is a lock now, or was given up; only for the waiter's goroutine

	// What follows is guarded by lines.mu.
	instances  []standing
	finished   bool  // the waiter has read the ballot
	drawn      int64 // the greatest ticket in the replies
	disagreed  bool  // the instances have drawn different tickets
	full       int   // instances whose queue has no room
	ahead      int64 // the most waiters before this one in the replies
	refusals   quorum.Refusals
	giveBackAt clock.Instant // when the next round gives back what is no majority; 0: there is nothing
}

// standing is what a round has got from one instance.
type standing struct {
	turn   bool         // the waiter is the first there
	vote   bool         // and has its vote
	free   bool         // it was left free, see [waiter.leavesFree]
	holder string       // the value that was in the way
	pause  quorum.Pause // that the instance asks of the release
}

// startRound ends the waiter's latest round, and sends the next.
func (w *waiter) startRound() *round {
	q, s := w.q, w.q.s
	q.mu.Lock()
	defer q.mu.Unlock()
	last, leavesFree := w.round, w.leavesFree()
	r := &round{w: w, number: 1, ticket: w.ticket, sent: clock.Early(), instances: make([]standing, len(s.nodes))}
	if last != nil {
		r.number = last.number + 1
		w.splits++
		if last.giveBackAt == 0 && last.ballot.count.Refused() {
			w.splits = 0
		}
	}
	value, token, ttl := quorum.RoundValue(w.Owner, r.number), int64(0), w.TTL
	var keys []any
	switch c, _ := keyspace.CompanionsOf(w.Key); {
	case w.Limit > 0:
		ttl, keys = 0, []any{c.Named("slots")}
	case w.asksItself():
		ttl = 0
	case w.Fencing:
		token, keys = w.nextToken(), []any{floorKey}
		value = fencedValue(value, token)
	}
	r.h, r.quick = s.newHold(w.Key, value, token), w.splits < quickRounds
	r.ballot = s.newBallot(r.isDecided)
	r.lastCall = w.lastCallIsDue()
	r.probes = q.isCutOff(w.line)
	r.inherit(last)
	w.round, w.urgent = r, false
	waited, wants := clock.Now().Sub(w.since).Milliseconds(), strconv.Itoa(w.Limit)+" "+encodeHolds(w.Holds)
	polls := !q.hearsVotes()
	proposal := time.Now().UnixMicro() // of a ticket
	for i, n := range s.nodes {
		stand := r.h.request(opStand, ttl, r)
		stand.probes = r.probes
		stand.query = &query{keys: keys, args: []any{
			w.ticket, waited, w.MaxWaiters, q.channel, wants, i, leavesFree[i] || r.probes, proposal, r.lastCall, r.probes, polls,
		}}
		n.enqueue(stand)
	}
	return r
}

// isDecided reports whether the round needs no more replies.
func (r *round) isDecided(b *ballot) bool {
	needed := quorum.Needed(b.count.Of)
	quorumMayReply := b.replies() < needed && b.count.Of-b.count.Faults >= needed
	switch {
	case r.won.Load(), r.quick && byFirstReplies(b):
		return true
	case b.passingFaults() > 0, b.count.No > 0 && quorumMayReply:
		// Without the other replies this would look like an outage.
		return byQuorum(b) || byAllReachable(b)
	}
	return byKnownReason(b)
}

// inherit makes the release of this round clean up after the earlier ones too.
func (r *round) inherit(last *round) {
	if last != nil {
		last.h.obsolete.Store(true)
		last.h.mu.Lock()
		defer last.h.mu.Unlock()
	}
	for i := range r.h.instances {
		p := &r.h.instances[i]
		p.Busy = true
		if last != nil {
			p.Touched, p.Unsure = last.h.instances[i].Touched, last.h.instances[i].Unsure
		}
	}
}

// nextToken returns the token for the next round. It stays as low as it can, and so below those of later waiters.
func (w *waiter) nextToken() int64 {
	s, now, last := w.q.s, time.Now().UnixMicro(), w.round
	if last == nil {
		return quorum.Propose(now, s.tokenOffset.Load())
	}
	lead, refused := last.refusals.Lead(now)
	if !refused || last.holder() != "" {
		return last.h.token + tokenStep
	}
	token := quorum.Propose(now, lead)
	if lead > s.tokenOffset.Load() || token < last.h.token { // our clock is behind, or ahead
		s.tokenOffset.Store(lead)
	}
	return token
}

// holder returns the value that was in the way on a quorum, or "".
func (r *round) holder() string {
	votes := make(map[string]int)
	for _, state := range r.instances {
		votes[state.holder]++
		if votes[state.holder] >= quorum.Needed(len(r.instances)) {
			return state.holder
		}
	}
	return ""
}

func (r *round) onQuorum(has func(standing) bool) bool {
	count := quorum.Count{Of: len(r.instances)}
	for _, state := range r.instances {
		if has(state) {
			count.Yes++
		}
	}
	return count.Won()
}

// hasTurn reports whether the waiter is the first on a quorum, with or without votes.
func (r *round) hasTurn() bool { return r.onQuorum(func(s standing) bool { return s.turn }) }

// isBlocked reports whether the lock seems to have a holder, as opposed to rivals that have split the votes. The waiter may
// not reach all of a holder's majority, so it is enough that some value stays in the way for several rounds.
func (r *round) isBlocked() bool {
	if r.holder() != "" {
		return true
	}
	metValue := slices.ContainsFunc(r.instances, func(s standing) bool { return s.holder != "" })
	couldWin := r.onQuorum(func(s standing) bool { return s.turn || s.free })
	return !r.quick && metValue && !couldWin
}

// leavesFree reports for each instance whether the next round leaves the lock free there. A vote beside a holder's majority is of
// no use, and would keep the holder from restoring its lock.
func (w *waiter) leavesFree() []bool {
	last, leavesFree := w.round, make([]bool, len(w.q.s.nodes))
	if last == nil || w.asksItself() || !last.isBlocked() {
		return leavesFree
	}
	holder := last.holder()
	for i, state := range last.instances {
		leavesFree[i] = holder == "" || state.holder != holder
	}
	return leavesFree
}

// pause returns the longest pause that most of the votes ask for. A single instance may lag, and never see the key idle.
func (r *round) pause() quorum.Pause {
	var asked []quorum.Pause
	for _, state := range r.instances {
		if state.vote {
			asked = append(asked, state.pause)
		}
	}
	slices.Sort(asked)
	return asked[(len(asked)-1)/2]
}

// count takes in that it is the waiter's turn on instance i; lines.mu is held.
func (r *round) count(i int, n quorum.Notice) {
	w := r.w
	r.instances[i] = standing{turn: true, vote: n.Vote || r.instances[i].vote, pause: n.Pause}
	r.refusals.Low(n.Counter)
	if r.giveBackAt == 0 && !w.asksItself() {
		patience := 2 * max(minSplitPause, w.q.s.quorumTrip())
		r.giveBackAt = clock.Now().Add(schedule.Backoff(w.splits+1, patience, max(patience, heartbeat)))
		notify.Wake(w.wake)
	}
	wins := r.onQuorum(func(s standing) bool { return s.vote }) && !r.won.Swap(true)
	if r.finished && (wins || (r.quick && !r.won.Load() && r.hasTurn())) {
		w.hurry()
	}
}

func (r *round) answered(i int, reply *request) {
	q := r.w.q
	q.mu.Lock()
	defer q.mu.Unlock()
	r.h.answered(i, reply)
	switch latest := r.w.round; {
	case latest != r:
		latest.h.answeredEarlier(i, reply)
	case refusesKey(reply.err):
		r.ballot.add(i, answer{vote: quorum.Fault, err: errNoQueue})
	case reply.err != nil:
		r.ballot.add(i, reply.fault())
	default:
		parsed := parseStandReply(reply.list)
		r.repairEntries(i, parsed)
		r.ballot.add(i, r.vote(i, parsed))
	}
}

// vote reads the reply of instance i; lines.mu is held.
func (r *round) vote(i int, reply standReply) answer {
	r.noteTicket(reply.ticket)
	r.ahead = max(r.ahead, reply.ahead)
	switch seen := reply.seen; reply.code {
	case standVote:
		r.count(i, quorum.Notice{Vote: true, Pause: reply.pause})
		return answer{vote: quorum.Yes}
	case standLow:
		r.count(i, quorum.Notice{Counter: seen})
		return answer{vote: quorum.Fault, err: &tokenError{true, r.h.token, seen}}
	case standAhead:
		r.refusals.Ahead(seen)
		r.count(i, quorum.Notice{})
		return answer{vote: quorum.Fault, err: &tokenError{false, r.h.token, seen}}
	case standRepeated:
		return answer{vote: quorum.Fault, err: errTwin, ran: true}
	case standLeftFree:
		r.instances[i].free = true
		return answer{vote: quorum.Fault, err: errLeftFree}
	case standRefused:
		return answer{vote: quorum.Fault, err: errNoQueue}
	case standFull:
		r.full++
		if r.w.ticket != 0 { // a quorum has admitted it
			r.w.hurry()
		}
	case standQueued:
	default:
		return answer{vote: quorum.Fault, err: errMalformed}
	}
	holder, left := reply.holder, reply.left
	r.w.line.noteHolder(i, holder)
	if isTryOf(r.w.Owner, holder) {
		return answer{vote: quorum.Fault, err: errOwn}
	}
	if !r.instances[i].turn { // else a message has overtaken the reply
		r.instances[i].holder = holder
	}
	held := r.w.q.heldBy(r.h.key, holder)
	if holder != "" || left > 0 {
		held.TTL = script.Left(left)
	}
	if before := r.w.line.lastSeen.Held; before != nil && identity.IsGroup(holder) { // only an attempt counts the places
		held.Taken, held.Limit = before.Taken, before.Limit
	}
	return answer{vote: quorum.No, err: held, value: holder}
}

// noteTicket records the ticket in a reply, or 0 for none; lines.mu is held.
func (r *round) noteTicket(ticket int64) {
	if ticket == 0 {
		return
	}
	r.disagreed = r.disagreed || (r.drawn != 0 && ticket != r.drawn)
	r.drawn = max(r.drawn, ticket)
	if r.w.ticket != 0 && ticket != r.w.ticket { // the reply has come after those of a quorum
		r.w.hurry()
	}
}

// repairEntries acts on what instance i has said of the other entries of this process; lines.mu is held.
func (r *round) repairEntries(i int, reply standReply) {
	w := r.w
	lockIsFree := reply.holder == ""
	if lockIsFree || r.lastCall || r.sent.Sub(w.since) >= heartbeat {
		w.q.dropStray(i, w.Key, reply.first)
	}
	owner, _ := quorum.WaiterOf(reply.holder)
	if other := w.q.byOwner[owner]; other != nil && other.round != nil && r.sent.Sub(other.round.sent) >= heartbeat {
		other.hurry() // it has not heard of its vote, or it would have used it or given it back
	}
	if !reply.unknown || r.probes {
		return
	}
	for _, other := range w.line.waiters { // it has lost them, or has taken the process for dead
		if other.round != nil && r.sent.Sub(other.round.sent) >= heartbeat {
			other.hurry()
		}
	}
}

// giveUp removes the waiter's entries and gives back its votes. It returns the ballot of the replies.
func (r *round) giveUp() *ballot {
	r.taken = true
	r.h.mu.Lock()
	r.h.lasts(r.w.TTL)
	r.h.mu.Unlock()
	return r.h.release(0, func(b *ballot) bool {
		return b.count.Complete() || b.count.Yes+b.count.No >= quorum.Needed(b.count.Of)
	})
}

// answeredEarlier takes in the end of a request of an earlier round, which may have run after the release of this one.
func (h *hold) answeredEarlier(i int, r *request) {
	if !r.sent {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	p := &h.instances[i]
	p.Touched = true
	p.Unsure = p.Unsure || p.releasing || (r.err != nil && r.mayHaveRun())
	if p.Leaving.Definite() && !p.releasing {
		h.sendRelease(i)
	}
}

// encodeHolds returns as many of the keys as fit, without a space.
func encodeHolds(keys []string) string {
	var b strings.Builder
	for _, key := range keys {
		name := url.QueryEscape(key) + ","
		if b.Len()+len(name) <= maxHolds {
			b.WriteString(name)
		}
	}
	return b.String()
}
