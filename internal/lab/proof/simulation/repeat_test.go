package simulation

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
	"github.com/holdfast-go/holdfast/lua"
)

// This file plays histories, on virtual time, in which every process also takes part in a job under Repeat. The judge finds
// runs that overlap, and a tick that runs again after its success. This file adds the tick that is missed without a cause,
// and the broken replica that keeps the job from the others.

const (
	tickMissed judge.Kind = "a healthy tick is missed"
	jobStarved judge.Kind = "a broken replica takes every run"

	// starvedTicks is how many ticks in a row must not be left to a broken replica. It wins the first as a new process, and may
	// win another if it wakes only just after a standby that is farther from the store.
	starvedTicks = 4

	// tickDelay is how late a healthy run may begin. It allows for a server's clock that is behind, and for distant servers.
	tickDelay = 2 * sec
)

var repeatSeeds = flag.Int64("repeat-seeds", 50, "how many histories of each store with a job under Repeat")

// jobHistory is a history of either store.
type jobHistory interface {
	fmt.Stringer
	play() time.Duration
	excuse(judge.Finding) string

	// delaysJobs reports whether a store that serves a host can still make its run late.
	delaysJobs(host *world.Host, during world.Span) bool
}

func (*history) delaysJobs(*world.Host, world.Span) bool { return false }

// On a majority a job "waits for replies from all servers. A server that hangs therefore delays the run", as does a distant one.
func (h *majorityHistory) delaysJobs(host *world.Host, during world.Span) bool {
	return slices.ContainsFunc(h.servers, func(s *servers.Server) bool {
		return s.Distance() > farDistance || h.mayHang(link{host, s}, during)
	})
}

// jobStore sets up a history of one store. commands points to the count of its commands.
type jobStore func(w *world.World, seed int64, m mutation) (_ jobHistory, _ *promises, commands *int)

func jobOnOneRedis(w *world.World, seed int64, m mutation) (_ jobHistory, _ *promises, commands *int) {
	m.withoutBursts = true
	h := newHistory(w, seed, m)
	return h, h.promises, &h.site.Commands
}

func jobOnAMajority(w *world.World, _ int64, m mutation) (_ jobHistory, _ *promises, commands *int) {
	h := newMajorityHistory(w, m.rewrite)
	h.afterScene = m.minCalm
	return h, h.promises, &h.site.Commands
}

// simulateRepeat also returns the kinds of the violations that concern the job.
func simulateRepeat(t *testing.T, setUp jobStore, seed int64, m mutation) (r result, ofJob []judge.Kind) {
	r.verdicts = make(map[verdict]bool)
	err := world.Play(t, seed, world.Trace(*trace), func(w *world.World) {
		// Only the longest period leaves the time for a retry, so a history must last for a whole one.
		period := world.Pick(w.Dice, 2*sec, 2*sec, 5*sec, 15*sec)
		m.minCalm = 2 * period
		h, ps, commands := setUp(w, seed, m)
		job := &fleet.Job{Period: period, BreaksReplica: seed%3 == 0}
		ps.fleet.Duties = append(ps.fleet.Duties, job.Repeat)
		ps.watchTicks(w, h, job)
		r.length = h.play()
		r.setting, r.commands, r.grants, r.fingerprint = fmt.Sprint(h, " period=", period), *commands, ps.judge.Grants, w.Fingerprint
		for _, f := range ps.judge.Findings() {
			v := verdict{f.Kind, h.excuse(f)}
			r.add(v, describe(w, f))
			if v.excuse == "" && f.Key == fleet.RepeatKey {
				ofJob = append(ofJob, f.Kind)
			}
		}
	})
	if err != nil {
		r.add(verdict{kind: "a goroutine is left"}, err.Error())
	}
	return r, ofJob
}

// watchTicks judges each planned time when its run must have begun.
func (ps *promises) watchTicks(w *world.World, h jobHistory, job *fleet.Job) {
	tick, starved := time.Now().Truncate(job.Period).Add(job.Period), 0
	w.Every(checkInterval, func() {
		if time.Since(tick) < tickDelay {
			return
		}
		isHealthy, name := !ps.mayBeBlocked(h, tick), tick.UTC().Format(time.TimeOnly)
		if isHealthy && ps.isMissed(tick) {
			ps.judge.Report(tickMissed, fleet.RepeatKey, name)
		}
		starved++
		if !isHealthy || !ps.isLeftTo(job.Broken, tick) {
			starved = 0
		}
		if starved == starvedTicks {
			ps.judge.Report(jobStarved, fleet.RepeatKey, name)
		}
		tick = tick.Add(job.Period)
	})
}

// awaits reports whether a call of Repeat has been there for tick, and still is.
func awaits(c *judge.Call, tick time.Time) bool {
	return c.From.Before(tick.Add(-settling)) && c.To.IsZero()
}

