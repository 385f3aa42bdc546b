package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/dashboard"
)

// These tests run on virtual time, in the bubbles of onBothSites.

// task is the user's function under a lock.
type task = func(context.Context) error

// A use is one way of using locks that the manual describes. Three replicas of a service call it again and again.
type use struct {
	name string
	key  string // A break of this key recovers the work if it hangs.
	call func(ctx context.Context, l *holdfast.Locker, work task) error

	takes    time.Duration      // This is how long healthy work takes.
	page     []dashboard.Option // The manual advises these for the use.
	prefix   string             // If it is set, the manual advises to keep the use off the page with this prefix.
	oneRedis bool               // A majority does not support the use.

	// looksHealthy says that hung work cannot be told from healthy work, which the manual must admit.
	looksHealthy bool
}

const (
	briefly   = 5 * time.Second
	forLong   = 24 * time.Hour
	observing = 90 * time.Second // This is beyond the page's default for a long hold.
)

var uses = []use{{
	name: "a plain lock", key: "order:7", takes: briefly,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error { return l.Do(ctx, "order:7", work) },
}, {
	name: "permits", key: "exports", takes: briefly,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		return l.Do(ctx, "exports", work, holdfast.WithLimit(2))
	},
}, {
	name: "a key with permits", key: "transcoders", takes: briefly,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		video := "video:" + rand.Text()
		return l.Do(ctx, video, work, holdfast.WithPermit("tenant:acme", 2), holdfast.WithPermit("transcoders", 1))
	},
}, {
	name: "readers", key: "catalog", takes: briefly, oneRedis: true,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		return l.Do(ctx, "catalog", work, holdfast.Shared())
	},
}, {
	name: "several keys", key: "account:1", takes: briefly,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		return l.DoAll(ctx, []string{"account:1", "account:2"}, work)
	},
}, {
	name: "a detached lock", key: "seat:12", takes: forLong, oneRedis: true, looksHealthy: true,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		const ttl = 5 * time.Minute
		seat, err := l.TryAcquire(ctx, "seat:12", holdfast.WithTTL(ttl))
		if err != nil {
			return err
		}
		err = seat.Detach()
		if err != nil {
			return errors.Join(err, seat.Release())
		}

		// The user's later requests extend the reservation, and find out when it is gone.
		reserved, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		user, _, _ := strings.Cut(seat.Owner(), "/")
		go func() { // ends with reserved
			for sleep(reserved, briefly) == nil {
				if err := l.ExtendDetached(reserved, "seat:12", user, ttl); err != nil {
					cancel(err)
				}
			}
		}()
		return work(reserved)
	},
}, {
	name: "a rate limit", key: "mail", takes: briefly,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		return l.Do(ctx, "mail", work, holdfast.WithLimit(5), holdfast.WithMinHold(2*time.Minute), holdfast.WithWait(0))
	},
}, {
	name: "a leader", key: "scheduler", takes: forLong, looksHealthy: true, page: []dashboard.Option{dashboard.WithLeaders("scheduler")},
	call: func(ctx context.Context, l *holdfast.Locker, work task) error { return l.Lead(ctx, "scheduler", work) },
}, {
	name: "a worker ID", key: "workers", takes: forLong, looksHealthy: true, prefix: "id:",
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		return l.Do(ctx, "workers", work, holdfast.WithLimit(1000), holdfast.WithMaxHold(holdfast.Unlimited))
	},
}, {
	name: "a job", key: "report", takes: 2 * observing, looksHealthy: true,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		return l.Do(ctx, "report", work, holdfast.OnSchedule(daily{}), holdfast.WithWait(time.Hour))
	},
}, {
	name: "Fill", key: "fill:product", takes: briefly,
	call: func(ctx context.Context, l *holdfast.Locker, work task) error {
		missing := func(context.Context) (string, bool, error) { return "", false, nil }
		_, err := holdfast.Fill(ctx, l, "fill:product", missing, func(ctx context.Context) (string, error) { return "", work(ctx) })
		return err
	},
}}

// daily is a schedule with a run at each midnight.
type daily struct{}

func (daily) Next(t time.Time) time.Time { return t.Truncate(24 * time.Hour).Add(24 * time.Hour) }

// sleep returns the cause of ctx if that is canceled within d.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

func TestHealthyUsesShowNoProblem(t *testing.T) {
	eachUse(t, func(s *site, u use) {
		s.start(u, func(ctx context.Context, _ string) error { return sleep(ctx, u.takes) })
		page, listed := s.page(u), false
		for range 6 {
			time.Sleep(observing/6 + 100*time.Millisecond)
			shown := s.view(page)
			if shown.hasProblem() {
				s.Fatalf("the page reports a problem: %+v", shown)
			}
			onPage := shown.lock(u.key) != nil || u.prefix != ""
			listed = listed || (onPage && strings.Contains(s.holdfast("ls"), u.key))
		}
		if !listed {
			s.Errorf("%s is not listed", u.key)
		}
		s.holdfast("inspect " + u.key)
		if out := s.holdfast("deadlocks"); out != "no deadlocks\n" {
			s.Error(out)
		}
	})
}

