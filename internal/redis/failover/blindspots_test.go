package failover

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestBlindSpots(t *testing.T) {
	// list has one Sentinel for each of the hosts. Their names begin with generation.
	list := func(generation string, idle int, hosts ...int) string {
		var b strings.Builder
		for i, host := range hosts {
			fmt.Fprintf(&b, "id=1 addr=10.0.0.%d:4000 name=sentinel-%s%d-cmd age=90 idle=%d\n", host, generation, i, idle)
		}
		return b.String()
	}
	three, vanished := list("new", 0, 1, 2, 3), list("old", 60, 4, 5, 6)
	for name, row := range map[string]struct {
		clients string
		grace   time.Duration
		want    []BlindSpot
	}{
		"three machines":               {three, 3 * sec, nil},
		"one of them is down":          {list("new", 0, 1, 2), 3 * sec, nil},
		"after a rollout":              {vanished + three, 3 * sec, nil},
		"four machines":                {list("new", 0, 1, 2, 3, 4), 3 * sec, nil},
		"four on two machines":         {list("new", 0, 1, 1, 2, 2), 3 * sec, nil},
		"one is listed twice":          {three + list("new", 0, 1), 3 * sec, nil},
		"a sidecar":                    {list("new", 0, 1, 1, 1), 3 * sec, []BlindSpot{SharedAddress}},
		"a sidecar, after a rollout":   {vanished + list("new", 0, 1, 1, 1), 3 * sec, []BlindSpot{SharedAddress}},
		"three on two machines":        {list("new", 0, 1, 2, 2), 3 * sec, []BlindSpot{SharedAddress}},
		"no names":                     {"id=1 addr=10.0.0.1:4000 name= age=90 idle=0\n", 3 * sec, []BlindSpot{FewSentinels}},
		"only one has a name":          {list("new", 0, 1), 3 * sec, []BlindSpot{FewSentinels}},
		"only the former had names":    {vanished, 3 * sec, []BlindSpot{FewSentinels}},
		"five":                         {list("new", 0, 1, 2, 3, 4, 5), 3 * sec, []BlindSpot{ManySentinels}},
		"six":                          {list("new", 0, 1, 2, 3, 4, 5, 6), 3 * sec, []BlindSpot{ManySentinels}},
		"a grace period of 2 s":        {three, 2 * sec, nil},
		"a shorter one":                {three, 1900 * time.Millisecond, []BlindSpot{ShortGrace}},
		"a minute":                     {three, time.Minute, nil},
		"everything that can be wrong": {list("new", 0, 1, 1, 1, 1, 1), sec, []BlindSpot{SharedAddress, ManySentinels, ShortGrace}},
	} {
		assert.Equal(t, row.want, blindSpotsOf(row.clients, timing{row.grace}), name)
	}
}

func TestMissingListPermissionMovesToTheSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := activeGuard(t, clusterClient)
		former := &guard{t: g.t}
		g.t.guards = []*guard{g, former}
		former.primary.Store(server("b"))
		former.setGap(GapListDenied, true)

		g.takeOverWatch(server("c", promotedFrom("b")), former.primary.Load())
		assert.True(t, g.t.HasGap(GapListDenied))
		g.retryListPermission(t.Context(), fakePool{})
		assert.False(t, g.t.HasGap(GapListDenied), "the permission has been granted")
	})
}
