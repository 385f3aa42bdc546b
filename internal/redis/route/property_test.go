package route

import (
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/randtest"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// These tests check the promises at the top of pace.go on random histories. They spell out the promised times, so that a
// change of a constant cannot change a promise unnoticed.

// scene is a pacer with a random history, and a request to it. The scene keeps its own record of that history, so the tests
// also check what the pacer has made of it.
type scene struct {
	pacer   pacer
	request dialRequest
	grace   time.Duration // It is 0 if the Locker does not identify its server.

	inFlight   []clock.Instant // These dials have begun, and have not ended.
	hanging    []clock.Instant // These dials have begun since the server last showed any sign of life.
	troubledAt clock.Instant   // The first dial has begun since one was refused or succeeded promptly. It is 0 if none has.
	lateAt     clock.Instant   // The server has last accepted a dial that took half a second or more.
}

// scenes yields the moments of random histories at which applies is true. The test fails if there are only a few.
func scenes(t *testing.T, applies func(*scene) bool) iter.Seq[*scene] {
	return func(yield func(*scene) bool) {
		found := 0
		for r := range randtest.Cases(2000) {
			s := &scene{request: dialRequest{now: present}}
			if r.IntN(5) > 0 {
				s.grace = randtest.OneOf(r, 3*sec, r.Duration(200*ms, time.Minute))
			}
			s.recount(r)
			longestPause, silent := randtest.OneOf(r, 300*ms, 2*sec, 10*sec), r.Bool()
			for range 100 {
				if r.IntN(30) == 0 {
					silent = !silent
				}
				s.addEvent(r, silent)
				s.addRequest(r, longestPause)
				if !applies(s) {
					continue
				}
				found++
				if !yield(s) {
					return
				}
			}
		}
		require.Greater(t, found, 500, "moments to which the promise applies")
	}
}

// recount gives the Locker a new count from 0 to 3,000, which is often near a threshold.
func (s *scene) recount(r randtest.Rand) {
	size := randtest.OneOf(r, 1+r.IntN(49), 49, 50, 50+r.IntN(250), 1+r.IntN(3000))
	f := wire.Fleet{Conns: randtest.OneOf(r, 0, size, size+1, size+r.IntN(5000))}
	if s.grace > 0 {
		// These are about the values of package failover, whose tests check that MaxGap is below half of the grace period.
		f.Size, f.MaxGap = size, s.grace*7/15
		f.TooLarge = f.IsLarge() && size > int(s.grace/(5*ms))
	}
	s.request.fleet = f
}

// addEvent tells the pacer of a random event. A silent server neither replies nor refuses.
func (s *scene) addEvent(r randtest.Rand, silent bool) {
	switch {
	case r.Bool() && len(s.inFlight) < 4:
		s.beginDial(r.Float64() - 0.5)
	case silent:
		s.endDial(r, dialUnanswered)
	case r.Bool():
		s.endDial(r, randtest.OneOf(r, dialAnswered, dialAnswered, dialUnanswered, dialRefused))
	case r.IntN(4) == 0:
		s.recount(r)
	default:
		s.pacer.noteReply(r.Duration(ms, 5*sec), s.request.now)
		s.hanging = nil
	}
}

func (s *scene) beginDial(jitter float64) {
	now := s.request.now
	// A dial says nothing about the server after a minute.
	if len(s.hanging) > 0 && s.sinceHangingDial() > time.Minute {
		s.hanging = nil
	}
	s.pacer.beginDial(s.request.fleet, now, jitter)
	s.inFlight, s.hanging = append(s.inFlight, now), append(s.hanging, now)
	if s.troubledAt == 0 {
		s.troubledAt = now
	}
}

// endDial ends one of the dials in flight, if there is any.
func (s *scene) endDial(r randtest.Rand, result dialResult) {
	if len(s.inFlight) == 0 {
		return
	}
	i := r.IntN(len(s.inFlight))
	began, now := s.inFlight[i], s.request.now
	s.inFlight = slices.Delete(s.inFlight, i, i+1)
	if result == dialAnswered {
		s.pacer.noteReached(began, now)
	}
	s.pacer.endDial(s.request.fleet, began, now, result)
	switch {
	case result == dialAnswered && now.Sub(began) >= 500*ms:
		s.hanging, s.lateAt = nil, now
	case result != dialUnanswered:
		s.hanging, s.troubledAt = nil, 0
	}
}

// addRequest lets some time pass, and then draws the request.
func (s *scene) addRequest(r randtest.Rand, longestPause time.Duration) {
	s.request.now = s.request.now.Add(ms + time.Duration(r.Int64N(int64(longestPause))))
	s.request.priority = randtest.OneOf(r, wire.Required, wire.Preferred, wire.Optional)
	s.request.holding, s.request.awaitedFor = r.Bool(), r.Duration(0, 5*sec)
}

// hungFor returns for how long dials have hung at least.
func (s *scene) hungFor() time.Duration {
	if len(s.hanging) == 0 {
		return 0
	}
	return s.request.now.Sub(s.hanging[0])
}

// troubledFor returns for how long dials have hung at most.
func (s *scene) troubledFor() time.Duration {
	if s.troubledAt == 0 {
		return 0
	}
	return s.request.now.Sub(s.troubledAt)
}

func (s *scene) sinceHangingDial() time.Duration {
	return s.request.now.Sub(s.hanging[len(s.hanging)-1])
}

// mustBackOff reports whether the dials of a Locker without locks hang on a server that is not known to be small.
func (s *scene) mustBackOff() bool {
	return !s.request.holding && !s.request.fleet.IsSmall() && s.hungFor() >= 200*ms
}

func (s *scene) lastResortAfter() time.Duration {
	if s.request.fleet.IsLarge() {
		return 2 * time.Minute
	}
	return 45 * sec
}

// waitsAtMost reports whether the pacer asks for no longer a wait than limit, and allows the dial if that has passed.
func (s *scene) waitsAtMost(limit time.Duration) bool {
	hasWaited := s.request.now.Sub(s.pacer.dialedAt) >= limit
	return s.pacer.gap(s.request) <= limit && (!hasWaited || s.pacer.allows(s.request))
}

func TestPropertyNobodyWaitsOnASmallServer(t *testing.T) {
	for s := range scenes(t, func(s *scene) bool { return s.request.fleet.IsSmall() }) {
		require.True(t, s.waitsAtMost(0), "%+v", s)
		require.True(t, s.pacer.allowsSubscription(s.request), "%+v", s)
		require.False(t, s.pacer.sparesPool(s.request), "%+v", s)
	}
}

func TestPropertyNoCountShortensTheWaitWhileDialsHang(t *testing.T) {
	hasRetried := func(s *scene) bool { return s.mustBackOff() && len(s.hanging) > 1 }
	for s := range scenes(t, hasRetried) {
		wait := 1400 * ms
		if s.grace > 0 {
			wait = min(wait, s.request.fleet.MaxGap)
		}
		if s.pacer.allows(s.request) {
			require.GreaterOrEqual(t, s.sinceHangingDial(), wait, "%+v", s)
		}
	}
}

func TestPropertyNoSubscriptionWhileDialsHang(t *testing.T) {
	for s := range scenes(t, func(s *scene) bool { return s.mustBackOff() && s.sinceHangingDial() < 7500*ms }) {
		require.False(t, s.pacer.allowsSubscription(s.request), "%+v", s)
	}
}

func TestPropertyWaitIsBelowHalfOfTheGracePeriodUntilTheLastResort(t *testing.T) {
	mustKeepPace := func(s *scene) bool {
		// The count of a large fleet asks for at most 15 ms for each Locker.
		f := s.request.fleet
		countLengthens := f.IsLarge() && time.Duration(f.Size)*15*ms >= s.grace/2
		handshakesQueue := s.request.now.Sub(s.lateAt) < 3*sec
		return s.grace > 0 && s.troubledFor() < s.lastResortAfter() && !countLengthens && !handshakesQueue
	}
	for s := range scenes(t, mustKeepPace) {
		require.True(t, s.waitsAtMost(s.grace/2-1), "%+v", s)
	}
}

// The previous test cannot see the minimum where the count asks for more.
func TestPropertyMinimumIsBelowHalfOfTheGracePeriodForEachCount(t *testing.T) {
	for s := range scenes(t, func(s *scene) bool { return s.grace > 0 && s.troubledFor() < s.lastResortAfter() }) {
		require.Less(t, s.pacer.minGap(s.request, s.lastResortAfter()), s.grace/2, "%+v", s)
	}
}

func TestPropertyLastResortSlowsEveryDial(t *testing.T) {
	for s := range scenes(t, func(s *scene) bool { return s.mustBackOff() && s.hungFor() >= s.lastResortAfter() }) {
		if s.pacer.allows(s.request) {
			require.GreaterOrEqual(t, s.sinceHangingDial(), 2500*ms, "%+v", s)
		}
	}
}

func TestPropertyHolderInACrowdDoesNotWaitForADefaultTTL(t *testing.T) {
	isEarlyHolder := func(s *scene) bool {
		return s.request.holding && s.request.fleet.InCrowd() && s.troubledFor() < 30*sec
	}
	for s := range scenes(t, isEarlyHolder) {
		require.True(t, s.waitsAtMost(0), "%+v", s)
		require.True(t, s.pacer.allowsSubscription(s.request), "%+v", s)
	}
}

func TestPropertyHolderDialsASilentServerTwiceInAGracePeriod(t *testing.T) {
	mayHaveToRestore := func(s *scene) bool {
		// The slowest reply of a scene shows a queue for 6 s.
		silent := s.hungFor() >= 6*sec
		return s.request.holding && s.grace > 0 && !s.request.fleet.TooLarge && silent
	}
	for s := range scenes(t, mayHaveToRestore) {
		require.True(t, s.waitsAtMost(s.grace/2), "%+v", s)
	}
}

func TestPropertyCommandWaitsOnlyWhileDialsHang(t *testing.T) {
	for s := range scenes(t, func(s *scene) bool { return s.request.priority == wire.Required && s.troubledFor() < 200*ms }) {
		require.True(t, s.waitsAtMost(0), "%+v", s)
	}
}

func TestPropertyNoWaitIsEndless(t *testing.T) {
	for s := range scenes(t, func(*scene) bool { return true }) {
		later := s.request
		later.now = later.now.Add(45 * sec)
		require.True(t, s.pacer.allows(later), "%+v", s)
		require.True(t, s.pacer.allowsSubscription(later), "%+v", s)
	}
}
