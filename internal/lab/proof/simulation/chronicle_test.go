package simulation

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/lua"
)

// refusalTime is how long a Locker may take to return to a primary that it has left.
const refusalTime = 13 * sec

// chronicle is what has really happened to the servers and the network, for the excuses.
type chronicle struct {
	reigns    []*reign
	grants    []grant
	lastCalls lastCalls
	released  map[string]bool              // The release of this owner has succeeded on the primary of that time.
	uses      map[use][]time.Time          // when it has run scripts
	latest    map[*world.Host]*reign       // whose record it has read last
	records   map[use]string               // the key of the record that it has read last
	astray    map[*world.Host][]world.Span // it has run a script on a former primary, after it had found the present one
	onFormer  map[*world.Host][]world.Span // it has run a script on a former primary, whatever it had found
	onReplica map[*world.Host][]world.Span // it has run a script on a replica
	strayed   []world.Span                 // a process had taken a former primary for the present one
	lateDials map[use][]world.Span         // as strayed, if the process or the server had just been away

	outages           []world.Span                 // a shard had no primary that could be found
	silences          map[*world.Host][]world.Span // its connections were silent, and it could not have noticed yet
	byTurns           []world.Span                 // the balancer led to a former primary
	hangs             []world.Span                 // a primary was frozen or had vanished
	moves             map[int][]world.Span         // by hash slot
	replicasLeft      []world.Span                 // A primary has ceased to list a replica whose pod was replaced.
	stoppedSentinels  []world.Span                 // in any way
	frozenSentinels   []world.Span
	vanishedSentinels []world.Span
	thawedAt          time.Time     // a former primary then runs the commands that have waited for it
	slow              []world.Span  // the network was
	split             *networkSplit // nil: there was none
}

func newChronicle() chronicle {
	return chronicle{
		uses: map[use][]time.Time{}, latest: map[*world.Host]*reign{}, records: map[use]string{}, lateDials: map[use][]world.Span{},
		astray: map[*world.Host][]world.Span{}, silences: map[*world.Host][]world.Span{}, moves: map[int][]world.Span{},
		onReplica: map[*world.Host][]world.Span{}, lastCalls: lastCalls{kept: map[string]bool{}}, released: map[string]bool{},
		onFormer: map[*world.Host][]world.Span{},
	}
}

type use struct {
	host  *world.Host
	shard *shard
}

// origin is how a server has become a primary.
type origin string

const (
	atStart     origin = "the start"
	byRestart   origin = "a restart"
	byPromotion origin = "a promotion"
	byComeback  origin = "a restart after the failover" // it only calls itself one
)

// reign is the time in which one process of Redis is a primary.
type reign struct {
	shard     *shard
	server    *servers.Server
	replaced  *servers.Server // the primary before it
	runID     string
	origin    origin
	began     time.Time
	inherited servers.Dataset

	first    *world.Host // it has written the record; nil: nobody has
	grace    world.Span  // empty if there was none
	arrivals map[*world.Host]time.Time
	renewals map[*world.Host][]time.Time

	usedAt        time.Time // when it has last run a script as a primary
	usedUnnoticed bool      // a host has run other scripts there before it read the record
	doubted       bool      // that record says that it may have granted locks before its grace

	movedRecord map[*world.Host]bool // the host had read the shard's record under another key
}

// grant says that a primary has written an owner value into a lock.
type grant struct {
	key, owner string
	reign      *reign
	at         time.Time
}

func (h *history) beginReign(sh *shard, s *servers.Server, o origin) {
	h.Logf("%v is a primary, by %s", s, o)
	h.reigns = append(h.reigns, &reign{
		shard: sh, server: s, runID: s.RunID(), replaced: sh.primary, origin: o, began: time.Now(), inherited: s.Snapshot(),
		arrivals: map[*world.Host]time.Time{}, renewals: map[*world.Host][]time.Time{},
		movedRecord: map[*world.Host]bool{},
	})
	if o != byComeback {
		sh.primary = s
	}
	if o != atStart {
		s.Behind = h.mutation.behind
	}
}

func (c *chronicle) reignOf(s *servers.Server) *reign {
	for _, r := range slices.Backward(c.reigns) {
		if r.server == s {
			return r
		}
	}
	return nil
}

