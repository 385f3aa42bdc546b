//go:build unix

package drill

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/lab/proof/history"
)

// story writes the history of a trial by hand: times in ms.
type story struct {
	events []history.Event
	calls  int64
}

func (s *story) call(role, what, stage string, from, to int, e history.Event) {
	s.calls++
	e.Process, e.What, e.Key, e.Call = role, what, "k", s.calls
	begin := e
	begin.Stage, begin.At = "invoke", time.Duration(from)*time.Millisecond
	e.Stage, e.At = stage, time.Duration(to)*time.Millisecond
	s.events = append(s.events, begin, e)
}

func (s *story) take(role string, at int, token int64) {
	s.call(role, "acquire", "ok", at-1, at, history.Event{Owner: role, Token: token})
}

func (s *story) believe(role string, at int) {
	s.call(role, "check", "ok", at, at+1, history.Event{Owner: role})
}

func (s *story) write(role, stage string, at int, token int64, saw, value string) {
	s.call(role, "update", stage, at, at+1, history.Event{Token: token, Saw: saw, Value: value})
}

// judge judges a batch of one trial with such a history, in which the fault came at 100 ms and a
// holder was lost at 200.
func (s *story) judge(f string, k Kind, fenced bool, change func(b *batch)) outcome {
	slices.SortStableFunc(s.events, func(a, b history.Event) int { return cmp.Compare(a.At, b.At) })
	b := &batch{fault: faultOf(f), from: 100 * time.Millisecond}
	b.program = program{Kind: k, TTL: time.Second, Trials: []trial{{Key: "b1:0", Fenced: fenced}}}
	b.holder = &party{report: workerReport{Holds: []hold{{Got: 1, Heard: 200 * time.Millisecond}}}}
	b.rival = &party{report: workerReport{Holds: []hold{{Got: 300 * time.Millisecond}}}}
	if change != nil {
		change(b)
	}
	return b.judge(0, s.events)
}

// handOver is a history in which all is well, up to what is added to it.
func handOver(tokens ...int64) *story {
	s := &story{}
	s.take("holder", 10, tokens[0])
	s.write("holder", "ok", 20, tokens[0], "new", "a")
	s.believe("holder", 190)
	s.take("rival", 300, tokens[1])
	s.write("rival", "ok", 310, tokens[1], "a", "b")
	s.believe("rival", 400)
	return s
}

func TestJudge(t *testing.T) {
	o := handOver(0, 0).judge("cut-holder", single, false, nil)
	require.Equal(t, []time.Duration{100 * time.Millisecond, 100 * time.Millisecond, 200 * time.Millisecond}, []time.Duration{o.Heard, o.Ahead, o.Again})
	require.True(t, o.Lost)
	require.False(t, o.Believed || o.Wrote || o.Early || o.Stalled)
	require.Empty(t, o.Broken)
	require.Equal(t, "single/cut-holder/0/0", o.Trial)

	s := handOver(0, 0)
	s.write("holder", "ok", 320, 0, "b", "c") // a stale write, which nobody has refused
	o = s.judge("cut-holder", single, false, nil)
	require.True(t, o.Wrote)
	require.Empty(t, o.Broken, "no lock prevents it")

	s = handOver(1, 2)
	s.write("holder", "fail", 320, 1, "", "")
	o = s.judge("cut-holder", single, true, func(b *batch) { b.holder.report.Holds[0].Refused = 1 })
	require.False(t, o.Wrote)
	require.Equal(t, 1, o.Refused)
	require.Empty(t, o.Broken)

	s = handOver(1, 2)
	s.write("holder", "ok", 320, 1, "b", "c")
	o = s.judge("cut-holder", single, true, nil)
	require.True(t, o.Wrote)
	require.Len(t, o.Broken, 2, "the stale write, and that the resource has let an old token through")

	s = handOver(1, 1) // a lost counter: the resource has no reason to refuse
	s.write("holder", "ok", 320, 1, "b", "c")
	o = s.judge("control-tokens", single, true, nil)
	require.True(t, o.Wrote)
	require.Empty(t, o.Broken, "that is what the control is for")
}

// Two beliefs at once are a broken promise unless the servers have forgotten the lock.
func TestJudgeBeliefs(t *testing.T) {
	for _, test := range []struct {
		fault  string
		kind   Kind
		broken int
	}{{"cut-holder", single, 1}, {"restart", single, 0}, {"restart", majority, 1}, {"control-unchecked", single, 0},
		{"failover-behind", sentinel, 1}, {"split", sentinel, 0}, {"isolated", sentinel, 1}, {"isolated", cluster, 1},
		{"split-acknowledged", sentinel, 1}, {"control-planned", sentinel, 0}} {
		s := handOver(0, 0)
		s.believe("holder", 350)
		o := s.judge(test.fault, test.kind, false, nil)
		require.True(t, o.Believed, test)
		require.Len(t, o.Broken, test.broken, test)
	}
}

