package redisconn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	slotCount = 16384

	loadLimit   = 5 * time.Second
	loadEvery   = 100 * time.Millisecond // at most
	askNextFrom = 200 * time.Millisecond // without a reply so long, another member is asked as well
)

// layout knows which member of a Cluster has which hash slot.
type layout struct {
	router  *router
	cluster Cluster
	slots   [slotCount]atomic.Pointer[node]

	mu       sync.Mutex
	loading  *loading // nil: no load is in flight
	loadedAt clock.Instant
}

// loading is one load of the layout, which callers share.
type loading struct {
	done chan struct{}
	err  error
}

func (l *layout) nodeFor(ctx context.Context, key string) (*node, error) {
	slot := int(keyspace.Slot(key))
	if n := l.slots[slot].Load(); n != nil {
		return n, nil
	}
	err := l.load(ctx)
	if n := l.slots[slot].Load(); n != nil {
		return n, nil
	}
	return nil, cmp.Or(err, fmt.Errorf("no member of the Cluster serves hash slot %d", slot))
}

func (l *layout) primaries() (all []wire.Server) {
	var previous *node
	for i := range l.slots {
		n := l.slots[i].Load()
		if n != nil && n != previous && !slices.Contains(all, wire.Server(n)) {
			all = append(all, n)
		}
		previous = n
	}
	return all
}

// unknown reports whether the client does not know the member n, and so may be unable to connect to it.
func (l *layout) unknown(n *node) bool { return !slices.Contains(l.cluster.Nodes(), n.addr) }

// introducePrimaries makes the client learn of the primaries that it does not know.
func (l *layout) introducePrimaries(ctx context.Context) {
	seen := make(map[*node]bool)
	for slot := range l.slots {
		n := l.slots[slot].Load()
		if n != nil && !seen[n] && l.unknown(n) {
			l.router.introduce(ctx, keyspace.TagFor(slot))
		}
		seen[n] = true
	}
}

// load fetches the layout, or waits for the load that is in flight.
func (l *layout) load(ctx context.Context) error {
	load := l.startLoad()
	select {
	case <-load.done:
		return load.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (l *layout) startLoad() *loading {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.loading != nil {
		return l.loading
	}
	load, pause := &loading{done: make(chan struct{})}, time.Duration(0)
	if l.loadedAt != 0 {
		pause = loadEvery - clock.Now().Sub(l.loadedAt)
	}
	l.loading = load
	l.router.group.Start(func() { // ends within loadLimit, or with the Locker
		defer close(load.done)
		ctx, cancel := l.router.backgroundContext(loadLimit)
		defer cancel()
		bound.Sleep(ctx, pause)
		load.err = refusal.Contain(func() error { return l.fetch(ctx) })
		l.mu.Lock()
		defer l.mu.Unlock()
		l.loading, l.loadedAt = nil, clock.Now()
	})
	return load
}

// fetch asks the members in random order, and takes the first reply. One that is silent does not delay it for long.
func (l *layout) fetch(ctx context.Context) error {
	type answer struct {
		from  *node
		reply wire.Reply
	}
	addrs := slices.Clone(l.cluster.Nodes())
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	answers := make(chan answer, len(addrs))
	err := errors.New("the client knows no member of the Cluster")
	for asked, failed := 0, 0; failed < len(addrs); {
		if asked < len(addrs) {
			n := l.router.nodeAt(addrs[asked])
			asked++
			l.router.group.Start(func() { answers <- answer{n, n.Send(ctx, wire.New("cluster", "slots"))} }) // ends with ctx
		}
		select {
		case a := <-answers:
			if a.reply.Err == nil {
				l.router.forgetExcept(append(addrs, l.store(a.from, a.reply.Value)...))
				return nil
			}
			err = a.reply.Err
			failed++
		case <-time.After(askNextFrom):
		}
	}
	return fmt.Errorf("reading the layout of the Cluster: %w", err)
}

// store takes in a reply to CLUSTER SLOTS, and returns the addresses of its primaries.
func (l *layout) store(from *node, reply any) (addrs []string) {
	ranges, _ := reply.([]any)
	var owners [slotCount]*node
	for _, r := range ranges {
		primary := script.Field[any](r, 2)
		addr := from.peerAddr(script.Field[string](primary, 0), strconv.FormatInt(script.Field[int64](primary, 1), 10))
		n := l.router.nodeAt(addr)
		addrs = append(addrs, addr)
		for slot := max(script.Field[int64](r, 0), 0); slot <= min(script.Field[int64](r, 1), slotCount-1); slot++ {
			owners[slot] = n
		}
	}
	for slot, n := range owners {
		l.slots[slot].Store(n)
	}
	return addrs
}

// peerAddr returns the address of a member that n has named. Without a host it is on the same one as n.
func (n *node) peerAddr(host, port string) string {
	if host == "" {
		host, _, _ = net.SplitHostPort(n.addr)
	}
	return net.JoinHostPort(strings.Trim(host, "[]"), port)
}

// redirect points a delivery that has failed to the member that should get it next, and reports whether there is one.
func (l *layout) redirect(d *delivery) bool {
	text, _ := refusal.Text(d.reply.Err)
	fields := strings.Fields(text) // MOVED or ASK, the slot, the address
	if len(fields) != 3 || !refusal.Redirected(d.reply.Err) {
		return false
	}
	colon := strings.LastIndexByte(fields[2], ':')
	if colon < 0 {
		return false
	}
	d.to = l.router.nodeAt(d.to.peerAddr(fields[2][:colon], fields[2][colon+1:]))
	d.asking = fields[0] == "ASK"
	if !d.asking {
		l.slots[keyspace.Slot(d.cmd.FirstKey())].Store(d.to)
		l.startLoad()
	}
	return true
}