func TestHungUsesLeadToTheKeyToBreak(t *testing.T) {
	eachUse(t, func(s *site, u use) {
		var first sync.Once
		var hungReplica atomic.Pointer[string]
		var broken, canceled, resumed atomic.Bool
		s.start(u, func(ctx context.Context, replica string) error {
			first.Do(func() { hungReplica.Store(&replica) })
			if replica == *hungReplica.Load() && !canceled.Load() {
				defer canceled.Store(true)
				return untilCanceled(ctx)
			}
			resumed.Store(broken.Load())
			return sleep(ctx, u.takes)
		})
		page := s.page(u)
		time.Sleep(observing)
		hung := *hungReplica.Load()

		if out := s.holdfast("ls " + u.key); !regexp.MustCompile(`\s` + hung + `\s.*\s≤?1m`).MatchString(out) {
			s.Errorf("ls does not show %s with its age:\n%s", hung, out)
		}
		owner := regexp.MustCompile(hung + `/\S+`).FindString(s.holdfast("inspect " + u.key))

		shown := s.view(page)
		row := shown.lock(u.key)
		switch {
		case u.looksHealthy && shown.hasProblem():
			s.Errorf("the page reports a problem, although the manual says that it cannot tell: %+v", shown)
		case u.prefix != "":
		case row == nil || row.Holders[0].Owner.Text != owner:
			s.Errorf("the page does not name %q first for %s: %+v", owner, u.key, shown.Locks)
		case !u.looksHealthy && row.Problem != "longHold":
			s.Errorf("the page reports no long hold: %+v", shown.Locks)
		}

		broken.Store(true)
		s.holdfast("break " + u.key + " --owner " + owner)
		time.Sleep(3 * briefly)
		if !canceled.Load() || !resumed.Load() {
			s.Errorf("after the break, the hung work is canceled: %v; new work has begun: %v", canceled.Load(), resumed.Load())
		}
	})
}

func TestManualNamesTheUsesThatLookHealthyWhenHung(t *testing.T) {
	manual, err := os.ReadFile("../../docs/troubleshooting.md")
	must(t, err)
	sentence := regexp.MustCompile(`Neither the command nor the dashboard can tell[^.]*`).FindString(strings.Join(strings.Fields(string(manual)), " "))
	for _, u := range uses {
		if strings.Contains(sentence, u.name) != u.looksHealthy {
			t.Errorf("%s looks healthy when it hangs: %v, but the manual says %q", u.name, u.looksHealthy, sentence)
		}
	}
}

func eachUse(t *testing.T, test func(s *site, u use)) {
	for _, u := range uses {
		t.Run(u.name, func(t *testing.T) {
			onBothSites(t, func(s *site) {
				s.prefix = cmp.Or(u.prefix, s.prefix)
				if !u.oneRedis || !s.isMajority() {
					test(s, u)
					return
				}
				err := u.call(s.Context(), s.replica("web"), func(context.Context) error { return nil })
				if !errors.Is(err, holdfast.ErrInvalid) {
					s.Errorf("a majority does not refuse this use: %v", err)
				}
			})
		})
	}
}

// start lets three replicas repeat a use until the end of the test. They begin one after the other.
func (s *site) start(u use, work func(ctx context.Context, replica string) error) {
	var replicas sync.WaitGroup
	for n := range 3 {
		name := fmt.Sprint("web-", n)
		l := s.replica(name)
		replicas.Go(func() { // ends with the test's context
			for ctx := s.Context(); ctx.Err() == nil; {
				_ = u.call(ctx, l, func(ctx context.Context) error { return work(ctx, name) }) // The replica tries again.
				_ = sleep(ctx, briefly)
			}
		})
		time.Sleep(10 * time.Millisecond)
	}
	s.Cleanup(replicas.Wait)
}

func (s *site) page(u use) http.Handler {
	return dashboard.New(s.replica("page", holdfast.WithPrefix(usualPrefix)), u.page...)
}

// pageState has the parts of the page's state that an operator looks at.
type pageState struct {
	Counts  map[string]int // of the problems
	Locks   []pageLock
	Leaders []struct{ Holder string }
}

type pageLock struct {
	Key     struct{ Text string }
	Problem string
	Holders []struct{ Owner struct{ Text string } }
}

func (s *site) view(page http.Handler) (state pageState) {
	s.Helper()
	reply := httptest.NewRecorder()
	page.ServeHTTP(reply, httptest.NewRequestWithContext(s.Context(), http.MethodGet, "/?state", nil))
	must(s.T, json.Unmarshal(reply.Body.Bytes(), &state))
	return state
}

func (p pageState) hasProblem() bool {
	for _, l := range p.Leaders {
		if l.Holder == "" {
			return true
		}
	}
	return slices.ContainsFunc(slices.Collect(maps.Values(p.Counts)), func(n int) bool { return n > 0 })
}

func (p pageState) lock(key string) *pageLock {
	n := slices.IndexFunc(p.Locks, func(l pageLock) bool { return l.Key.Text == key })
	if n < 0 {
		return nil
	}
	return &p.Locks[n]
}
