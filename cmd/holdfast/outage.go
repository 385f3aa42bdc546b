package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/connect"
)

// maxDownAfter is the longest down-after-milliseconds with which locks of the default TTL survive a crash.
// A test makes sure that [holdfast.Diagnose] advises the same.
const maxDownAfter = 12 * time.Second

// diagnose is [holdfast.Diagnose] with the setting of the Sentinels, which the library cannot read. It asks them at the
// same time, so that one that hangs is waited for only once.
func (i *invocation) diagnose(ctx context.Context, s *server, opts []holdfast.Option) (*holdfast.Diagnosis, error) {
	if s.Kind != connect.SentinelSet {
		return holdfast.Diagnose(ctx, s.client, opts...)
	}
	limited, cancel := context.WithTimeout(ctx, i.timeout)
	defer cancel()
	var (
		wg        sync.WaitGroup
		downAfter time.Duration
		readErr   error
	)
	wg.Go(func() { downAfter, readErr = s.DownAfter(limited) }) // ends with limited
	d, err := holdfast.Diagnose(ctx, s.client, opts...)
	wg.Wait()
	if err != nil {
		return nil, err
	}
	judgeDownAfter(d, downAfter, readErr)
	return d, nil
}

// judgeDownAfter completes the check "outage" in d with the results of [connect.Target.DownAfter].
func judgeDownAfter(d *holdfast.Diagnosis, downAfter time.Duration, err error) {
	n := slices.IndexFunc(d.Findings, func(f holdfast.Finding) bool { return f.Check == "outage" })
	if n < 0 {
		return
	}
	f := &d.Findings[n]
	advice := fmt.Sprintf("Set down-after-milliseconds to at most %d on each Sentinel, or raise the TTL. "+
		"A lower value also makes a short stall cause a failover: see docs/failover.md#check-your-deployment.", maxDownAfter.Milliseconds())
	switch {
	case downAfter > maxDownAfter:
		f.Level, f.Unknown = holdfast.DiagnosisWarning, false
		f.Text = fmt.Sprintf("down-after-milliseconds is %d, so locks with the default TTL can be lost before a crashed primary is replaced. %s",
			downAfter.Milliseconds(), advice)
	case err != nil:
		f.Level, f.Unknown = holdfast.DiagnosisWarning, true
		f.Text = fmt.Sprintf("Not known: %v. With Sentinel's defaults, a crash loses all locks that have the default TTL. %s", err, advice)
	default:
		f.Level, f.Unknown = holdfast.DiagnosisOK, false
		f.Text = fmt.Sprintf("down-after-milliseconds is %d on the Sentinels in the URL, which is short enough for locks with the default TTL. "+
			"Each Sentinel has its own setting, so the URL should list them all.", downAfter.Milliseconds())
	}
}
