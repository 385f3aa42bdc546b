package redisstore

import (
	"encoding/binary"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	// journalTime is how long a write is remembered: a primary that Sentinels have replaced accepts writes for about 10 s.
	journalTime = 15 * time.Second

	// journalSize bounds the journal's memory, in bytes. It is enough for about 100,000 releases.
	journalSize = 8 << 20

	chunkSize = 16 << 10
)

// writeKind says what a write has done.
type writeKind byte

const (
	released     writeKind = iota // value: until when the lock is kept, as a clock.Instant; 0: not at all
	left                          // as released, for a holder in a group
	detached                      // value: until when, as a clock.Instant
	attached                      // owner: who had detached it
	dequeued                      // the owner has the lock, and no longer waits for it
	drewToken                     // value: the token
	drewExpiring                  // as drewToken, from a counter that expires
	recordedTick                  // value: the tick, in Unix milliseconds; keep: for how long
	forgotTick                    // value: from which tick on
)

// write is a change on the server that a new primary may have missed, and that does no harm when it is repeated.
type write struct {
	kind       writeKind
	key, owner string
	value      int64
	keep       time.Duration
}

// journal remembers a Locker's recent writes. It stores them as bytes, so that it costs no allocation for each, and
// the garbage collector has nothing to trace. It is safe for concurrent use.
type journal struct {
	mu     sync.Mutex
	chunks []chunk // the oldest first
	size   int     // the capacity of all chunks
	from   clock.Instant
}

type chunk struct {
	data   []byte
	latest clock.Instant
}

// add remembers a write. If the journal is full it forgets the oldest.
func (j *journal) add(w write) {
	now, need := clock.Early(), 1+5*binary.MaxVarintLen64+len(w.key)+len(w.owner)
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := len(j.chunks); n == 0 || cap(j.chunks[n-1].data)-len(j.chunks[n-1].data) < need {
		j.grow(max(need, chunkSize))
	}
	c := &j.chunks[len(j.chunks)-1]
	c.data = append(c.data, byte(w.kind))
	for _, n := range [...]int64{int64(now), w.value, int64(w.keep), int64(len(w.key)), int64(len(w.owner))} {
		c.data = binary.AppendVarint(c.data, n)
	}
	c.data, c.latest = append(append(c.data, w.key...), w.owner...), now
}

// grow appends an empty chunk; mu is held. Chunks are never reused, because recent reads them without mu.
func (j *journal) grow(size int) {
	for j.size+size > journalSize {
		j.dropOldest()
	}
	j.chunks = append(j.chunks, chunk{data: make([]byte, 0, size)})
	j.size += size
}

func (j *journal) dropOldest() {
	j.size -= cap(j.chunks[0].data)
	j.chunks = slices.Delete(j.chunks, 0, 1)
}

// forgetBefore forgets the writes before a moment.
func (j *journal) forgetBefore(from clock.Instant) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.from = max(j.from, from)
	for len(j.chunks) > 0 && j.chunks[0].latest < from {
		j.dropOldest()
	}
}

// recent returns the writes that are remembered now, the oldest first.
func (j *journal) recent() iter.Seq[write] {
	j.mu.Lock()
	chunks, from := slices.Clone(j.chunks), j.from
	j.mu.Unlock()
	return func(yield func(write) bool) {
		for _, c := range chunks {
			for data := c.data; len(data) > 0; {
				w, at, rest := decodeWrite(data)
				if at >= from && !yield(w) {
					return
				}
				data = rest
			}
		}
	}
}

// decodeWrite reads the first write in data, and when it was added.
func decodeWrite(data []byte) (w write, at clock.Instant, rest []byte) {
	w.kind, rest = writeKind(data[0]), data[1:]
	number := func() int64 {
		n, size := binary.Varint(rest)
		rest = rest[size:]
		return n
	}
	at, w.value, w.keep = clock.Instant(number()), number(), time.Duration(number())
	keySize, ownerSize := number(), number()
	w.key, w.owner = string(rest[:keySize]), string(rest[keySize:keySize+ownerSize])
	return w, at, rest[keySize+ownerSize:]
}
