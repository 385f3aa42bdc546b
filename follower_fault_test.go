package holdfast

import (
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// election lets a leader win and a follower stand. next gets a value when the follower leads.
func election(t *testing.T, leader, follower *Locker) (stopLeader func(), next chan int) {
	next = make(chan int, 2)
	stopLeader = campaign(t, leader, 0, next)
	<-next
	campaign(t, follower, 1, next)
	time.Sleep(time.Second)
	return stopLeader, next
}

func TestFollowerWhoseSubscriptionAProxyRefuses(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("subscribe"), Do: faultproxy.Refuse("ERR not on this plan")})
		stop, next := election(t, memLocker(t, m), newTestLocker(t, n.client(t)))
		stop()
		time.Sleep(time.Second + slack)
		require.Len(t, next, 1)
	})
}

// The subscription is answered, but by a server that the leader does not talk to, as an old primary is.
func TestFollowerThatListensToTheWrongServer(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		n, bulk := newNetwork(t, m), faultproxy.BulkReply
		confirmed := faultproxy.ArrayReply(bulk("subscribe"), bulk("holdfast:{k}:lead:k"), faultproxy.IntReply(1))
		n.onNext(faultproxy.Command("subscribe"), faultproxy.Raw(confirmed))
		stop, next := election(t, memLocker(t, m, WithTTL(6*time.Second)), newTestLocker(t, n.client(t)))
		time.Sleep(8 * time.Second)
		stop()
		time.Sleep(slack)
		require.Len(t, next, 1)
	})
}

func TestFollowerHearsOfAReleaseInTheBackground(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		stop, next := election(t, newTestLocker(t, n.client(t)), memLocker(t, m))
		time.Sleep(defaultTTL / 2)
		n.readOnlyFor(releaseLimit + time.Second)
		stop()
		time.Sleep(releaseLimit + 3*time.Second)
		require.Len(t, next, 1)
	})
}

// The follower has seen a lease that a clock which was set back has made long, and that the leader then shortens.
func TestFollowerOfALeaseThatShrinks(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		c, leads := memClient(t, m), make(chan int, 2)
		campaign(t, newTestLocker(t, c, WithTTL(3*time.Second)), 0, leads)
		<-leads
		m.SetTTL("k", time.Hour)
		campaign(t, memLocker(t, m), 1, leads)
		time.Sleep(2500 * time.Millisecond)
		require.NoError(t, c.Close())
		time.Sleep(m.TTL("k") + slack)
		require.Len(t, leads, 1)
	})
}
