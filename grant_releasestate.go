package holdfast

// releaseState is how far the release of a lock has come. It is guarded by Locker.mu.
type releaseState struct {
	progress releaseProgress // changed only by [grant.advanceRelease]
	found    releaseFinding  // changed only by [grant.noteFinding]

	// unsure says that a try went out whose answer never came. It can become true in several values of progress, and then stays true.
	unsure bool
}

// releaseProgress is what the calls of Release and Detach have achieved. [releaseProgress.leadsTo] has the
// transitions.
type releaseProgress uint8

const (
	releaseNotBegun  releaseProgress = iota // also after a Detach that got no reply
	releaseDetaching                        // a Detach is in flight, and no Release came before it
	releaseSending                          // the first Release is in flight
	releaseSettling                         // that got no reply, and the settler has taken over
	releaseResending                        // a further Release or Detach is in flight, beside the settler
	releaseDone                             // a caller has had the definite result
)

// inFlight reports whether a call of Release or Detach is waiting for the store.
func (p releaseProgress) inFlight() bool {
	return p == releaseDetaching || p == releaseSending || p == releaseResending
}

// unresolved reports whether a Release has begun, and no caller has had its definite result.
func (p releaseProgress) unresolved() bool {
	return p == releaseSending || p == releaseSettling || p == releaseResending
}

func (p releaseProgress) leadsTo(next releaseProgress) bool {
	switch p {
	case releaseNotBegun:
		return next == releaseDetaching || next == releaseSending
	case releaseDetaching:
		return next == releaseDone || next == releaseNotBegun
	case releaseSending, releaseResending:
		return next == releaseDone || next == releaseSettling
	case releaseSettling:
		return next == releaseDone || next == releaseResending
	default:
		return false
	}
}

// releaseFinding is what the settler has found at the key. It is independent of the progress, because the
// settler runs concurrently with the holder's calls. It is set at most once.
type releaseFinding uint8

const (
	foundNothing   releaseFinding = iota
	foundAfterLoss                // it deleted the key of a lost lock, before any Release
	foundOurs                     // after a failed Release it deleted the key, which was still ours
	foundTaken                    // after a failed Release the key was somebody else's, or had been broken
)

// beginRelease notes that a Release or Detach is in flight; l.mu is held.
func (g *grant) beginRelease(op operation) {
	switch {
	case g.release.progress == releaseSettling:
		g.advanceRelease(releaseResending)
	case op == opDetach:
		g.advanceRelease(releaseDetaching)
	default:
		g.advanceRelease(releaseSending)
	}
}

// advanceRelease sets the progress, after the stage has been set; l.mu is held.
func (g *grant) advanceRelease(next releaseProgress) {
	was := g.release
	g.release.progress = next
	if !was.progress.leadsTo(next) || !g.releaseConsistent() {
		g.logReleaseBug(was)
	}
}

// noteFinding sets what the settler has found, after the stage has been set; l.mu is held.
func (g *grant) noteFinding(found releaseFinding) {
	was := g.release
	g.release.found = found
	if (was.found != foundNothing && was.found != found) || !g.releaseConsistent() {
		g.logReleaseBug(was)
	}
}

// releaseConsistent reports whether the invariants of the release state hold; l.mu is held.
func (g *grant) releaseConsistent() bool {
	p, found := g.release.progress, g.release.found
	switch {
	case p != releaseNotBegun && g.stage < over: // it would still be renewed
		return false
	case (p == releaseDone || found == foundOurs) && g.stage != gone:
		return false
	case p == releaseSettling || p == releaseResending:
		return g.extraForRead().releaseErr != nil && found != foundAfterLoss
	default:
		return p == releaseDone || found == foundNothing || found == foundAfterLoss
	}
}

// logReleaseBug reports an illegal change of the release state, which fails the random tests. It does not
// panic, because that would cost the process all its other locks. l.mu is held.
func (g *grant) logReleaseBug(was releaseState) {
	now, stage := g.release, g.stage
	g.l.notify.Add(func() {
		g.config.guard(g.name(), func() {
			g.config.log().Error("holdfast: illegal release state; please report this bug",
				"key", g.name(), "from", was, "to", now, "stage", stage)
		})
	})
}
