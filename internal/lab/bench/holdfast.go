package main

import (
	"context"

	"github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/redlock"
	rueidisstore "github.com/holdfast-go/holdfast/store/rueidis"
)

// holdfastSubject has the default options, but for the TTL and the prefix of all subjects.
type holdfastSubject struct {
	closeClients func()
	locks        *holdfast.Locker
}

func openHoldfast(s settings) (subject, error) {
	all := clients{oneRedis(s)}
	locks, err := holdfast.New(all[0], holdfast.WithTTL(s.ttl), holdfast.WithPrefix(s.prefix))
	return &holdfastSubject{all.close, locks}, err
}

const onRueidis = "holdfast on rueidis"

func openHoldfastOnRueidis(s settings) (subject, error) {
	client, err := rueidis.NewClient(rueidisClient(s))
	if err != nil {
		return nil, err
	}
	locks, err := rueidisstore.New(client, holdfast.WithTTL(s.ttl), holdfast.WithPrefix(s.prefix))
	return &holdfastSubject{client.Close, locks}, err
}

func (h *holdfastSubject) close() {
	_ = h.locks.Close() // what it could not settle shows as keys left
	h.closeClients()
}

// openHoldfastMajority locks on a majority. Its servers have just been started for this
// run: without the option they would have no vote for the length of a TTL, and after that
// do exactly the same.
func openHoldfastMajority(s settings) (subject, error) {
	all := connect(s)
	locks, err := redlock.New(all, holdfast.WithTTL(s.ttl), redlock.WithDurableInstances())
	return &holdfastSubject{all.close, locks}, err
}

type holdfastHold struct{ *holdfast.Lock }

func (h holdfastHold) release() error        { return h.Release() }
func (h holdfastHold) lost() <-chan struct{} { return h.Context().Done() }

func (h *holdfastSubject) acquire(ctx context.Context, key string) (hold, error) {
	lock, err := h.locks.Acquire(ctx, key)
	return holdfastHold{lock}, err
}

func (h *holdfastSubject) keep(ctx context.Context, key string) (kept, error) {
	lock, err := h.locks.Acquire(ctx, key)
	return holdfastHold{lock}, err
}
