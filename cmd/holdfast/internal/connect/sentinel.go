package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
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

// Sentinels is what the Sentinels in a URL report about their primary and about each other.
type Sentinels struct {
	// DownAfter is the longest down-after-milliseconds of those that could be read, or 0 if none could.
	DownAfter time.Duration

	// DownAfterErr says why DownAfter may be too low: a Sentinel could not be read, or the URL lists fewer Sentinels than
	// must agree on a failover. Each Sentinel has its own setting.
	DownAfterErr error

	// QuorumErr is set if too few Sentinels are up to carry out a failover.
	QuorumErr error
}

// AskSentinels asks all Sentinels in the URL at the same time.
func (t Target) AskSentinels(ctx context.Context) Sentinels {
	views := make([]sentinelView, len(t.addrs))
	var wg sync.WaitGroup
	for n, addr := range t.addrs {
		wg.Go(func() { views[n] = t.askSentinel(ctx, addr) }) // ends with ctx
	}
	wg.Wait()

	s, quorum := Sentinels{QuorumErr: checkQuorum(views)}, 0
	for _, v := range views {
		s.DownAfter, quorum = max(s.DownAfter, v.downAfter), max(quorum, v.quorum)
		s.DownAfterErr = cmp.Or(s.DownAfterErr, v.err)
	}
	if s.DownAfterErr == nil && len(views) < quorum {
		s.DownAfterErr = fmt.Errorf("%d Sentinels must agree on a failover, but the URL lists only %d; list them all, separated by commas", quorum, len(views))
	}
	return s
}

// sentinelView is what one Sentinel reports.
type sentinelView struct {
	addr      string
	err       error // If it is set, the following fields are zero.
	downAfter time.Duration
	quorum    int // It is 0 if the Sentinel reports none.
	known     int // It is how many Sentinels this one knows, including itself.

	// peerIsUp has the addresses of the other Sentinels that this one knows. It is nil if they could not be read.
	peerIsUp map[string]bool
}

func (t Target) askSentinel(ctx context.Context, addr string) sentinelView {
	sentinel := t.openSentinel(addr)
	defer func() { _ = sentinel.Close() }() // it has only read
	settings, err := sentinel.Master(ctx, t.master).Result()
	if err != nil {
		return sentinelView{addr: addr, err: fmt.Errorf("SENTINEL MASTER fails on %s (%w)", addr, err)}
	}
	millis, err := strconv.ParseUint(settings["down-after-milliseconds"], 10, 32)
	if err != nil {
		return sentinelView{addr: addr, err: fmt.Errorf("%s reports no usable down-after-milliseconds (%w)", addr, err)}
	}
	v := sentinelView{addr: addr, downAfter: time.Duration(millis) * time.Millisecond}
	v.quorum, _ = strconv.Atoi(settings["quorum"])
	others, _ := strconv.Atoi(settings["num-other-sentinels"])
	v.known = others + 1

	peers, err := sentinel.Sentinels(ctx, t.master).Result()
	if err != nil {
		return v
	}
	v.peerIsUp = make(map[string]bool)
	for _, peer := range peers {
		// The flag "disconnected" proves nothing, because a healthy peer has it for a moment after it was discovered.
		v.peerIsUp[net.JoinHostPort(peer["ip"], peer["port"])] = !strings.Contains(peer["flags"], "s_down")
	}
	return v
}

// checkQuorum returns an error if each Sentinel that has replied has too few peers left for a failover.
func checkQuorum(views []sentinelView) (err error) {
	var silent []string
	for _, v := range views {
		if _, isNetwork := errors.AsType[net.Error](v.err); isNetwork {
			silent = append(silent, v.addr)
		}
	}
	for _, v := range views {
		if v.err != nil {
			continue
		}
		down := v.downPeers(silent)
		up := v.known - len(down)
		if v.peerIsUp == nil {
			// Without the list of peers, we have only the URL. Its silent addresses may be those of former Sentinels.
			down, up = silent, max(v.known, len(views))-len(silent)
		}
		// The quorum must agree that the primary is down, and a majority must elect the Sentinel that replaces it.
		needed := max(v.quorum, v.known/2+1)
		switch {
		case up >= needed:
			return nil
		case len(down) == 0:
			err = fmt.Errorf("it needs %d Sentinels, but the Sentinel %s knows of only %d", needed, v.addr, v.known)
		default:
			err = fmt.Errorf("it needs %d of the %d Sentinels, but there is no reply from %s", needed, v.known, strings.Join(down, ", "))
		}
	}
	return err
}

// downPeers returns the peers that this Sentinel considers down, or that have not replied to us. It considers
// a peer down only after down-after-milliseconds.
func (v sentinelView) downPeers(silent []string) (down []string) {
	for peer, isUp := range v.peerIsUp {
		if !isUp || slices.Contains(silent, peer) {
			down = append(down, peer)
		}
	}
	slices.Sort(down)
	return down
}
