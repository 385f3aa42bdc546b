package store

import "fmt"

// Guarantees are what a store promises for locks, with the options that they are taken
// with: Locker.Guarantees tells them, and RequireGuarantees asks for them. Each field is
// ordered, a greater value promises more, and the zero value promises nothing. What no
// store can promise is that a paused holder writes nothing late: see package fencing.
type Guarantees struct {
	Tokens   TokenOrder // how far fencing tokens can be relied on to grow
	Failover Failover   // whether a lock outlives the server that has granted it

	// Fair reports that the waiters of all processes are served in order of arrival. Otherwise only those of one
	// Locker are. It has two exceptions on Redis: a new call may overtake the waiters after a holder has died,
	// and a key with unbalanced or empty braces has no queue. A majority also lets callers outside its queue have a turn.
	Fair bool
}

// TokenOrder says under which conditions each fencing token is greater than all before.
type TokenOrder uint8

// The values of TokenOrder, the weakest first.
const (
	// TokensNone: there are none. Give WithFencing.
	TokensNone TokenOrder = iota

	// TokensCounter: as long as the counter is not lost, by a failover, an eviction, a flush, or a
	// redis.Ring that leaves a shard.
	// Tokens of a fencing.Source count as these: what stands behind one is not known.
	TokensCounter

	// TokensClockFloor: also when the counter was lost, if the clock of the new server is not
	// behind that of the old one by more than the time in between. Those of one Redis are so.
	TokensClockFloor

	// TokensQuorum: whatever clocks do, as long as no majority of the servers loses its data at
	// the same time.
	TokensQuorum

	// TokensLinearizable: always. They come from a log that a majority has agreed on and stored.
	TokensLinearizable
)

func (o TokenOrder) String() string {
	return textOf([]string{"none", "counter", "clock floor", "quorum", "linearizable"}, int(o))
}

// Failover says what becomes of a lock when the server that has granted it dies for good, and
// others take over.
type Failover uint8

// The values of Failover, the weakest first.
const (
	// LostInFailover: it may be granted to somebody else before its holder knows; on a redis.Ring that may never know.
	// One Redis promises no more, because it keeps a lock only if the holder restores it within the grace period.
	// WithGrace of at least the TTL, together with WithAcknowledgedRenewals, makes a late holder lose its lock in time.
	LostInFailover Failover = iota

	// KeptIfAcknowledged: it is kept if one of the replicas that had acknowledged it takes
	// over, and lost if another one does. So with fewer acknowledgements than replicas it may
	// be lost. See WithReplicas.
	KeptIfAcknowledged

	// KeptInFailover: it is kept as long as a majority of the servers keeps its data.
	KeptInFailover
)

func (f Failover) String() string {
	return textOf([]string{"lost", "kept if acknowledged", "kept"}, int(f))
}

func textOf(texts []string, i int) string {
	if i < len(texts) {
		return texts[i]
	}
	return fmt.Sprintf("unknown (%d)", i)
}
