package main

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestDoctorReadsDownAfter(t *testing.T) {
	t.Parallel()
	set := redistest.StartSentinel(t)
	setDownAfter := func(millis int64, sentinels ...*redistest.Server) {
		for _, s := range sentinels {
			must(t, s.Admin().Do(t.Context(), "sentinel", "set", set.MasterName, "down-after-milliseconds", millis).Err())
		}
	}
	doctor := words("doctor --url redis+sentinel://" + strings.Join(set.SentinelAddrs(), ",") + "/" + set.MasterName)
	advice := fmt.Sprintf("Set down-after-milliseconds to at most %d on each Sentinel", maxDownAfter.Milliseconds())

	// Without the Sentinels' addresses, the advice is that of the library.
	expect(t, words("doctor --url "+set.Primary.Addr()), 0, "cannot read the Sentinels' settings", "redis+sentinel", "!***", advice)

	setDownAfter(maxDownAfter.Milliseconds(), set.Sentinels...)
	expect(t, doctor, 0, "is short enough", "!is replaced", "!"+advice)

	// One Sentinel cannot start a failover, and each of the others has its own setting.
	expect(t, words("doctor --url redis+sentinel://"+set.SentinelAddrs()[0]+"/"+set.MasterName), 0, "the URL lists only 1", "!is short enough")

	last := set.Sentinels[2]
	setDownAfter(30000, last)
	expect(t, doctor, 0, "down-after-milliseconds is 30000, so locks", advice)

	must(t, last.Admin().Do(t.Context(), "acl", "setuser", "default", "-sentinel", "+sentinel|get-master-addr-by-name", "+sentinel|sentinels").Err())

	// The Sentinels are asked beside the other checks, so that their waits do not add up.
	var wg sync.WaitGroup
	defer wg.Wait()
	set.Primary.Stop()
	defer set.Primary.Cont()
	wg.Go(func() { expect(t, doctor, 0, "Not known: SENTINEL MASTER fails on "+last.Addr(), "NOPERM", advice) })
	redistest.Eventually(t, patience, "the Sentinel is asked", func() bool {
		return strings.Contains(last.Admin().Do(t.Context(), "acl", "log").String(), "sentinel")
	})
}

func TestDoctorCountsTheSentinels(t *testing.T) {
	t.Parallel()
	const impossible = "A failover may be impossible: it needs 2 of the 3 Sentinels"
	set := redistest.StartSentinel(t)
	doctor := func(sentinels ...string) []string {
		return words("doctor --url redis+sentinel://" + strings.Join(sentinels, ",") + "/" + set.MasterName)
	}
	configure := func(setting string, value int) {
		must(t, set.Sentinels[0].Admin().Do(t.Context(), "sentinel", "set", set.MasterName, setting, value).Err())
	}
	all := set.SentinelAddrs()

	configure("down-after-milliseconds", 10_000)
	set.Sentinels[2].Kill()
	expect(t, doctor(all...), 0, "!impossible")
	expect(t, doctor(all[0], all[2]), 0, "Restart "+all[2], "!impossible", "!Set down-after")

	set.Sentinels[1].Kill()
	expect(t, doctor(all...), 0, impossible, all[1], all[2], "!Set down-after")
	expect(t, doctor(all[0], strings.Replace(all[1], "127.0.0.1", "localhost", 1), all[2]), 0, impossible)
	configure("down-after-milliseconds", 30_000)
	expect(t, doctor(all...), 0, impossible, "down-after-milliseconds is 30000")
	configure("quorum", 4)
	expect(t, doctor(all[0]), 0, "it needs 4 Sentinels, but a Sentinel knows of only 3")
	configure("quorum", 1) // A failover still needs a majority.

	// The URL need not list the dead Sentinels once the last one has noticed them.
	configure("down-after-milliseconds", 100)
	redistest.Eventually(t, patience, "the last Sentinel reports the others", func() bool {
		_, got := call(t, doctor(all[0])...)
		return strings.Contains(got.stdout, impossible)
	})

	// If the user may not list the Sentinels, only those in the URL can be judged.
	must(t, set.Sentinels[0].Admin().Do(t.Context(), "acl", "setuser", "default", "-sentinel", "+sentinel|get-master-addr-by-name", "+sentinel|master").Err())
	expect(t, doctor(all...), 0, impossible)
	expect(t, doctor(all[0]), 0, "Whether the others are up is not known", "NOPERM")

	set.Primary.Kill()
	expect(t, doctor(all...), exitUnavailable, impossible)
}
