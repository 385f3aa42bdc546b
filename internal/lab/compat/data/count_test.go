package data

import (
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

type countData struct{ Counted, Fleet int }

// countOneLocker holds a lock until its Locker has counted itself. It fails the test unless the record then has the wanted
// count, and all its other fields are as before.
func countOneLocker(t *testing.T, c *redis.Client, want countData) {
	t.Helper()
	ctx := t.Context()
	before := c.HGetAll(ctx, primaryKey).Val()
	lock, err := newLocker(t, c).Acquire(ctx, "free", holdfast.WithWait(20*time.Second))
	must(t, err)
	var after map[string]string
	redistest.Eventually(t, time.Minute, "the Locker has counted itself", func() bool {
		after = c.HGetAll(ctx, primaryKey).Val()
		return after["counted"] != before["counted"]
	})
	must(t, lock.Release())

	equal(t, "counted", after["counted"], strconv.Itoa(want.Counted))
	equal(t, "fleet", after["fleet"], strconv.Itoa(want.Fleet))
	delete(before, "counted")
	for field, value := range before {
		equal(t, "field "+field+" of the record", after[field], value)
	}
}

// A Locker begins the count in a record that the fourth release has written.
func TestRecordWithoutCount(t *testing.T) {
	t.Parallel()
	countOneLocker(t, start(t, "release4/grace.txt", time.Now().Add(-time.Hour)), countData{Counted: 1})
}

// A Locker joins the round that others have begun.
func TestRecordWithCount(t *testing.T) {
	t.Parallel()
	want := expected[countData](t, "count")
	want.Counted++
	countOneLocker(t, start(t, "count/record.txt", time.Now()), want)
}