func (h *history) noteScript(s *servers.Server, from *world.Host, text string, keys, args []string, reply any) {
	// A count touches no lock, so it is no use of the server that could excuse anything.
	if text == lua.Count {
		if round := script.Field[int64](reply, 1); round != 0 {
			h.countPeers(s, keys[0])
		}
		return
	}
	// Nor does the verdict that Lockers share.
	if slices.Contains(keys, keyspace.Verdict("")) {
		return
	}
	h.lastCalls.note(text, args, reply)
	if s.Primary() != nil {
		h.onReplica[from] = append(h.onReplica[from], world.FromNow(0))
	}
	r := h.reignOf(s)
	if r == nil { // a replica
		return
	}
	h.uses[use{from, r.shard}] = append(h.uses[use{from, r.shard}], time.Now())
	isFormerPrimary := s != r.shard.primary && s.Primary() == nil
	if isFormerPrimary {
		h.onFormer[from] = append(h.onFormer[from], world.FromNow(0))
	}
	if isFormerPrimary && h.latest[from] == h.reignOf(r.shard.primary) {
		h.astray[from] = append(h.astray[from], world.FromNow(0))
	}
	if s.Primary() == nil {
		r.usedAt = time.Now()
	}
	r.usedUnnoticed = r.usedUnnoticed || (r.arrivals[from].IsZero() && text != lua.Primary)
	if s.Primary() == nil && (text == lua.Renew || text == lua.Prolong || text == lua.Extend) {
		r.renewals[from] = append(r.renewals[from], time.Now())
	}
	if s == r.shard.primary && isSuccessfulRelease(text, reply) {
		h.released[args[0]] = true
	}
	if text == lua.Primary && script.Field[string](reply, 0) != "" {
		h.countPeers(s, keys[0])
		before := h.records[use{from, r.shard}]
		h.records[use{from, r.shard}] = keys[0]
		if r.arrivals[from].IsZero() && before != "" && before != keys[0] {
			r.movedRecord[from] = true
		}
		h.noteArrival(r, from, time.Duration(script.Field[int64](reply, 3))*ms)
	}
}

// isSuccessfulRelease reports whether a script has given up a lock that its first argument still held.
func isSuccessfulRelease(text string, reply any) bool {
	succeeded := reply == int64(1) || script.Field[int64](reply, 0) == 1
	return succeeded && (text == lua.Release || text == lua.Leave)
}

// noteArrival says that a host has read the record of a primary.
func (h *history) noteArrival(r *reign, from *world.Host, graceLeft time.Duration) {
	s := r.server
	if r.first == nil {
		r.first, r.grace = from, world.FromNow(graceLeft)
	}
	if r.origin == atStart && s == r.shard.primary && graceLeft > 0 {
		h.judge.Report(needlessGrace, "", s.Name)
	}
	if primary := r.shard.primary; s != primary {
		h.strayed = append(h.strayed, world.FromNow(refusalTime))
		machineWasAway := h.topology != balancer && h.latest[from] != h.reignOf(primary) && world.Before(time.Now(), 5*sec).Meets(h.hangs...)
		if machineWasAway || world.Before(time.Now(), 5*sec).Meets(from.Away...) {
			h.lateDials[use{from, r.shard}] = append(h.lateDials[use{from, r.shard}], world.FromNow(refusalTime))
		}
		undisturbed := !world.Before(time.Now(), sec).Meets(h.obstacles(from)...) && time.Since(h.thawedAt) > ms
		present := h.reignOf(primary)

		// The script may have been sent before the reply of the present primary reached the process.
		wasInFlight := time.Since(present.arrivals[from]) <= h.replyTime(present, time.Now())+h.replyTime(r, time.Now())
		hasLeft := h.latest[from] == present && present.replaced == s && !wasInFlight
		if hasLeft && primary.Serves(from) && undisturbed && !h.wrapped {
			h.judge.Report(needlessMove, "", from.Name)
		}
	}
	h.latest[from] = r
	if r.arrivals[from].IsZero() {
		h.Logf("%s finds %v, with %v of grace left", from.Name, s, graceLeft)
		r.arrivals[from] = time.Now()
		if step := h.onArrival[from]; step != nil {
			delete(h.onArrival, from)
			h.later(h.replyTime(r, time.Now())+1, step)
		}
	}
}

// replyTime returns how long a reply that a primary sends at a moment can take, without a fault.
func (c *chronicle) replyTime(r *reign, at time.Time) time.Duration {
	if world.Before(at, 0).Meets(c.slow...) {
		return 2*r.server.Distance() + 100*ms
	}
	return 2 * r.server.Distance()
}

func (h *history) noteWrite(s *servers.Server, command string, args []string) {
	switch {
	case command == "SET":
		h.grants = append(h.grants, grant{args[0], args[1], h.reignOf(s), time.Now()})
	case command == "HSET" && args[1] == "doubt":
		h.reignOf(s).doubted = true
	case command == "ZADD" && strings.HasSuffix(args[0], ":holders"):
		h.grants = append(h.grants, grant{args[0], args[2], h.reignOf(s), time.Now()})
	}
}

// grantOf returns the write by which a hold has begun.
func (c *chronicle) grantOf(hold *judge.Hold) grant {
	for _, g := range slices.Backward(c.grants) {
		if g.owner == hold.Lock.Owner() && !g.at.After(hold.From) {
			return g
		}
	}
	panic("no server has granted " + hold.String())
}

// ownersIn returns the owner values that a dataset has for key at a moment.
func ownersIn(d servers.Dataset, key string, at time.Time) (owners []string) {
	now := time.Duration(at.UnixNano())
	d.Keys = maps.Clone(d.Keys) // reading deletes what has expired
	value, found := d.Keys.Do(now, "GET", key).(string)
	if found && !strings.HasSuffix(value, ".group") {
		return []string{value}
	}
	for holder := range slices.Chunk(d.Keys.Do(now, "ZRANGE", "{"+key+"}:holders", "0", "-1", "WITHSCORES").([]any), 2) {
		if deadline, _ := strconv.ParseInt(holder[1].(string), 10, 64); deadline > at.UnixMilli() {
			owners = append(owners, holder[0].(string))
		}
	}
	return owners
}
