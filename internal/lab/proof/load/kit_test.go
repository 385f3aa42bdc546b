package load

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

var large = flag.Bool("large", false, "the full sizes: a minute or two, without the race detector")

// size returns how many of something a test has.
func size(full, usual, raced int) int {
	switch {
	case *large:
		return full
	case proof.Raced() || testing.Short():
		return raced
	default:
		return usual
	}
}

// newLocker returns a Locker without a log, since the tests bring losses about. The test must close it.
func newLocker(t *testing.T, client redis.UniversalClient, opts ...holdfast.Option) *holdfast.Locker {
	t.Helper()
	l, err := holdfast.New(client, append(opts, holdfast.WithLogger(slog.New(slog.DiscardHandler)))...)
	require.NoError(t, err)
	return l
}

// place is what one lock protects. Nothing else guards it.
type place struct {
	latest atomic.Pointer[holdfast.Lock]
	token  atomic.Int64 // the newest
	visits int
}

// visit works under k. It reports whether k was valid: a machine that is busy enough may end any lease. The error
// says that somebody else believes to hold the lock, too.
func (p *place) visit(k *holdfast.Lock) (valid bool, err error) {
	// In this order: whose lock is valid now was valid a moment ago.
	if other := p.latest.Swap(k); other != nil && other.Err() == nil && k.Err() == nil {
		return true, fmt.Errorf("%s and %s hold %q", other.Owner(), k.Owner(), k.Key())
	}
	if k.Err() != nil {
		return false, nil
	}
	p.visits++ // one is lost, and the race detector complains, if there are two
	return true, nil
}

// use takes the lock of key, again if it was lost, until p was visited.
func use(ctx context.Context, l *holdfast.Locker, key string, p *place) error {
	for {
		k, err := l.Acquire(ctx, key)
		if err != nil {
			return err
		}
		valid, err := p.visit(k)
		if err = errors.Join(err, release(k)); valid || err != nil {
			return err
		}
	}
}

// release gives a lock back. On a machine that is busy enough it may be lost by then, or get no answer in time, for
// which the background makes up.
func release(k *holdfast.Lock) error {
	err := k.Release()
	if errors.Is(err, holdfast.ErrLost) || errors.Is(err, holdfast.ErrUnavailable) {
		return nil
	}
	return err
}

// spread calls do for 0 to n-1, on so many goroutines. Each stops at its first error, which ends the test.
func spread(t *testing.T, workers, n int, do func(i int) error) {
	t.Helper()
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < n && errs[w] == nil; i += workers {
				errs[w] = do(i)
			}
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
}

// heap returns the bytes in use after a collection.
func heap() int64 {
	runtime.GC()
	runtime.GC() // what was pooled, or had a finalizer, goes with the second
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// named gives the connections of a client a name, by which connections knows them from those of the test itself.
func named(o *redis.Options) { o.ClientName = "load" }

// connections returns how many connections of named clients a server has.
func connections(s *redistest.Server) int {
	return strings.Count(s.Admin().ClientList(context.Background()).Val(), " name=load ")
}

// nothingLeft waits until a server has neither connections nor keys. A queue whose last waiter has died ends with
// its TTL of 5 s.
func nothingLeft(t *testing.T, s *redistest.Server) {
	t.Helper()
	redistest.Eventually(t, 30*time.Second, "no key and no connection is left", func() bool {
		return len(s.Keys()) == 0 && connections(s) == 0
	})
}
