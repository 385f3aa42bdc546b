package zookeeper_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/adler32"
	"math"
	"os"
	"strings"
	"testing"

	"github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// Waiters keep their order when the server has no more sequence numbers.
func TestSequenceOverflow(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	dir := t.TempDir()
	m := zktest.Start(t, 1, "dataLogDir="+dir)[0]
	servers := []string{m.Addr()}
	c := client(t, servers)
	for _, path := range []string{"/holdfast", "/holdfast/k", "/holdfast/k/seed"} {
		_, err := c.Create(path, nil, 0, zk.WorldACL(zk.PermAll))
		require.NoError(t, err)
	}
	c.Close()
	m.Kill()
	setCounter(t, dir+"/version-2/log.1", "/holdfast/k/seed", math.MaxInt32-1)
	require.NoError(t, m.Start())
	redistest.Eventually(t, zktest.StartLimit, "the server answers", func() bool { return m.Mode() != "" })

	const waiters = 8
	c = client(t, servers)
	k := storetest.Acquire(t, locker(t, servers), "k")
	for _, name := range []string{"a,1,-2147483648", "b,1,-2147483647"} { // as overlapping requests get
		_, err := c.Create("/holdfast/k/"+name, nil, zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
		require.NoError(t, err)
	}
	order, done := make(chan int, waiters), make(chan error, waiters)
	for i := range waiters {
		l := locker(t, servers, holdfast.WithWait(patience))
		go func() { done <- l.Do(t.Context(), "k", func(context.Context) error { order <- i; return nil }) }() // ends with the test
		redistest.Eventually(t, patience, "it waits, with the last number", func() bool {
			return strings.Count(strings.Join(nodes(t, c, "/holdfast/k"), " "), ",2147483647") == i+1
		})
	}
	require.NoError(t, k.Release())
	require.Equal(t, "a", storetest.RequireHeld(t, locker(t, servers), "k"))
	c.Close()
	for i := range waiters {
		require.NoError(t, <-done)
		require.Equal(t, i, <-order)
	}
}

// setCounter rewrites the creation of path in a transaction log, so that it sets its parent's counter to n.
func setCounter(t *testing.T, file, path string, n uint32) {
	log, err := os.ReadFile(file)
	require.NoError(t, err)
	for rest := log[16:]; ; { // each record: checksum, length, transaction, one byte
		txn := rest[12:][:binary.BigEndian.Uint32(rest[8:])]
		require.NotEmpty(t, txn)
		if bytes.Contains(txn, []byte(path)) {
			_, afterACL, _ := bytes.Cut(txn, []byte("anyone"))
			binary.BigEndian.PutUint32(afterACL[1:], n)
			binary.BigEndian.PutUint64(rest, uint64(adler32.Checksum(txn)))
			require.NoError(t, os.WriteFile(file, log[:1<<16], 0o600)) // the rest is padding
			return
		}
		rest = rest[12+len(txn)+1:]
	}
}

// Local sessions hold locks only if the server may upgrade them. Otherwise the wait ends at once.
func TestLocalSessions(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	do := func(upgrade string) error {
		members := zktest.Start(t, 1, "standaloneEnabled=false", "localSessionsEnabled=true", "localSessionsUpgradingEnabled="+upgrade)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		err := locker(t, zktest.Addrs(members)).Do(ctx, "k", func(context.Context) error { return nil })
		require.NoError(t, ctx.Err())
		return err
	}
	require.ErrorContains(t, do("false"), "localSessionsUpgradingEnabled")
	require.NoError(t, do("true"))
}
