package dashboard

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	// diagnoseEvery is long because Diagnose opens connections and writes probe keys.
	diagnoseEvery      = 5 * time.Minute
	retryDiagnoseAfter = 30 * time.Second

	// diagnoseWait is how long a reading waits for a diagnosis. A slower one is shown by a later reading.
	diagnoseWait = 500 * time.Millisecond
)

var errStillChecking = errors.New("still checking")

// diagnosis is an outcome of Diagnose.
type diagnosis struct {
	findings []holdfast.Finding
	err      error
	at       time.Time
}

// doctor runs Diagnose rarely, and without delaying the locks. It is not safe for concurrent use.
type doctor struct {
	locker *holdfast.Locker

	latest  diagnosis
	running chan diagnosis // nil unless a call is in flight
}

// diagnosis returns the latest diagnosis, and starts another if that is due.
func (d *doctor) diagnosis() diagnosis {
	if d.running == nil && d.isDue() {
		d.start()
	}
	if d.running != nil {
		select {
		case d.latest = <-d.running:
			d.running = nil
		case <-time.After(diagnoseWait):
		}
	}
	if d.latest.at.IsZero() {
		return diagnosis{err: errStillChecking}
	}
	return d.latest
}

func (d *doctor) isDue() bool {
	if d.latest.err != nil {
		return time.Since(d.latest.at) >= retryDiagnoseAfter
	}
	return time.Since(d.latest.at) >= diagnoseEvery
}

func (d *doctor) start() {
	running := make(chan diagnosis, 1)
	d.running = running
	go func() { // ends with the timeout of Diagnose
		found, err := d.locker.Diagnose(context.Background())
		outcome := diagnosis{err: err, at: time.Now()}
		if err == nil {
			outcome.findings = found.Findings
		}
		running <- outcome
	}()
}

// forget discards the latest diagnosis.
func (d *doctor) forget() { d.latest = diagnosis{} }
