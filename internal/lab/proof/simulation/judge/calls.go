package judge

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// Forever is the Wait of a call without a time limit.
const Forever time.Duration = -1

// Call is the time in which a process asks for a key. Its To is zero until it returns.
type Call struct {
	world.Span
	Host  *world.Host
	Key   string
	Share Share
	Wait  time.Duration
	Limit time.Duration // It is how long the call may take, or zero if there is no limit.

	// Plain is set for an Acquire that nothing but the store and its own wait has ended.
	Plain bool

	// Partial is set if the call is for several keys. It can have this one while it waits for another, or not have come to it.
	Partial bool

	// Attaches is set if the call is an Attach.
	Attaches bool

	Err  error
	Hold *Hold // It is nil unless the call has got the lock.
}

func (c *Call) String() string {
	return fmt.Sprintf("%s has asked for %s for %v: %v", c.Host.Name, c.Key, c.To.Sub(c.From), c.Err)
}

// IsWaiting reports whether the call has neither returned nor got its lock.
func (c *Call) IsWaiting() bool { return c.To.IsZero() && c.Hold == nil }

// Uses reports whether the call, or the lock that it has got, can keep the key from others at some moment of a span.
func (c *Call) Uses(s world.Span) bool {
	if c.From.After(s.To) {
		return false
	}
	return c.To.IsZero() || !c.To.Before(s.From) || (c.Hold != nil && c.Hold.KeepsKeyAfter(s.From))
}

// Asked begins a call.
func (j *Judge) Asked(c *Call) {
	c.From = time.Now()
	j.calls[c.Key] = append(j.calls[c.Key], c)
	j.callsBy[c.Host] = append(j.callsBy[c.Host], c)
}

// Returned ends a call.
func (j *Judge) Returned(c *Call, err error) {
	c.To, c.Err = time.Now(), err
	if err == nil {
		return
	}
	j.w.Logf("%s: %v", c.Host.Name, err)
	failsWhenCalm := errors.Is(err, holdfast.ErrUnavailable) && j.CalmFor() > Recovery && c.Host.DownAt.IsZero()
	if errors.Is(err, holdfast.ErrInvalid) || (failsWhenCalm && !c.isHasty()) {
		j.Report(CallFails, c.Key, fmt.Sprint(c.Host.Name, ": ", err))
	}
}

// isHasty reports whether the call's wait may be too short for a distant server, or for a new connection.
func (c *Call) isHasty() bool { return c.Wait > 0 && c.Wait < time.Second }

// ReportCall adds a finding about a call that has returned.
func (j *Judge) ReportCall(kind Kind, c *Call) {
	j.w.Logf("FINDING %s: at %.4f, %v", kind, c.To.Sub(j.w.Began).Seconds(), c)
	j.findings = append(j.findings, Finding{Kind: kind, At: c.To, Key: c.Key, Detail: c.String()})
}

// Calls returns those for a key, in the order in which they began.
func (j *Judge) Calls(key string) []*Call { return j.calls[key] }

// CallsBy returns those of a host, in the order in which they began.
func (j *Judge) CallsBy(host *world.Host) []*Call { return j.callsBy[host] }

// IsIdle reports whether a host has had neither a call nor a lock in a span.
func (j *Judge) IsIdle(host *world.Host, during world.Span) bool {
	for _, c := range slices.Backward(j.callsBy[host]) {
		if c.Uses(during) {
			return false
		}
	}
	return true
}

// IsUsed reports whether a key has been held in a span that ends now, also by a call that still waits for another key.
func (j *Judge) IsUsed(key string, lately world.Span) bool {
	isHeld := slices.ContainsFunc(j.holds[key], func(h *Hold) bool { return h.KeepsKeyAfter(lately.From) })
	return isHeld || slices.ContainsFunc(j.calls[key], func(c *Call) bool { return c.Partial && c.Uses(lately) })
}

// Within runs a call other than an acquisition, and reports it if it takes longer than limit. A pause of the host excuses that.
func (j *Judge) Within(host *world.Host, name string, limit time.Duration, call func() error) error {
	began := time.Now()
	err := call()
	took := world.Span{From: began, To: time.Now()}
	if took.To.Sub(began) > limit+Precision && !took.Meets(host.Pauses...) {
		j.Report(Late, "", fmt.Sprint(name, " of ", host.Name, " has taken ", took.To.Sub(began), " of ", limit))
	}
	return err
}
