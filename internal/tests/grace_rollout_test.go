package tests

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
)

// These tests are about the everyday restarts of replicas and Sentinels, which must raise no alarm.

// withoutListPermission starts a process that holds a lock. It returns a function that lists whether each change has turned the
// protection off.
func (w *watched) withoutListPermission(t *testing.T) (changes func() []bool) {
	w.refuse(t, func(name string, args []string) error {
		if name == "CLIENT" && args[0] == "list" {
			return errors.New("NOPERM this user has no permissions to run the 'client|list' command")
		}
		return nil
	})
	var mu sync.Mutex
	var off []bool
	p := w.process(AddObserver(Observer{ProtectionChanged: func(e ProtectionChange) {
		mu.Lock()
		defer mu.Unlock()
		if e.Cause == "sentinels" {
			off = append(off, e.Off)
		}
	}}))
	hold(t, p.Locker, "k", WithMaxHold(time.Hour))
	time.Sleep(countTime)
	return func() []bool {
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		return off
	}
}

func (w *watched) restartReplica() {
	w.change(func() { w.replicaIsGone = true })
	time.Sleep(5 * time.Second)
	w.change(func() { w.replicaIsGone = false })
	time.Sleep(40 * time.Second)
}

func TestMissingListPermissionIsReportedOnce(t *testing.T) {
	watchedBubble(t, func(t *testing.T, w *watched) {
		changes := w.withoutListPermission(t)
		for range 3 {
			w.restartReplica()
		}
		require.Equal(t, []bool{true}, changes())

		w.change(func() { w.refusal = nil })
		time.Sleep(time.Minute + 2*checkEvery)
		require.Equal(t, []bool{true, false}, changes(), "the permission has been granted")
		lists := w.listCount()
		time.Sleep(2 * time.Minute)
		require.Equal(t, lists, w.listCount(), "a healthy day")
	})
}

func TestServerWithoutSentinelsNeedsNoListPermission(t *testing.T) {
	watchedBubble(t, func(t *testing.T, w *watched) {
		w.change(func() { w.hasNoSentinels = true })
		changes := w.withoutListPermission(t)
		w.restartReplica()
		require.Empty(t, changes())
	})
}

// The Lockers cannot share a verdict any more, and the connections that they know are those of pods that have vanished.
func TestSentinelsThatConnectWhileWritesAreRefusedCount(t *testing.T) {
	watchedBubble(t, func(t *testing.T, w *watched) {
		var log bytes.Buffer
		p := w.process(WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		k := hold(t, p.Locker, "k", WithTTL(5*time.Minute))
		time.Sleep(countTime)
		w.silence(3)
		time.Sleep(4200 * time.Millisecond)
		w.refuseWrites(t)
		w.change(func() {
			for i := range 3 {
				w.otherClients += fmt.Sprintf("id=9%d addr=127.0.3.%[1]d:4000 name=sentinel-new%[1]d-cmd idle=0\n", i)
			}
		})
		time.Sleep(10 * time.Second)
		w.change(func() { w.refusal = nil })
		releaseHeld(t, k)
		require.NoError(t, p.Close())
		synctest.Wait()
		require.NotContains(t, log.String(), "is isolated")
	})
}
