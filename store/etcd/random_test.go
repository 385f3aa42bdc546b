package etcd

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// Some compete for two keys while requests and replies are lost, connections break, and members
// hang or die: never do two have a lock, tokens grow, and in the end nothing is left.
func TestRandomFaults(t *testing.T) {
	t.Parallel()
	for members, long := range map[int]time.Duration{1: 2 * time.Second, 3: 15 * time.Second} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			if members > 1 {
				redistest.Long(t)
			}
			t.Parallel()
			randomFaults(t, members, long)
		})
	}
}

func randomFaults(t *testing.T, members int, length time.Duration) {
	x := start(t, members)
	clients := []*faults{x.faults(), x.faults()}
	var lockers []*holdfast.Locker
	for _, f := range clients {
		lockers = append(lockers, x.locker(f.client(), holdfast.WithTTL(3*time.Second), holdfast.WithFencing(), holdfast.WithMargin(0)))
	}
	storetest.Contest{
		Lockers: lockers, Workers: 4, Keys: []string{"a", "a~/b"}, MaxWait: 5 * time.Second, Length: length, MinGrants: 1,
		Work:  randomWork,
		Fault: func() { clients[rand.N(len(clients))].injectRandom(t) },
	}.Run(t)
	for _, l := range lockers {
		_ = l.Close()
	}
	x.awaitKeys(0, "nothing is left")
}

// randomWork holds a lock for a while, and sometimes extends it.
func randomWork(k *holdfast.Lock) {
	time.Sleep(rand.N(200 * time.Millisecond))
	switch rand.IntN(10) {
	case 0:
		_ = k.Extend(context.Background(), 2*time.Second+rand.N(3*time.Second))
		time.Sleep(rand.N(time.Second))
	case 1:
		time.Sleep(rand.N(4 * time.Second))
	}
}

// injectRandom lets one thing go wrong.
func (f *faults) injectRandom(t *testing.T) {
	i := rand.N(len(f.network))
	m := f.cluster.members[i]
	all := func(any) bool { return true }
	switch rand.IntN(9) {
	case 0, 1:
		f.inject(1, all, loseReply)
	case 2, 3:
		f.inject(1, all, loseRequest)
	case 4:
		for _, p := range f.network {
			p.CutAll()
		}
	case 5:
		heal := f.network[i : i+1].Hang(t)
		time.Sleep(rand.N(time.Second))
		heal()
	case 6:
		heal := f.network.Hang(t) // long enough for a loss, now and then
		time.Sleep(rand.N(4 * time.Second))
		heal()
	case 7:
		m.Kill()
		time.Sleep(rand.N(time.Second))
		m.restart()
	case 8: // it may have been the leader, and may believe that it is still
		m.Stop()
		time.Sleep(rand.N(4 * time.Second))
		m.Cont()
	}
	time.Sleep(rand.N(300 * time.Millisecond))
}
