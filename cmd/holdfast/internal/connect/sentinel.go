package connect

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// openSentinel returns a new client of one Sentinel of a [SentinelSet]. It does not retry.
func (t Target) openSentinel(addr string) *redis.SentinelClient {
	return redis.NewSentinelClient(&redis.Options{
		Addr: addr, Username: t.sentinelUser, Password: t.SentinelPassword, Dialer: t.dialer(),
		ContextTimeoutEnabled: true, DialerRetries: 1, MaxRetries: -1,
	})
}

// DownAfter returns the longest down-after-milliseconds of the Sentinels in the URL. If some cannot be read, it returns
// the longest of the others, or 0, together with the first error. It also returns an error if the URL lists fewer
// Sentinels than must agree on a failover, because each of the others has its own setting.
func (t Target) DownAfter(ctx context.Context) (time.Duration, error) {
	values, quorums, errs := make([]time.Duration, len(t.addrs)), make([]int, len(t.addrs)), make([]error, len(t.addrs))
	var wg sync.WaitGroup
	for n, addr := range t.addrs {
		wg.Go(func() { values[n], quorums[n], errs[n] = t.settingsAt(ctx, addr) }) // ends with ctx
	}
	wg.Wait()
	err := cmp.Or(errs...)
	if quorum := slices.Max(quorums); err == nil && len(t.addrs) < quorum {
		err = fmt.Errorf("%d Sentinels must agree on a failover, but the URL lists only %d; list them all, separated by commas", quorum, len(t.addrs))
	}
	return slices.Max(values), err
}

// settingsAt returns the down-after-milliseconds and the quorum of one Sentinel. The quorum is 0 if it reports none.
func (t Target) settingsAt(ctx context.Context, addr string) (downAfter time.Duration, quorum int, err error) {
	sentinel := t.openSentinel(addr)
	defer func() { _ = sentinel.Close() }() // it has only read
	settings, err := sentinel.Master(ctx, t.master).Result()
	if err != nil {
		return 0, 0, fmt.Errorf("SENTINEL MASTER fails on %s (%w)", addr, err)
	}
	millis, err := strconv.ParseUint(settings["down-after-milliseconds"], 10, 32)
	if err != nil {
		return 0, 0, fmt.Errorf("%s reports no usable down-after-milliseconds (%w)", addr, err)
	}
	quorum, _ = strconv.Atoi(settings["quorum"])
	return time.Duration(millis) * time.Millisecond, quorum, nil
}
