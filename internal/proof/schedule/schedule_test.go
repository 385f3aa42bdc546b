package schedule

import (
	"flag"
	"runtime/debug"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"pgregory.net/rapid"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/proof"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400)            // miniredis makes a whole Lua machine for each script
	_ = flag.Set("test.parallel", "8") // the flag exists; those on real servers mostly wait
	leaktest.Main(m)
}

// 10,000 random schedules on miniredis, under virtual time: 100 times the 100 of rapid, or what -rapid.checks says;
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
	t.Run("all", func(t *testing.T) {
		for i := range parts {
			t.Run(strconv.Itoa(i), func(t *testing.T) {
				t.Parallel()
				for range times {
					rapid.Check(t, func(t *rapid.T) {
						x := plans.Draw(t, "plan")
						rapid.SyncTest(t, func(t *rapid.T) {
							if err := run(newMini(nil), 3*time.Second, x); err != nil {
								t.Fatal(err)
							}
						})
					})
				}
			})
		}
	})
}

// example makes the schedule of a seed happen on miniredis, with a hook in the clients.
func example(t *testing.T, seed int, hook redis.Hook) (x plan, err error) {
	x = plans.Example(seed)
	synctest.Test(t, func(*testing.T) { err = run(newMini(hook), 3*time.Second, x) })
	return x, err
}
