package schedule

import (
	"flag"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/holdfast-go/holdfast/internal/lab/proof"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "8") // the flag exists; those on real servers mostly wait
	leaktest.Main(m)
}

// 10,000 random schedules in memory, under virtual time: 100 times the 100 of rapid, or what -rapid.checks says;
// fewer with the race detector, and with -short. One that breaks a promise is made as short as it can be, and the test
// says how to run it again.
func TestSchedules(t *testing.T) {
	t.Parallel()
	const parts = 4
	times := 25
	switch {
	case testing.Short():
		times = 5
	case proof.Raced():
		times = 6
	}
	for i := range parts {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			t.Parallel()
			for range times {
				rapid.Check(t, func(t *rapid.T) {
					x := plans.Draw(t, "plan")
					rapid.SyncTest(t, func(t *rapid.T) {
						require.NoError(t, run(inMemory(t), 3*time.Second, x))
					})
				})
			}
		})
	}
}

// The same on real servers, 100 on each of them at the same time.
func TestSchedulesOnRedis(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	for i, s := range redistest.StartN(t, 4) {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			t.Parallel()
			rapid.Check(t, func(t *rapid.T) {
				require.NoError(t, run(onRedis(t, s), 30*time.Second, plans.Draw(t, "plan")))
			})
		})
	}
}

// example makes the schedule of a seed happen in memory, with a hook in the clients.
func example(t *testing.T, seed int, hook redis.Hook) (x plan, err error) {
	x = plans.Example(seed)
	synctest.Test(t, func(t *testing.T) { err = run(inMemory(t, hook), 3*time.Second, x) })
	return x, err
}
