package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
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

	// Silent has the addresses in the URL from which no reply came.
	Silent []string

	// QuorumErr is set if too few Sentinels seem to be up to carry out a failover.
	QuorumErr error

	// UnlistedErr says why nothing is known about the Sentinels that the URL omits.
	UnlistedErr error
}

// AskSentinels asks all Sentinels in the URL at the same time.
func (t Target) AskSentinels(ctx context.Context) (s Sentinels) {
	views, errs := make([]sentinelView, len(t.addrs)), make([]error, len(t.addrs))
	var wg sync.WaitGroup
	for n, addr := range t.addrs {
		wg.Go(func() { views[n], errs[n] = t.askSentinel(ctx, addr) }) // ends with ctx
	}
	wg.Wait()

	for n, err := range errs {
		if isNoReply(err) {
			s.Silent = append(s.Silent, t.addrs[n])
		}
	}
	var quorumErrs []error
	s.DownAfterErr = cmp.Or(errs...)
	for n, v := range views {
		if errs[n] != nil {
			continue
		}
		s.DownAfter = max(s.DownAfter, v.downAfter)
		if s.DownAfterErr == nil && len(t.addrs) < v.quorum {
			s.DownAfterErr = fmt.Errorf("%d Sentinels must agree on a failover, but the URL lists only %d; list them all, separated by commas", v.quorum, len(t.addrs))
		}
		if len(t.addrs) < v.known {
			s.UnlistedErr = cmp.Or(s.UnlistedErr, v.peersErr)
		}
		quorumErrs = append(quorumErrs, v.checkQuorum(len(t.addrs), s.Silent))
	}
	// One Sentinel with enough peers can carry out a failover.
	if !slices.Contains(quorumErrs, nil) {
		s.QuorumErr = cmp.Or(quorumErrs...)
	}
	return s
}

// isNoReply reports whether err says that no reply came. A proxy in front of a dead server closes the connection.
func isNoReply(err error) bool {
	_, isNetwork := errors.AsType[net.Error](err)
	return isNetwork || errors.Is(err, io.EOF)
}

// sentinelView is what one Sentinel reports.
type sentinelView struct {
	downAfter time.Duration
	quorum    int // It is 0 if the Sentinel reports none.
	known     int // It is how many Sentinels this one knows, including itself.

	downPeers []string // These Sentinels have not replied to this one for down-after-milliseconds.
	peersErr  error    // It says why downPeers could not be read.
}

func (t Target) askSentinel(ctx context.Context, addr string) (sentinelView, error) {
	sentinel := t.openSentinel(addr)
	defer func() { _ = sentinel.Close() }() // it has only read
	settings, err := sentinel.Master(ctx, t.master).Result()
	if err != nil {
		return sentinelView{}, fmt.Errorf("SENTINEL MASTER fails on %s (%w)", addr, err)
	}
	millis, err := strconv.ParseUint(settings["down-after-milliseconds"], 10, 32)
	if err != nil {
		return sentinelView{}, fmt.Errorf("%s reports no usable down-after-milliseconds (%w)", addr, err)
	}
	quorum, _ := strconv.Atoi(settings["quorum"])
	others, _ := strconv.Atoi(settings["num-other-sentinels"])
	v := sentinelView{downAfter: time.Duration(millis) * time.Millisecond, quorum: quorum, known: others + 1}

	peers, err := sentinel.Sentinels(ctx, t.master).Result()
	if err != nil {
		v.peersErr = fmt.Errorf("SENTINEL SENTINELS fails on %s (%w)", addr, err)
	}
	for _, peer := range peers {
		// The flag "disconnected" proves nothing, because a healthy peer has it for a moment after it was discovered.
		if strings.Contains(peer["flags"], "s_down") {
			v.downPeers = append(v.downPeers, net.JoinHostPort(peer["ip"], peer["port"]))
		}
	}
	return v, nil
}

// checkQuorum returns an error if this Sentinel has too few peers left for a failover. The URL has listed addresses, of which
// the silent ones have not replied to us. They show an outage that the Sentinel has not noticed yet.
func (v sentinelView) checkQuorum(listed int, silent []string) error {
	// The quorum must agree that the primary is down, and a majority must elect the Sentinel that replaces it.
	needed := max(v.quorum, v.known/2+1)
	// The URL may omit Sentinels, which we then assume to be up. It may also list former ones, which are silent.
	mayBeUp := max(v.known, listed) - len(silent)
	var why string
	switch {
	case v.known < needed:
		return fmt.Errorf("it needs %d Sentinels, but a Sentinel knows of only %d, including itself", needed, v.known)
	case v.known-len(v.downPeers) < needed:
		why = "a Sentinel gets no reply from " + strings.Join(v.downPeers, ", ")
	case mayBeUp < needed:
		why = "this machine gets no reply from " + strings.Join(silent, ", ")
	default:
		return nil
	}
	return fmt.Errorf("it needs %d of the %d Sentinels, but %s", needed, v.known, why)
}
