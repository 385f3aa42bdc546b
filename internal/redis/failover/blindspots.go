package failover

import (
	"context"
	"strconv"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file finds the setups in which a Locker cannot see that its primary is cut off from its Sentinels. A Locker reports a
// missing permission by itself. The others show only in a diagnosis, because they need a list of all clients on a healthy day.

// noteListPermission takes in the error of CLIENT LIST, which may be nil. A refusal opens a gap that stays until the command works,
// so the restarts of replicas do not open and close it each time.
func (g *guard) noteListPermission(ctx context.Context, conn wire.Conn, err error) {
	switch {
	case err == nil:
		g.setGap(GapListDenied, false)
	case verdictOf(err) == verdictDenied:
		g.inquiries.denied.note(clock.Now())
		// Some adapters do not tell whether they use Sentinel. A server that shows that it has none needs no such permission.
		subscribers, err := HelloSubscribers(ctx, conn.Query)
		if err != nil || subscribers > 0 {
			g.setGap(GapListDenied, true)
		}
	}
}

// retryListPermission finds out whether a missing permission has been granted. It asks at most once in retryListAfter.
func (g *guard) retryListPermission(ctx context.Context, conn wire.Conn) {
	_, isMissing := g.gaps.Load(GapListDenied)
	if !isMissing || g.inquiries.denied.within(retryListAfter) {
		return
	}
	// A primary has no client of this type, so the reply is empty however many others it has.
	_, err := query(ctx, conn, "client", "list", "type", "master")
	if err != nil {
		g.inquiries.denied.note(clock.Now())
		return
	}
	g.setGap(GapListDenied, false)
}

// takeOverListGap moves a missing permission from a guard whose checks have ended, and which would never find that it was granted.
func (g *guard) takeOverListGap(retired *guard) {
	if _, isMissing := retired.gaps.Load(GapListDenied); isMissing {
		g.setGap(GapListDenied, true)
		retired.setGap(GapListDenied, false)
	}
}

// HelloSubscribers returns how many clients of a server have subscribed to [HelloChannel], as each of its Sentinels does.
func HelloSubscribers(ctx context.Context, query queryFunc) (int, error) {
	reply := query(ctx, wire.New("pubsub", "numsub", HelloChannel))
	if reply.Err != nil {
		return 0, reply.Err
	}
	return strconv.Atoi(reply.Hash()[HelloChannel])
}

// BlindSpot is a reason why a Locker can miss a network split that cuts its primary off from most Sentinels.
type BlindSpot uint8

// The blind spots.
const (
	// FewSentinels means that fewer than two Sentinels are listed and reply. The others are down, or set no name.
	FewSentinels BlindSpot = iota

	// SharedAddress means that most Sentinels connect from one address, so their silence looks like the failure of one machine.
	SharedAddress

	// ManySentinels means that two Sentinels can stay with the primary while a majority replaces it.
	ManySentinels

	// ShortGrace means that the grace period of a successor can end before a verdict has reached each Locker.
	ShortGrace
)

// FindBlindSpots lists the clients of a primary that has Sentinels, and returns the blind spots of a Locker with this grace period.
func FindBlindSpots(ctx context.Context, server wire.Sender, grace time.Duration) ([]BlindSpot, error) {
	_, clients := askSentinels(ctx, server.Send)
	if clients.Err != nil {
		return nil, clients.Err
	}
	return blindSpotsOf(clients.Text(), timing{grace}), nil
}

// blindSpotsOf reads the reply to CLIENT LIST. Silent Sentinels do not count, because their pods may have been replaced.
func blindSpotsOf(clients string, t timing) (spots []BlindSpot) {
	replying, _ := sentinelHosts(clients)
	perHost, mostOnOneHost := map[string]int{}, 0
	for _, host := range replying {
		perHost[host]++
		mostOnOneHost = max(mostOnOneHost, perHost[host])
	}
	majority := len(replying)/2 + 1
	switch {
	case len(replying) < enoughSentinels:
		spots = append(spots, FewSentinels)
	case mostOnOneHost >= majority:
		spots = append(spots, SharedAddress)
	}
	if len(replying)-majority >= enoughSentinels {
		spots = append(spots, ManySentinels)
	}

	// The Sentinels fall silent no later than they can begin a failover. An earlier verdict may then still be shared, and the
	// Locker's next check may come one firing of its timer late.
	if t.grace < verdictTTL+t.checkEvery()+t.timerEvery() {
		spots = append(spots, ShortGrace)
	}
	return spots
}
