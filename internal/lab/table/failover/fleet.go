package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/lab/table"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const (
	hashTag = "{b}" // of all keys

	firstLocks = 4 // held before the event: one for each rival and for each way to hold
	takePause  = 400 * time.Millisecond
	pollPause  = 50 * time.Millisecond

	// tellLimit is longer than the default TTL. So a holder that has not been told by then has had a renewal confirmed,
	// however busy the machine is.
	tellLimit = 35 * time.Second
)

// fleet is the processes of one cell, each a Locker on a client of its own. The holder takes locks before and during the
// event, and keeps them. Two rivals keep trying to get them: one has the holder's client, and the other plain go-redis,
// which is the first to find a new primary. Each fleet has its own prefix, and so its own grace period.
type fleet struct {
	client table.Client
	target table.Target
	final  *redistest.Server // the primary after the event
	opts   []holdfast.Option
	holder *holdfast.Locker

	ctx       context.Context
	running   sync.WaitGroup
	eventOver atomic.Bool
	arrived   atomic.Bool    // the holder has got a lock from the final primary after the event
	triedAll  [2]atomic.Bool // since then, each rival has tried all of its locks

	mu    sync.Mutex
	holds []*hold
}

// hold is a lock of the holder, and what a rival has made of it.
type hold struct {
	lock *holdfast.Lock

	// rival is set if a rival was granted the lock while the holder still trusted it.
	rival atomic.Pointer[holdfast.Lock]
}

func newFleet(t testing.TB, c table.Client, to table.Target, final *redistest.Server, opts []holdfast.Option) *fleet {
	ctx, cancel := context.WithCancel(t.Context())
	f := &fleet{client: c, target: to, final: final, ctx: ctx}
	f.opts = append([]holdfast.Option{holdfast.WithPrefix(f.prefix()), holdfast.WithLogger(slog.New(slog.DiscardHandler))}, opts...)
	holder, stop, err := f.startProcess(c)
	t.Cleanup(func() {
		cancel()
		f.running.Wait()
		for _, h := range f.allHolds() {
			_ = h.lock.Release() // or Close would wait for it
		}
		stop()
	})
	harness.Must(t, err)
	f.holder = holder
	for range firstLocks {
		_, err := f.take()
		harness.Must(t, err)
	}
	return f
}

func (f *fleet) prefix() string { return f.client.Name + ":" }

func (f *fleet) startProcess(c table.Client) (l *holdfast.Locker, stop func(), err error) {
	service, err := c.Open(f.target)
	if err != nil {
		return nil, func() {}, err
	}
	l, err = service.NewLocker(f.opts...)
	if err != nil {
		return nil, service.Close, err
	}
	return l, func() {
		_ = l.Close()
		service.Close()
	}, nil
}

// take makes the holder acquire one more lock.
func (f *fleet) take() (*holdfast.Lock, error) {
	lock, err := f.holder.Acquire(f.ctx, fmt.Sprint(hashTag, rand.Uint64()), holdfast.WithWait(patience))
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.holds = append(f.holds, &hold{lock: lock})
	return lock, nil
}

func (f *fleet) allHolds() []*hold {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.holds)
}

// isOnFinal reports whether the final primary has the lock.
func (f *fleet) isOnFinal(lock *holdfast.Lock) bool {
	return f.final.Admin().Get(f.ctx, f.prefix()+lock.Key()).Val() == lock.Owner()
}

// startTaking makes the holder take locks until it has arrived at the final primary.
func (f *fleet) startTaking() {
	f.running.Go(func() { // ends with f.ctx at the latest
		for !f.arrived.Load() && sleep(f.ctx, takePause) {
			after := f.eventOver.Load()
			lock, err := f.take()
			f.arrived.Store(err == nil && after && f.isOnFinal(lock))
		}
	})
}

func (f *fleet) endEvent() { f.eventOver.Store(true) }

func (f *fleet) startRivals() {
	for i, c := range []table.Client{f.client, table.GoRedis} {
		f.running.Go(func() { // ends with f.ctx
			for sleep(f.ctx, pollPause) { // a service whose client cannot connect is started again
				rival, stop, err := f.startProcess(c)
				if err == nil {
					f.compete(rival, i)
				}
				stop()
			}
		})
	}
}

// compete is rival number n. It tries every second lock, so that the rivals do not hide each other's grants.
func (f *fleet) compete(rival *holdfast.Locker, n int) {
	for f.ctx.Err() == nil {
		complete := f.arrived.Load()
		for i, h := range f.allHolds() {
			if i%2 == n && sleep(f.ctx, rand.N(2*pollPause)) && h.lock.Err() == nil && h.rival.Load() == nil {
				f.try(rival, h, i%4 < 2)
			}
		}
		f.triedAll[n].Store(complete)
	}
}

func (f *fleet) rivalsAreDone() bool { return f.triedAll[0].Load() && f.triedAll[1].Load() }

// try makes one attempt at a lock of the holder. A brief hold leaves no trace, and so shows whether the lock is put
// back unnoticed. On an old primary a rival always keeps the lock, because there it is the one to be told.
func (f *fleet) try(rival *holdfast.Locker, h *hold, brief bool) {
	lock, err := rival.TryAcquire(f.ctx, h.lock.Key())
	if err != nil {
		return
	}
	if h.lock.Err() == nil && lock.Err() == nil {
		h.rival.Store(lock)
	}
	if brief && f.isOnFinal(lock) {
		_ = lock.Release()
	}
}

// finish waits until the fate of each lock is known, or until the deadline, and judges the fleet.
func (f *fleet) finish(t testing.TB, deadline time.Time) cell {
	await := func(cond func() bool) {
		for !cond() && time.Now().Before(deadline) {
			harness.Must(t, f.ctx.Err())
			time.Sleep(4 * pollPause)
		}
	}
	await(f.rivalsAreDone)
	var c cell
	await(func() bool {
		c = f.judge()
		return c.locks[notTold] == 0
	})
	harness.Must(t, f.ctx.Err())
	c.stuck = !f.rivalsAreDone()
	return c
}

func (f *fleet) judge() (c cell) {
	for _, h := range f.allHolds() {
		var seen history
		seen.onPrimary = f.isOnFinal(h.lock)
		if rival := h.rival.Load(); rival != nil {
			seen.overlap, seen.rivalTold = true, errors.Is(context.Cause(rival.Context()), holdfast.ErrLost)
		}
		if err := h.lock.Err(); err != nil {
			seen.holderTold, c.loss = true, err
		}
		c.locks[seen.verdict()]++
	}
	return c
}
