package etcd

import (
	"cmp"
	"context"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	minResendAfter = 250 * time.Millisecond // without an answer before a request is sent again
	maxResendAfter = 2 * time.Second
	maxTries       = 8
	maxConcurrent  = 32
	maxRevoking    = 4                     // short leases at a time, see revoke
	retryPause     = 20 * time.Millisecond // after an error; then twice that each
	maxReportTime  = 100 * time.Millisecond
)

// reply is what became of one try.
type reply[T any] struct {
	answer T
	err    error
}

// retry sends a request that may be repeated, and repeats it when no answer comes for a while, or
// an error that may pass. Earlier tries go on: the first answer counts.
func (s *etcdStore) retry[T any](ctx context.Context, send func(context.Context) (T, error)) (T, error) {
	ctx, cancel := s.withTimeout(ctx, requestTimeout(ctx))
	defer cancel()
	s.inFlight.Add(1)
	defer s.inFlight.Add(-1)
	got := make(chan reply[T], maxTries)
	try := func(resent int64) {
		s.resent.Add(resent)
		s.group.Start(func() { // ends with ctx, at the latest
			defer s.resent.Add(-resent)
			sent := clock.Now()
			answer, err := send(ctx)
			if err == nil || ctx.Err() != nil {
				s.took(sent)
			}
			got <- reply[T]{answer, err}
		})
	}
	end, _ := ctx.Deadline()
	most := time.Until(end) / 3
	next := time.NewTimer(min(s.resendAfter(), most))
	defer next.Stop()
	asked := clock.Now()
	try(0)
	var last reply[T]
	for n, open := 1, 1; ; {
		select {
		case last = <-got:
			open--
			if last.err == nil {
				return last.answer, nil
			}
			if n > 1 {
				last.err = &repeatedError{last.err}
			}
			if ctx.Err() != nil || !isTransient(last.err) || open == 0 && n == maxTries {
				return last.answer, last.err
			}
			if open == 0 {
				next.Reset(retryPause << (n - 1))
			}
		case <-next.C:
			wait := min(s.resendAfter()<<(n-1), most) // others may have learned meanwhile how long answers take
			switch left := wait - clock.Now().Sub(asked); {
			case open > 0 && left > 0:
				next.Reset(left)
			case open > 0 && s.overloaded():
				next.Reset(minResendAfter)
			case n < maxTries:
				if open > 0 {
					s.noteTimeout()
				}
				n, open = n+1, open+1
				asked = clock.Now()
				next.Reset(min(2*wait, most))
				try(1)
			}
		case <-ctx.Done():
			return last.answer, cmp.Or(last.err, s.unconnected(), ctx.Err())
		}
	}
}

// semaphore holds an element for each call that asks the cluster, and lets the others wait. If all of
// hundreds asked at the same time, a slow cluster would answer all of them too late, and again when
// they are repeated.
type semaphore chan struct{}

func (q semaphore) enter(ctx context.Context) error {
	select {
	case q <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (q semaphore) leave() { <-q }

// resendAfter is how long an answer may take before it is worth asking another member: the client
// sends requests to the members in turn, also to one that has stopped answering, which it notices
// late or never. A cluster that is slow must not get more to do for it, so it follows from how long
// answers have taken lately. (Twice that: if a third of the members does not answer, time that is
// waited in vain must not make it grow without end.)
func (s *etcdStore) resendAfter() time.Duration {
	return min(max(2*time.Duration(s.latency.Load()), minResendAfter), maxResendAfter)
}

// overloaded reports whether so many requests are under way more than once that the cluster rather
// has too much to do than a member that does not answer: one of three costs a third of them a try.
func (s *etcdStore) overloaded() bool { return s.resent.Load() > 1+s.inFlight.Load()/3 }

// took takes in how long an answer has taken, or was waited for in vain. Of two at once one may be
// forgotten.
func (s *etcdStore) took(sent clock.Instant) {
	latency := s.latency.Load()
	s.latency.Store(latency + (int64(clock.Now().Sub(sent))-latency)/8)
}

// withTimeout returns a context that ends with the client, too: it goes on trying when it was closed.
func (s *etcdStore) withTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	stop := context.AfterFunc(s.client.Ctx(), cancel)
	return ctx, func() { stop(); cancel() }
}

// requestTimeout returns how long a request may take: the reason for its failure is to come before the end of ctx,
// or nobody would hear it.
func requestTimeout(ctx context.Context) time.Duration {
	end, ok := ctx.Deadline()
	if !ok {
		return time.Hour
	}
	left := time.Until(end)
	return left - min(left/10, maxReportTime)
}

// sleep pauses, unless ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// unconnected says that there is no connection, nil if there is one. The client keeps to itself why.
func (s *etcdStore) unconnected() error {
	c := s.client.ActiveConnection()
	if c == nil || c.GetState() == connectivity.Ready || c.GetState() == connectivity.Idle {
		return nil
	}
	return status.Errorf(codes.Unavailable, "no connection to etcd at %s", strings.Join(s.client.Endpoints(), ", "))
}