// isMissed reports whether a process has waited for tick, which has had no run although the job's key was free.
func (ps *promises) isMissed(tick time.Time) bool {
	isAwaited := slices.ContainsFunc(ps.judge.Calls(fleet.RepeatKey), func(c *judge.Call) bool { return awaits(c, tick) })
	hasRunOrWasHeld := slices.ContainsFunc(ps.judge.Holds(fleet.RepeatKey), func(h *judge.Hold) bool {
		return h.KeepsKeyAfter(tick.Add(tickDelay/4)) || !h.Tick.Before(tick)
	})
	return isAwaited && !hasRunOrWasHeld
}

// isLeftTo reports whether only the broken call, which may be nil, has run tick, although a healthy one has waited for it. A
// call whose own latest run has failed has no claim to go first.
func (ps *promises) isLeftTo(broken *judge.Call, tick time.Time) bool {
	if broken == nil || broken.Hold.Tick.Before(tick) {
		return false
	}
	healthyHasRun := slices.ContainsFunc(ps.judge.Holds(fleet.RepeatKey), func(h *judge.Hold) bool {
		return h.Host != broken.Host && !h.Tick.Before(tick)
	})
	healthyHasWaited := slices.ContainsFunc(ps.judge.Calls(fleet.RepeatKey), func(c *judge.Call) bool {
		hasFailed := c.Hold != nil && c.Hold.Err != nil
		return c != broken && awaits(c, tick) && !hasFailed
	})
	return healthyHasWaited && !healthyHasRun
}

// mayBeBlocked reports whether the store, or a process that has failed, can have been in the way of the run of tick.
func (ps *promises) mayBeBlocked(history jobHistory, tick time.Time) bool {
	lately := world.Span{From: tick.Add(-settling), To: time.Now()}

	// A process that has failed or stopped may have left one of the job's locks for a TTL, and for the hold after that.
	leases := world.Span{From: lately.From.Add(-ps.fleet.TTL - cleaning), To: lately.To}
	return slices.ContainsFunc(ps.fleet.Processes, func(p *fleet.Process) bool {
		endedCleanly := !p.DownAt.IsZero() && !p.Killed && p.CloseErr == nil && p.DownAt.Before(lately.From.Add(-cleaning))
		isGone := endedCleanly || (!p.DownAt.IsZero() && p.DownAt.Before(leases.From))
		isServed := ps.store.serves(p.Host, fleet.RepeatKey, leases) && !history.delaysJobs(p.Host, lately)
		return !isServed || (!p.IsServing() && !isGone)
	})
}

func playRepeat(t *testing.T, setUp jobStore) {
	playSeeds(t, *repeatSeeds, func(seed int64) result {
		r, _ := simulateRepeat(t, setUp, seed, mutation{})
		return r
	})
}

func TestRepeatOnOneRedis(t *testing.T)  { playRepeat(t, jobOnOneRedis) }
func TestRepeatOnAMajority(t *testing.T) { playRepeat(t, jobOnAMajority) }

// Each wrong script breaks a promise of the job with a seed with which the right one keeps it.
func TestRepeatMutations(t *testing.T) {
	for name, c := range map[string]struct {
		setUp jobStore
		seed  int64 // The search begins here, to save time.
	}{"one Redis": {jobOnOneRedis, 4}, "a majority": {jobOnAMajority, 86}} {
		for breaks, m := range map[judge.Kind]mutation{
			// Only the records of attempts are written.
			judge.TickRepeats: {script: lua.Tick, old: "if ARGV[1] and (", wrong: "if ARGV[1] and KEYS[1]:find('begun') and ("},

			// A record is written for a later time, which hides the next ticks.
			tickMissed: {script: lua.Tick, old: "'SET', KEYS[1], ARGV[1],", wrong: "'SET', KEYS[1], string.format('%.0f', ARGV[1] + 5000),"},

			// A renewal is only said to have happened.
			judge.TwoHolders: {script: lua.Renew, old: "redis.call('PEXPIRE', KEYS[i], out[i] == 2 and left or ARGV[2 * i])", wrong: ""},
		} {
			t.Run(name+"/"+string(breaks), func(t *testing.T) {
				require.Contains(t, m.script, m.old)
				isBroken := func(seed int64, m mutation) bool {
					_, ofJob := simulateRepeat(t, c.setUp, seed, m)
					return slices.Contains(ofJob, breaks)
				}
				const maxSeeds = 500
				for seed := c.seed; seed < c.seed+maxSeeds; seed++ {
					if isBroken(seed, m) && !isBroken(seed, mutation{}) {
						t.Logf("caught by seed %d", seed)
						return
					}
				}
				t.Error("not caught")
			})
		}
	}
}
