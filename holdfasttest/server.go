package holdfasttest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/identity"
)

// New returns a Locker that needs no server, and the Server in the memory of this process
// that it uses, with which a test makes things go wrong. The options are those of
// holdfast.New, but for what only Redis has: WithReplicas, WithInspect, WithLabels,
// WithDeadlockAfter and WithDeadlockBreak. It panics if they are refused, as holdfast.New
// would refuse them with an error. For a bubble of testing/synctest call it within, and close the
// Locker there too: else that ends with "main bubble goroutine has exited".
func New(opts ...holdfast.Option) (*holdfast.Locker, *Server) {
	s := new(Server)
	first := s.Locker(opts...)
	s.options = append(slices.Clone(opts), holdfast.WithObserver(holdfast.Observer{}))
	return first, s
}

// Server keeps locks in the memory of this process. The zero value is ready. It is safe for
// concurrent use, but not from inside and outside of the same synctest bubble. Keys are
// what a server would see: with the prefix of the Locker.
//
// It promises the most that a foundation can (see holdfast.Guarantees), because here nothing
// fails but what the test makes fail.
type Server struct {
	options []holdfast.Option // of New, for further Lockers

	mu sync.Mutex
	// What follows is guarded by mu.
	locks   map[string]*lock
	lockers []*store
	hangs   chan struct{} // closed when requests are answered again; nil: they are
	refusal error         // of all requests; nil: none
}

// Locker returns another Locker on the same locks, such as another process would have. It has the
// options that were given to New, except for the observer, and then opts.
func (s *Server) Locker(opts ...holdfast.Option) *holdfast.Locker {
	l, err := holdfast.NewWithStore(&store{Server: s}, slices.Concat(s.options, opts)...)
	if err != nil {
		panic("holdfasttest: " + err.Error())
	}
	return l
}

// Lose takes the lock of key away from its holders, as a failover or an operator may, and
// reports whether there was one. The context of the Lock ends with holdfast.ErrLost a moment
// later: wait for that by its Done. Whoever waits gets the lock.
func (s *Server) Lose(key string) bool {
	s.mu.Lock()
	l := s.lock(key)
	holders := slices.Clone(l.holders)
	l.remove(func(*holder) bool { return true })
	lockers := slices.Clone(s.lockers)
	s.mu.Unlock()
	tell := func() {
		for _, m := range lockers {
			for _, h := range holders {
				m.doubt(h.owner)
			}
		}
	}
	tell()
	if len(holders) > 0 { // a Locker that has just got the lock may not know of it yet
		for _, later := range []time.Duration{10 * time.Millisecond, 100 * time.Millisecond, time.Second} {
			time.AfterFunc(later, tell)
		}
	}
	return len(holders) > 0
}

// Hang lets the requests of all Lockers go without an answer, those under way too, until Answer
// is called: holders lose their locks when their validity ends, in a synctest bubble at once.
func (s *Server) Hang() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hangs == nil {
		s.hangs = make(chan struct{})
	}
	s.wakeAll()
}

// Refuse answers the requests of all Lockers with err, those who wait too, until Answer is
// called. Such requests change nothing. An Acquire that waits tries again, unless err has a
// method Final() bool that returns true.
func (s *Server) Refuse(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusal = err
	s.wakeAll()
}

// Answer ends Hang and Refuse.
func (s *Server) Answer() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hangs != nil {
		close(s.hangs)
	}
	s.hangs, s.refusal = nil, nil
	s.wakeAll()
}

// Locks returns the locks that are held or waited for, by key. Of each it tells Key, Owner,
// Holder, TTL and Token, the Holders, and the Waiters, the next first.
func (s *Server) Locks() (all []holdfast.LockInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(s.locks)) {
		l := s.lock(key)
		if len(l.holders)+len(l.queue) == 0 {
			continue
		}
		info := holdfast.LockInfo{Key: key, TTL: -1, Token: l.token}
		for _, h := range l.holders {
			info.Holders = append(info.Holders, holdfast.HolderInfo{
				Owner: h.owner, Holder: identity.Holder(h.owner), Kind: h.kind, Slots: slices.Clone(h.slots), TTL: time.Until(h.until), Token: h.token,
			})
			info.Owner, info.Holder, info.TTL = info.Holders[0].Owner, info.Holders[0].Holder, info.Holders[0].TTL
		}
		for _, p := range l.queue {
			info.Waiters = append(info.Waiters, holdfast.WaiterInfo{
				Owner: p.owner, Holder: identity.Holder(p.owner), Kind: p.kind, Waited: time.Since(p.since), Waits: time.Since(p.since),
			})
		}
		all = append(all, info)
	}
	return all
}

// lock returns what there is of a key, after its lease may have ended; mu is held.
func (s *Server) lock(key string) *lock {
	l := s.locks[key]
	if l == nil {
		l = new(lock)
		if s.locks == nil {
			s.locks = make(map[string]*lock)
		}
		s.locks[key] = l
	}
	l.expire()
	return l
}

// ready returns nil when the server answers a request, and else why not. mu is held, but not
// while it waits.
func (s *Server) ready(ctx context.Context) error {
	for s.hangs != nil && ctx.Err() == nil {
		hangs := s.hangs
		s.mu.Unlock()
		select {
		case <-hangs:
		case <-ctx.Done():
		}
		s.mu.Lock()
	}
	if ctx.Err() == nil && s.refusal != nil {
		return &refused{s.refusal}
	}
	return ctx.Err()
}

// wakeAll wakes all waiters; mu is held.
func (s *Server) wakeAll() {
	for _, l := range s.locks {
		for _, p := range l.queue {
			p.wake()
		}
	}
}

// refused is the answer after Refuse.
type refused struct{ error }

func (e *refused) Unwrap() error    { return e.error }
func (e *refused) MayHaveRun() bool { return false }