// Within the grace a holder must keep its lock, unless its process stood still for most of it. An overlap is
// counted even then.
func TestJudgeGrace(t *testing.T) {
	overlap := func(heard time.Duration, gaps ...gap) outcome {
		s := handOver(0, 0)
		s.believe("holder", 350)
		o := s.judge("planned", sentinel, false, func(b *batch) {
			b.holder.report.Holds[0].Heard, b.rival.report.Holds[0].Got = heard, 8*time.Second
			b.holder.report.Gaps = gaps
		})
		require.True(t, o.Believed)
		return o
	}
	require.Len(t, overlap(0).Broken, 1)
	require.Len(t, overlap(7*time.Second).Broken, 2, "and it has lost the lock")
	require.Len(t, overlap(0, gap{time.Second, 5 * time.Second}).Broken, 1, "that was before the grace")
	require.Len(t, overlap(0, gap{6 * time.Second, 7 * time.Second}).Broken, 1, "that left it time")
	require.Empty(t, overlap(9*time.Second, gap{5 * time.Second, 9 * time.Second}).Broken)
}

// A holder that hears too late is excused only by a process that did not run.
func TestJudgeHearing(t *testing.T) {
	late := func(gaps ...gap) outcome {
		return handOver(0, 0).judge("cut-holder", single, false, func(b *batch) {
			b.holder.report.Holds[0].Heard = 310 * time.Millisecond
			b.holder.report.Gaps = gaps
		})
	}
	require.Len(t, late().Broken, 1)
	require.Len(t, late(gap{0, 150 * time.Millisecond}).Broken, 1, "that was long before")
	o := late(gap{150 * time.Millisecond, 309 * time.Millisecond})
	require.True(t, o.Stalled)
	require.Empty(t, o.Broken)
	early := handOver(0, 0).judge("cut-holder", single, false, func(b *batch) { b.holder.report.Holds[0].Heard = 50 * time.Millisecond })
	require.True(t, early.Early)
	require.False(t, early.Lost)
}

func TestSpan(t *testing.T) {
	require.Equal(t, "–", spanOf(nil).String())
	require.Equal(t, "1.00 / 1.00", spanOf([]time.Duration{time.Second}).String())
	require.Equal(t, span{4, 2, 9}, spanOf([]time.Duration{9 * time.Second, time.Second, 2 * time.Second, 3 * time.Second}))
}

func TestPercent(t *testing.T) {
	for want, n := range map[string][2]int{"0": {0, 0}, "<1 %": {1, 1000}, "50 %": {1, 2}, ">99 %": {999, 1000}, "100 %": {3, 3}} {
		require.Equal(t, want, percent(n[0], n[1]))
	}
}

func TestRows(t *testing.T) {
	second := time.Second
	outcomes := []outcome{
		{Fault: "pause-3", Kind: majority, Fenced: true, Refused: 2, Lost: true, Heard: second, Ahead: -second, Again: 2 * second, Stalled: true},
		{Fault: "pause-3", Kind: majority, Wrote: true, Believed: true, Lost: true, Heard: 3 * second, Ahead: second / 4, Again: 4 * second},
		{Fault: "pause-3", Kind: sentinel, Replicas: true, Fenced: true, Wrote: true},
		{Fault: "cut-holder", Kind: single},
	}
	rows := rowsOf(outcomes)
	var names []string
	for _, r := range rows {
		names = append(names, r.Fault+", "+r.Setup)
	}
	require.Equal(t, []string{"cut-holder, one Redis", "pause-3, Sentinel, WithReplicas", "pause-3, redlock of five"}, names)
	require.Equal(t, []string{"the holder is stopped for 3 TTL", "redlock of five", "2", "2", "1", "1", "0", "2", "1.00 / 3.00", "0.25", "2.00 / 4.00"}, rows[2].cells())
	require.Equal(t, 1, rows[1].Accepted)

	var out strings.Builder
	d := newDrill(options{scale: quickScale}, &out)
	d.outcomes, d.problems = outcomes, []string{"a problem"}
	require.ErrorContains(t, d.report(), "one thing")
	require.Contains(t, out.String(), "- a problem")
	markdown := string(d.markdownOf(rows, "summary"))
	require.Contains(t, markdown, "| the holder is stopped for 3 TTL | redlock of five | 2 | 2 | 1 |")
	require.Contains(t, markdown, "| the holder is stopped for 3 TTL | – | – | 0, 0 | – | 50 %, 100 % |")

	d.outcomes, d.problems = []outcome{{Fault: "control-fast", Kind: single}}, nil
	require.ErrorIs(t, d.report(), ErrBlind)
}
