//go:build unix

package drill

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// use is what holder and rival compete for in place of an exclusive lock. Each excludes the other,
// so all uses are judged alike.
type use string

const (
	places      use = "limit"
	reading     use = "shared"
	severalKeys use = "all"
	leading     use = "lead"
	ticking     use = "tick"
)

// useFaults stops the holder of each use, and cuts it off.
func useFaults() (all []fault) {
	for _, u := range []struct {
		use use
		who string
	}{
		{places, "the holder of 2 of 3 places"}, {reading, "a reader before a writer"},
		{severalKeys, "the holder of two keys"}, {leading, "the leader"}, {ticking, "the replica that runs a tick"},
	} {
		all = append(all, fault{
			name: string(u.use) + "-pause", text: u.who + " is stopped for 3 TTL", kinds: []Kind{single}, use: u.use,
			do: pause(3, false).do,
		}, fault{
			name: string(u.use) + "-cut", text: u.who + " is cut off", kinds: []Kind{single}, use: u.use, proxied: true, full: true,
			do: func(b *batch) { b.cutFor(3*b.TTL, b.holder.proxies, proxy.Hang) },
		})
	}
	return all
}

// obtain makes one call for what a trial competes for.
func (w *worker) obtain(ctx context.Context, l *holdfast.Locker, t trial) (lock, error) {
	options := w.options(t)
	switch t.Use {
	case places:
		options = append(options, holdfast.WithLimit(3), holdfast.WithPlaces(2))
	case reading:
		if w.Role == "holder" {
			options = append(options, holdfast.Shared())
		}
	case severalKeys:
		all, err := l.AcquireAll(ctx, []string{t.Key + ":" + w.Role, t.Key}, options...)
		return &held{all.Context(), all.Token(t.Key), all.Lock(t.Key).Owner(), all.Release}, err
	case leading:
		return w.inside(ctx, t, func(ctx context.Context, fn task) error { return l.Lead(ctx, t.Key, fn, options...) })
	case ticking:
		options = append(options, holdfast.ForTick(time.Unix(0, 0)))
		return w.inside(ctx, t, func(ctx context.Context, fn task) error { return l.Do(ctx, t.Key, fn, options...) })
	}
	return l.Acquire(ctx, t.Key, options...)
}

type task = func(context.Context) error

// inside returns when call has started its task, which lasts until the release and then fails.
func (w *worker) inside(ctx context.Context, t trial, call func(context.Context, task) error) (lock, error) {
	ctx, cancel := context.WithCancel(ctx)
	started, ended := make(chan context.Context), make(chan error, 1)
	go func() { // ended by cancel
		defer cancel()
		ended <- call(ctx, func(under context.Context) error {
			started <- under
			<-ctx.Done()
			return ctx.Err()
		})
	}()
	k := &held{owner: w.Role + "/" + t.Key}
	k.release = func() error {
		lost := context.Cause(k.ctx) // to the judge nil says that it was held until now
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			return err
		}
		return lost
	}
	select {
	case err := <-ended:
		return nil, err
	case k.ctx = <-started:
	}
	if t.Fenced { // a leader always has a term
		k.token, _ = fencing.FromContext(k.ctx)
	}
	return k, nil
}

// held is a lock of which its holder sees only the context.
type held struct {
	ctx     context.Context
	token   fencing.Token
	owner   string
	release func() error
}

func (k *held) Context() context.Context { return k.ctx }
func (k *held) Err() error               { return k.ctx.Err() }
func (k *held) Token() fencing.Token     { return k.token }
func (k *held) Owner() string            { return k.owner }
func (k *held) Release() error           { return k.release() }
