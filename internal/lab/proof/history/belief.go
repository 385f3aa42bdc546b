package history

import (
	"sync"
	"time"
)

// Now returns the time on the clock of the events, which the processes of a machine share.
func Now() time.Duration { return now() }

// Belief asks a lock again and again whether it is held, which is cheap enough for each
// millisecond, and records only what proves something: the last answer that it is held, and
// the first one that it is not. It is safe for concurrent use. Call Close at the end, or the last
// answer is missing.
type Belief struct {
	log *Log
	k   Lock
	key string

	mu       sync.Mutex
	from, to time.Duration // the last nil answer that was not recorded; 0: there is none
	err      error         // the first other one
}

// Believe returns a Belief in a lock that was taken by Acquire.
func (l *Log) Believe(k Lock) *Belief { return &Belief{log: l, k: k, key: l.keyOf(k.Owner())} }

// Ask asks k.Err and returns it. Once that was not nil it asks no more.
func (b *Belief) Ask() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return b.err
	}
	from := now()
	err := b.k.Err()
	to := now()
	if err == nil {
		b.from, b.to = from, to
		return nil
	}
	b.flush()
	b.err = err
	b.record(from, to, err)
	return err
}

// Close records the last answer, if it was not.
func (b *Belief) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.flush()
}

func (b *Belief) flush() {
	if b.to != 0 {
		b.record(b.from, b.to, nil)
		b.from, b.to = 0, 0
	}
}

// record writes the two events of a check that was made before.
func (b *Belief) record(from, to time.Duration, err error) {
	e := Event{At: from, What: check, Stage: invoke, Key: b.key, Owner: b.k.Owner(), Call: b.log.calls.Add(1)}
	e.Wall = time.Now().Add(from - now())
	b.log.put(e)
	e.Wall = e.Wall.Add(to - from)
	e.At, e.Stage = to, stageOf(err, err)
	if err != nil {
		e.Text = err.Error()
	}
	b.log.put(e)
}
