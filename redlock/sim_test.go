package redlock

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/internal/script"
)

// simServer is an instance in memory and its name.
type simServer struct {
	*memredis.Server
	addr string
}

func newSimServer(addr string) *simServer { return &simServer{memredis.New(), addr} }

// locks returns the values of the locks that are there.
func (s *simServer) locks() (values []string) {
	for key, value := range s.Data() {
		if key != floorKey && !strings.HasSuffix(key, ":fence") {
			values = append(values, value)
		}
	}
	return values
}

// simNet is what happens to requests on their way. The zero value delivers at once.
type simNet struct {
	mu   sync.Mutex
	rand *rand.Rand

	delay     time.Duration // the most, each way
	loss      float64       // of requests, and of answers
	duplicate float64
	late      float64 // of requests: up to 20 delays more, or latest
	down      map[string]bool
}

// latest is how late a request may arrive whose sender has given up: less than what the
// last look at an instance comes after.
const latest = 5 * time.Second

// draw returns the fate of one flight.
func (n *simNet) draw(addr string) (there, back, again time.Duration, lost, mute, refused bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.rand == nil {
		return 0, 0, 0, false, false, n.down[addr]
	}
	span := func(most time.Duration) time.Duration { return time.Duration(n.rand.Int64N(int64(most) + 1)) }
	there, back = span(n.delay), span(n.delay)
	if n.rand.Float64() < n.late {
		there = span(min(20*n.delay, latest))
	}
	if n.rand.Float64() < n.duplicate {
		again = span(min(20*n.delay, latest)) + 1
	}
	return there, back, again, n.rand.Float64() < n.loss, n.rand.Float64() < n.loss, n.down[addr]
}

// set makes an instance unreachable, or reachable again.
func (n *simNet) set(addr string, down bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.down == nil {
		n.down = map[string]bool{}
	}
	n.down[addr] = down
}

// calm ends the loss; what is late already arrives as late as it would have.
func (n *simNet) calm() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loss, n.late = 0, 0
}

// simTransport leads to a simServer over a simNet. The commands, and what is read of the answers, are those of a redisTransport.
type simTransport struct {
	server *simServer
	net    *simNet
	redis  *redisTransport // without a client
}

// optionsOnly is a client that sends nothing.
type optionsOnly struct{ single }

func (optionsOnly) Options() *redis.Options { return &redis.Options{} }

func newSimTransport(server *simServer, net *simNet, s *store) *simTransport {
	return &simTransport{server, net, &redisTransport{
		s: s, scripts: newScripts(s.maturity, s.durable, 0), client: optionsOnly{},
	}}
}

func (l *simTransport) name() string                   { return l.server.addr }
func (l *simTransport) identify(context.Context) error { return nil }
func (l *simTransport) young() error                   { return nil }
func (l *simTransport) close()                         {}

func (l *simTransport) watch(key string, hear func()) (stop func()) {
	return l.server.Listen(channelOf(key), hear)
}

// do lets the server answer a request.
func (l *simTransport) do(r *request) {
	r.bare = false // the script begins with the same SET
	cmd, sc := l.redis.command(context.Background(), r), l.redis.scripts.of(r)
	if r.op.grants() && !l.server.Knows(cmd.Args()[1].(string)) {
		if r.err = l.vet(sc, l.redis.scripts.forClaim(r.claim)); r.err != nil {
			return
		}
	}
	args := make([]string, len(cmd.Args()))
	for i, arg := range cmd.Args() {
		switch v := arg.(type) {
		case string:
			args[i] = v
		case sentArg:
			args[i], r.sent = v.String(), true
		default:
			args[i] = fmt.Sprint(v)
		}
	}
	keys, _ := cmd.Args()[2].(int)
	reply := l.server.Eval(sc.Text(), args[3:3+keys], args[3+keys:])
	if err, failed := reply.(error); failed {
		cmd.SetErr(refusal.Reply(err.Error()))
	} else {
		cmd.SetVal(reply)
	}
	l.redis.read(r, cmd)
}

