package explore

import (
	"fmt"
	"testing"
)

var (
	onePromotion  = []change{promotion}
	oneRestart    = []change{restart}
	twoPromotions = []change{promotion, promotion}
)

// If all processes reach a new primary within its grace, the holder keeps the lock and nobody else gets it. However late
// they are, a lock is not put back after a grant, a holder without its key is notified, and a released lock becomes free.
func TestGrace(t *testing.T) {
	cases := map[string]*grace{}
	add := func(name string, x grace) {
		late := x
		x.promised, late.promised, late.late = inTime, always, true
		cases[name], cases[name+", late"] = &x, &late
	}
	add("a promotion, two tries each", grace{processes: 2, tries: 2, changes: onePromotion})
	add("a promotion, three processes", grace{processes: 3, tries: 1, changes: onePromotion})
	add("a promotion, two tries each in a queue", grace{processes: 2, tries: 2, changes: onePromotion, queues: true})
	add("a promotion, three in a queue", grace{processes: 3, tries: 1, changes: onePromotion, queues: true})
	add("a restart, three processes", grace{processes: 3, tries: 1, changes: oneRestart})
	add("a restart, with a queue", grace{processes: 2, tries: 1, changes: oneRestart, queues: true})
	add("two promotions", grace{processes: 2, tries: 1, changes: twoPromotions})
	add("two promotions, with a queue", grace{processes: 2, tries: 1, changes: twoPromotions, queues: true})
	add("two restarts", grace{processes: 2, tries: 1, changes: []change{restart, restart}})
	add("a promotion and a restart", grace{processes: 2, tries: 1, changes: []change{promotion, restart}})
	add("a restart and a promotion", grace{processes: 2, tries: 1, changes: []change{restart, promotion}})
	add("a failback", grace{processes: 2, tries: 1, changes: []change{promotion, failback}})
	add("a clock that is behind", grace{processes: 2, tries: 1, changes: onePromotion, behind: true})
	for release := 1; release <= 3; release++ {
		cases[fmt.Sprint("beside release ", release)] = &grace{
			processes: 2, tries: 2, changes: onePromotion, queues: true, releases: [maxProcesses]int{0, release}, late: true, promised: always,
		}
	}
	if *all {
		add("two promotions, two tries each", grace{processes: 2, tries: 2, changes: twoPromotions})
		add("three processes with two tries each", grace{processes: 3, tries: 2, changes: onePromotion})
		add("two promotions, three processes", grace{processes: 3, tries: 1, changes: twoPromotions})
	}
	exploreAll(t, cases, func(x *grace) tally { return x.tally },
		"a lock is put back", "a lock is put back after its release", "a repeated release frees the lock", "a lock is handed over",
		"a restoration waits for another value to go", "a restoration reaches another server", "a straddling grant is refused",
		"a newcomer waits", "a holder is late", "a holder has missed a primary", "a holder loses to an earlier release",
	)
}

// graceBreak is a model that must break a promise.
type graceBreak struct {
	want promise
	x    grace
}

func exploreBreaks(t *testing.T, cases map[string]graceBreak) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.x.promised = c.want
			explore(t, &c.x, brokenPromises[c.want])
		})
	}
}

// Each rule of the protocol is needed.
func TestGraceVariations(t *testing.T) {
	withScript := func(op operation, text string) grace {
		return grace{processes: 2, tries: 1, changes: onePromotion, late: true, wrongScripts: map[operation]string{op: text}}
	}
	exploreBreaks(t, map[string]graceBreak{
		"releases are not repeated":            {releasedIsFree, withScript(opWithdraw, "return 1")},
		"a repeated release deletes any value": {holderIsNotified, withScript(opWithdraw, "return redis.call('DEL', KEYS[1])")},
		"a restoration overwrites":             {otherValuesStay, withScript(opRestore, "redis.call('SET', KEYS[1], ARGV[2]) return {1}")},
		"no grace for a newcomer":              {oneHolder, grace{processes: 2, tries: 1, changes: onePromotion, newcomerSkipsGrace: true}},
		"a repeated release hands over":        {holderKeepsLock, grace{processes: 2, tries: 2, changes: onePromotion, queues: true, repeatHandsOver: true}},
		"a straddling grant is accepted":       {oneHolder, grace{processes: 2, tries: 1, changes: onePromotion, acceptsStraddling: true}},
		"putting back after the grace":         {noPutBackAfterGrant, grace{processes: 2, tries: 1, changes: onePromotion, late: true, putsBackAfterGrace: true}},
		"putting back after a missed primary":  {noPutBackAfterKnownPrimary, grace{processes: 2, tries: 1, changes: twoPromotions, late: true, ignoresFollows: true}},
	})
}

// What the protocol, as it is, does not promise.
func TestGraceLimits(t *testing.T) {
	cases := map[string]graceBreak{
		"a late holder overlaps":                           {oneHolder, grace{processes: 2, tries: 1, changes: onePromotion, late: true}},
		"a newcomer is first after a restart":              {oneHolder, grace{processes: 2, tries: 1, changes: oneRestart, late: true}},
		"a missed primary has left no trace":               {noPutBackAfterAnyGrant, grace{processes: 2, tries: 1, changes: twoPromotions, late: true}},
		"a missed primary's clock was far behind":          {noPutBackAfterKnownPrimary, grace{processes: 2, tries: 1, changes: twoPromotions, late: true, behind: true}},
		"the record is flushed before a late holder comes": {noPutBackAfterGrant, grace{processes: 2, tries: 1, changes: onePromotion, late: true, flushes: true}},
	}
	for release := 1; release <= 3; release++ {
		x := grace{processes: 2, tries: 1, changes: onePromotion, queues: true, releases: [maxProcesses]int{0, release}}
		cases[fmt.Sprintf("release %d takes a held lock", release)] = graceBreak{oneHolder, x}
		cases[fmt.Sprintf("release %d has had a lock that is put back", release)] = graceBreak{noPutBackAfterAnyGrant, x}
	}
	exploreBreaks(t, cases)
}
