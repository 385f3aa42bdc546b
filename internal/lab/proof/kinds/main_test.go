package kinds

import (
	"cmp"
	"flag"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9/logging"

	"github.com/holdfast-go/holdfast/internal/lab/proof"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/lua"
)

var (
	schedules = flag.Int("schedules", 0, "random schedules of each test; 0: a few")
	depth     = flag.Int("depth", 0, "steps of which all orders are tried; 0: a few")
)

func TestMain(m *testing.M) {
	logging.Disable()
	leaktest.Main(m)
}

func brief() bool { return testing.Short() || proof.Raced() }

// seeds returns how many schedules a test plays that usually plays n.
func seeds(n int) uint64 {
	if brief() {
		n /= 5
	}
	return uint64(cmp.Or(*schedules, n))
}

// mutant is a fault in all scripts that have the text old. The zero mutant is none.
type mutant struct{ old, faulty string }

func (m mutant) of(script string) string { return strings.Replace(script, m.old, m.faulty, 1) }

// mustFind plays schedules until one breaks the promise want.
func mustFind(t *testing.T, m mutant, want string, play func(seed uint64) (broken string)) {
	t.Helper()
	if !strings.Contains(lua.Enter+lua.Leave+lua.Renew+lua.Tick, m.old) {
		t.Fatalf("no script has %q any more", m.old)
	}
	if brief() {
		t.Skip("a negative control")
	}
	for seed := range uint64(1000) {
		if strings.HasPrefix(play(seed), want) {
			t.Logf("%s: in schedule %d", want, seed)
			return
		}
	}
	t.Errorf("%q in place of %q does not break %q", m.faulty, m.old, want)
}