// vet does what redisTransport.vet does.
func (l *simTransport) vet(sc *script.Script, scripts *scripts) error {
	s := l.redis.s
	id, start := l.server.Started()
	if left := s.maturity - l.server.Now().Sub(start); left > 0 && !s.durable {
		return &YoungError{Left: left}
	}
	if sc == scripts.take {
		l.server.Load(id, sc.Text())
		return nil
	}
	if !s.durable {
		l.server.Eval(l.redis.scripts.floor.Text(), []string{floorKey}, []string{fmt.Sprint(start.Add(s.maturity).UnixMicro())})
	}
	if !l.server.Load(id, scripts.accept.Text(), scripts.keep.Text()) {
		return errDown // it was restarted meanwhile
	}
	return nil
}

var errDown = errors.New("connection refused")

func (l *simTransport) send(ctx context.Context, requests []*request) {
	there, back, again, lost, mute, refused := l.net.draw(l.server.addr)
	if refused {
		for _, r := range requests {
			r.err = errDown
		}
		return
	}
	done := make(chan []request, 1)
	run := func() []request {
		all := make([]request, len(requests))
		for i, r := range requests {
			all[i] = *r
			l.do(&all[i])
		}
		return all
	}
	originals := requests
	requests = make([]*request, len(originals)) // which a late copy does not share
	for i, r := range originals {
		c := *r
		requests[i] = &c
	}
	go func() { // ends when all that was sent has arrived
		time.Sleep(there)
		if lost {
			return
		}
		all := run()
		if again > 0 {
			go func() { // likewise
				time.Sleep(again)
				run()
			}()
		}
		time.Sleep(back)
		if !mute {
			done <- all
		}
	}()
	select {
	case all := <-done:
		for i, r := range originals {
			*r = all[i]
		}
	case <-ctx.Done():
		for _, r := range originals {
			r.err, r.sent = noAnswer(0), true
		}
	}
}

// simLocker returns a Locker on simulated instances.
func simLocker(t *testing.T, servers []*simServer, net *simNet, opts ...holdfast.Option) (*holdfast.Locker, *store) {
	s := &store{connect: func(s *store) (links []transport) {
		for _, server := range servers {
			links = append(links, newSimTransport(server, net, s))
		}
		return links
	}}
	l, err := holdfast.NewWithStore(s, opts...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l, s
}

func simServers(n int) (servers []*simServer) {
	for i := range n {
		servers = append(servers, newSimServer("node-"+strings.Repeat("i", i+1)))
	}
	return servers
}

// toldTransport is a simTransport that answers with errors when it is told to.
type toldTransport struct {
	*simTransport
	mu     sync.Mutex
	err    error         // of each request for the lock
	delay  time.Duration // of each answer
	theirs string        // what somebody has put there
	sent   atomic.Int64  // flights
}

// tell sets what is answered, and how late. nil is what the instance itself answers.
func (l *toldTransport) tell(err error, delay time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.theirs != "" && l.server.Do("GET", "k") == l.theirs {
		l.server.Do("DEL", "k")
	}
	value, held := err.(theirs) //nolint:errorlint // it is never wrapped
	if l.err, l.delay, l.theirs = err, delay, string(value); held {
		l.err = nil
		l.server.Do("SET", "k", l.theirs)
	}
}

// toldLocker returns a Locker on n instances that can be told what to answer.
func toldLocker(t *testing.T, n int, opts ...holdfast.Option) (*holdfast.Locker, []*toldTransport) {
	var links []*toldTransport
	s := &store{connect: func(s *store) (all []transport) {
		for _, server := range simServers(n) {
			l := &toldTransport{simTransport: newSimTransport(server, &simNet{}, s)}
			links, all = append(links, l), append(all, l)
		}
		return all
	}}
	return lockerOf(t, s, opts...), links
}

// graded is a server's refusal as links report it.
func graded(text string) error { return refusal.Client{}.Grade(refusal.Reply(text)) }

// theirs tells a toldTransport that somebody has the lock of "k" there, with this value.
type theirs string

func (v theirs) Error() string { return "held: " + string(v) }

func (l *toldTransport) send(ctx context.Context, requests []*request) {
	l.mu.Lock()
	err, delay := l.err, l.delay
	l.sent.Add(1)
	l.mu.Unlock()
	time.Sleep(delay) // virtual time
	var rest []*request
	for _, r := range requests {
		if r.op == opAcquire && err != nil {
			r.err = err
		} else {
			rest = append(rest, r)
		}
	}
	if len(rest) > 0 {
		l.simTransport.send(ctx, rest)
	}
}
