package dashboard

import (
	"context"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	// scanShare is the share of the time in which the scan may wait for the server. The server spends less than that on it.
	scanShare = 0.03

	// maxScanBurst is the most time that one reading gives to the scan, but for its last step.
	maxScanBurst = time.Duration(scanShare * float64(minRest))

	// maxStepCharge is the most that a step counts for. A longer one has waited for a stall, not for SCAN.
	maxStepCharge = 250 * time.Millisecond

	stepTimeout = 2 * time.Second

	// scanMemory is how long a scan may rest before what it has seen is outdated.
	scanMemory = 10 * time.Minute
)

// scanner advances the scan of a Survey a little with each reading.
type scanner struct {
	survey *holdfast.Survey

	credit   time.Duration // how long it may scan; negative after a long step
	creditAt time.Time
	status   scanStatus
	midway   bool // a pass is under way, or has failed and will be resumed
}

// scanStatus is how far the scan has come.
type scanStatus struct {
	done    float64   // of the pass under way
	covered bool      // a pass has ended without an error
	endedAt time.Time // of the latest such pass
	whole   bool      // it began and ended in this reading
	err     error     // of the latest step
}

// newScanner returns nil if the store has no surveys.
func newScanner(locker *holdfast.Locker) *scanner {
	survey, err := locker.Survey()
	if err != nil {
		return nil
	}
	return &scanner{survey: survey, credit: maxScanBurst, creditAt: time.Now()}
}

func (s *scanner) isOutdated() bool { return time.Since(s.creditAt) > scanMemory }

// advance scans for as long as the credit lasts, at most until the end of a pass.
func (s *scanner) advance() scanStatus {
	s.credit = min(s.credit+time.Duration(scanShare*float64(time.Since(s.creditAt))), maxScanBurst)
	s.creditAt, s.status.whole = time.Now(), false
	resumed := s.midway
	for s.credit > 0 {
		done, err := s.step()
		s.status.done, s.status.err, s.midway = done, err, done < 1 || err != nil
		if done == 1 && err == nil {
			s.status.covered, s.status.endedAt, s.status.whole = true, time.Now(), !resumed
		}
		if done == 1 {
			break
		}
	}
	return s.status
}

func (s *scanner) step() (done float64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	started := time.Now()
	done, err = s.survey.Scan(ctx)
	s.credit -= min(max(time.Since(started), time.Millisecond), maxStepCharge) // even a step that fails at once uses some up
	return done, err
}
