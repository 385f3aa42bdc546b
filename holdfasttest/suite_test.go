package holdfasttest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// memory is the Foundation of a Server, whose stores have the fault unless that is nil.
func memory(fault func(*faulty)) Foundation {
	var servers = map[*testing.T]*Server{}
	server := func(t *testing.T) *Server {
		if servers[t] == nil {
			servers[t] = new(Server)
		}
		return servers[t]
	}
	return Foundation{
		Virtual: true,
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			s := newFaulty(server(t))
			if fault != nil {
				fault(s)
			}
			l, err := holdfast.NewWithStore(s, opts...)
			require.NoError(t, err)
			return l
		},
		Cut: func(t *testing.T) (heal func()) {
			server(t).Hang()
			return server(t).Answer
		},
		Failover: func(t *testing.T) {},
		Forget:   func(t *testing.T, key string) { server(t).Lose(key) },
		Left: func(t *testing.T) (left []string) {
			for _, l := range server(t).Locks() {
				left = append(left, l.Key)
			}
			return left
		},
	}
}

func TestMemory(t *testing.T) { TestStore(t, memory(nil)) }

// A store may rely on it that no owner comes back once it has released.
func TestOwnersDoNotComeBack(t *testing.T) {
	var released sync.Map // by owner
	TestStore(t, memory(func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			if _, over := released.Load(r.Owner); over {
				return holdfast.Grant{}, errors.New("it was given up")
			}
			return f.client.Acquire(ctx, r)
		}
		f.release = func(ctx context.Context, l holdfast.Lease) error {
			err := f.client.Release(ctx, l)
			if err == nil {
				released.Store(l.Owner, true)
			}
			return err
		}
	}))
}

// A store on several servers returns from a release when a majority has it. Until the others
// have it too, they say that the lock is taken.
func TestReleasesMayReachSomeServersLate(t *testing.T) {
	const lag = 50 * time.Millisecond
	var mu sync.Mutex
	releasedAt := map[string]time.Time{} // by key
	TestStore(t, memory(func(f *faulty) {
		f.release = func(ctx context.Context, l holdfast.Lease) error {
			err := f.client.Release(ctx, l)
			if err == nil {
				mu.Lock()
				defer mu.Unlock()
				releasedAt[l.Key] = time.Now()
			}
			return err
		}
		renewEach(func(ctx context.Context, f *faulty, l holdfast.Lease) error {
			err := f.renewOne(ctx, l)
			mu.Lock()
			defer mu.Unlock()
			if errors.Is(err, holdfast.ErrLost) && time.Since(releasedAt[l.Key]) < lag {
				return &holdfast.LostError{Key: l.Key, Reason: holdfast.LostTaken}
			}
			return err
		})(f)
	}))
}
