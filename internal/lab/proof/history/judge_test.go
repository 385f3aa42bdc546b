package history

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

const limit = 10 * time.Second

// script writes histories by hand: times in ms.
type script struct {
	events []Event
	calls  int64
}

func (s *script) call(from, to int, stage string, e Event) *script {
	s.calls++
	e.Call = s.calls
	begin, end := e, e
	begin.Stage, begin.At = invoke, time.Duration(from)*time.Millisecond
	begin.Wall = time.Unix(0, 0).Add(begin.At)
	if e.What == acquire {
		begin.Token, begin.Owner = 0, ""
	}
	s.events = append(s.events, begin)
	if stage != "" {
		end.Stage, end.At = stage, time.Duration(to)*time.Millisecond
		end.Wall = time.Unix(0, 0).Add(end.At)
		s.events = append(s.events, end)
	}
	return s
}

func (s *script) sorted() []Event {
	slices.SortStableFunc(s.events, func(a, b Event) int { return cmp.Compare(a.At, b.At) })
	return s.events
}

func (s *script) acquire(from, to int, who string, token int64) *script {
	return s.call(from, to, ok, Event{What: acquire, Key: "k", Process: who, Owner: who, Token: token})
}

func (s *script) check(from, to int, who, stage string) *script {
	return s.call(from, to, stage, Event{What: check, Key: "k", Process: who, Owner: who})
}

func (s *script) release(from, to int, who, stage string) *script {
	return s.call(from, to, stage, Event{What: release, Key: "k", Process: who, Owner: who})
}

func (s *script) write(from, to int, who, stage string, token int64, value string) *script {
	return s.call(from, to, stage, Event{What: write, Key: "r", Process: who, Token: token, Value: value})
}

func (s *script) enter(from, to int, who, stage string, token int64) *script {
	return s.call(from, to, stage, Event{What: enter, Key: "r", Process: who, Token: token})
}

func (s *script) update(from, to int, who, stage string, token int64, saw, wrote string) *script {
	return s.call(from, to, stage, Event{What: update, Key: "r", Process: who, Token: token, Saw: saw, Value: wrote})
}

func (s *script) read(from, to int, value string) *script {
	return s.call(from, to, ok, Event{What: read, Key: "r", Process: "reader", Value: value})
}

var histories = map[string]struct {
	s    *script
	rule Rule   // that is broken; "": none
	text string // of the finding
}{
	"one after the other": {s: new(script).acquire(0, 5, "a", 1).release(10, 12, "a", ok).
		acquire(1, 14, "b", 2).check(20, 21, "b", ok)},
	"handed over while the release is under way": {s: new(script).acquire(0, 5, "a", 1).release(10, 20, "a", ok).
		acquire(1, 14, "b", 2).check(15, 16, "b", ok)},
	"two at once": {s: new(script).acquire(0, 5, "a", 1).check(30, 31, "a", ok).
		acquire(10, 15, "b", 2).check(20, 21, "b", ok),
		rule: Exclusion, text: "a and b held it at the same time, for 5ms at least"},
	"granted while another has it for sure": {s: new(script).acquire(0, 5, "a", 1).release(30, 31, "a", ok).
		acquire(10, 15, "b", 2),
		rule: Exclusion, text: "a and b held it at the same time"},
	"a paused holder hears of its loss at its first question": {s: new(script).acquire(0, 5, "a", 1).check(6, 7, "a", ok).
		acquire(10, 15, "b", 2).check(20, 21, "b", ok).check(30, 31, "a", fail).release(32, 33, "a", fail)},
	"a paused holder hears of it by Release": {s: new(script).acquire(0, 5, "a", 1).
		acquire(10, 15, "b", 2).check(20, 21, "b", ok).release(30, 31, "a", fail)},
	"a killed holder": {s: new(script).acquire(0, 5, "a", 1).check(6, 0, "a", "").
		acquire(10, 15, "b", 2).check(20, 21, "b", ok)},
	"a release without an answer, then one with": {s: new(script).acquire(0, 5, "a", 1).release(10, 11, "a", info).
		acquire(12, 15, "b", 2).release(20, 21, "b", ok).release(30, 31, "a", ok)},
	"held again after a loss": {s: new(script).acquire(0, 5, "a", 1).check(10, 11, "a", fail).check(12, 13, "a", ok),
		rule: Exclusion, text: "held again"},
	"an equal token": {s: new(script).acquire(0, 5, "a", 3).release(6, 7, "a", ok).acquire(8, 9, "b", 3),
		rule: Order, text: "a was granted token 3, and then b token 3"},
	"a lower token": {s: new(script).acquire(0, 5, "a", 3).acquire(8, 9, "b", 2),
		rule: Order, text: "a was granted token 3, and then b token 2"},
	"a lower token for one who has long waited": {s: new(script).acquire(0, 5, "a", 3).release(10, 11, "a", ok).
		acquire(1, 14, "b", 2).release(15, 16, "b", ok),
		rule: Order, text: "a was granted token 3, and then b token 2"},
	"a stale write is refused": {s: new(script).enter(0, 1, "a", ok, 1).enter(2, 3, "b", ok, 2).
		write(4, 5, "a", fail, 1, "x").write(6, 7, "b", ok, 2, "y").read(8, 9, "y")},
	"a stale write is taken": {s: new(script).enter(0, 1, "a", ok, 1).enter(2, 3, "b", ok, 2).
		write(4, 5, "a", ok, 1, "x").write(6, 7, "b", ok, 2, "y"),
		rule: Fencing, text: "it took token 1 of a after it had seen token 2 of b"},
	"refused without reason": {s: new(script).enter(0, 1, "a", ok, 1).write(2, 3, "b", fail, 2, "x"),
		rule: Fencing, text: "refused token 2 of b"},
	"a write of unknown fate is found": {s: new(script).write(0, 1, "a", info, 1, "x").write(2, 0, "a", "", 1, "y").
		read(3, 4, "").read(5, 6, "y").read(7, 8, "x").write(9, 10, "b", ok, 2, "z").read(11, 12, "z")},
	"and comes too late": {s: new(script).write(0, 1, "a", info, 1, "x").write(9, 10, "b", ok, 2, "z").read(11, 12, "x"),
		rule: Fencing, text: "no order of the changes explains what reader found"},
	"an update of unknown effect": {s: new(script).update(0, 1, "a", ok, 1, "5", "4").update(2, 0, "a", "", 1, "", "").read(5, 6, "3")},
	"a lost update": {s: new(script).read(0, 1, "5").update(2, 9, "a", ok, 1, "5", "4").update(3, 8, "b", ok, 1, "5", "4"),
		rule: Fencing, text: "no order"},
}

func TestJudge(t *testing.T) {
	for name, test := range histories {
		t.Run(name, func(t *testing.T) {
			v := Judge(test.s.sorted(), limit)
			if test.rule == "" {
				require.NoError(t, v.Err())
				return
			}
			require.Len(t, v.Findings, 1, "%v", v.Err())
			require.Equal(t, test.rule, v.Findings[0].Rule)
			require.Contains(t, v.Findings[0].Text, test.text)
			require.NotEmpty(t, v.Findings[0].Events)
			require.ErrorContains(t, v.Err(), test.text)
		})
	}
}

// What is no history, and what proves nothing, is no success.
func TestJudgeOfNothing(t *testing.T) {
	require.Error(t, Judge(nil, limit).Err())
	require.Error(t, Judge(new(script).acquire(0, 1, "a", 1).acquire(0, 1, "a", 1).events, limit).Err())
	require.Error(t, Judge(new(script).acquire(0, 1, "a", 1).events[1:], limit).Err())
	require.Error(t, Judge(new(script).check(0, 1, "a", ok).events, limit).Err())
	require.ErrorContains(t, Judge(new(script).acquire(0, 1, "a", 1).events, 0).Err(), "not judged in time")
}

// correct makes the history of n processes that used a lock which works and a resource that
// it fences, seen through delays: a holder may be paused, lose the lock, and go on.
func correct(r *rand.Rand, holds int) *script {
	s, now, value := &script{}, 100, ""
	late := func() int { return r.IntN(40) }
	for i := range holds {
		who, token := fmt.Sprintf("p%d", i), int64(i+1)
		now++
		granted := now
		s.acquire(granted-late(), granted+min(late(), 3), who, token)
		now += 4
		s.enter(now, now+1, who, ok, token)
		for range r.IntN(3) {
			now += 2
			s.check(now, now+1, who, ok)
			now += 2
			old := value
			value = fmt.Sprintf("%d of %s", now, who)
			if r.IntN(2) == 0 {
				s.write(now-r.IntN(2), now+1, who, ok, token, value)
			} else {
				s.update(now-r.IntN(2), now+1, who, ok, token, old, value)
			}
			now += 2
			s.read(now, now+1, value)
		}
		now += 2
		switch r.IntN(4) {
		case 0: // it is paused, and the lease ends
			now += 10
			late := now + 100 + late()
			s.check(late, late+1, who, fail)
			if i < holds-1 && late > now+120 {
				s.write(late+100, late+101, who, []string{fail, info}[r.IntN(2)], token, "stale")
			}
		case 1: // it is killed
			s.check(now, 0, who, "")
		default:
			s.release(now-1, now+late(), who, ok)
		}
	}
	return s
}

func TestCorrectHistoriesPass(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		s := correct(r, rapid.IntRange(1, 30).Draw(t, "holds"))
		require.NoError(t, Judge(s.sorted(), limit).Err())
	})
}

// Of any grants whatsoever the judge names two that break a rule, or there are none.
func TestFindingsNameTwo(t *testing.T) {
	rules := map[Rule]int{}
	check := func(t *rapid.T) {
		s := &script{}
		for i := range rapid.IntRange(2, 7).Draw(t, "holds") {
			who, at := fmt.Sprintf("p%d", i), rapid.IntRange(0, 60)
			from := at.Draw(t, "from")
			to := from + at.Draw(t, "takes")/3
			s.acquire(from, to, who, int64(rapid.IntRange(1, 9).Draw(t, "token")))
			if rapid.Bool().Draw(t, "asks") {
				sure := to + at.Draw(t, "sure")/6
				s.check(sure, sure+1, who, ok)
			}
		}
		v := Judge(s.sorted(), limit)
		for _, f := range v.Findings {
			rules[f.Rule]++
			if strings.Contains(f.Text, "no order") || len(f.Events) < 4 {
				t.Fatalf("it does not name two: %v", f)
			}
		}
		rules[""]++
	}
	for range 10 { // with -short one time has few tries, which may all be in order
		rapid.Check(t, check)
	}
	require.Greater(t, rules[""], rules[Exclusion])
	require.NotZero(t, rules[Exclusion])
	require.NotZero(t, rules[Order])
}

// fakeLock is a lock whose answers the test sets.
type fakeLock struct {
	owner    string
	token    fencing.Token
	err, end error
}

func (k *fakeLock) Err() error           { return k.err }
func (k *fakeLock) Release() error       { return k.end }
func (k *fakeLock) Token() fencing.Token { return k.token }
func (k *fakeLock) Owner() string        { return k.owner }

// Two processes that both believe to have a lock are found in what their logs say.
func TestLog(t *testing.T) {
	var one, two bytes.Buffer
	a, b := NewLog(&one, "a"), NewLog(&two, "b")
	locks := []*fakeLock{{owner: "a/1", token: 1}, {owner: "b/1", token: 2, end: holdfast.ErrLost}}
	for i, l := range []*Log{a, b} {
		k, err := Acquire(l, "k", func() (*fakeLock, error) { return locks[i], nil })
		require.NoError(t, err)
		require.NoError(t, l.Check(k))
		require.NoError(t, l.Enter("r", k.Token(), func() error { return nil }))
	}
	_, err := Acquire(a, "k", func() (*fakeLock, error) { return nil, holdfast.ErrNotAcquired })
	require.ErrorIs(t, err, holdfast.ErrNotAcquired)
	require.ErrorIs(t, a.Write("r", 1, "x", func() error { return &fencing.StaleError{} }), fencing.ErrStale)
	require.Error(t, a.Update("r", 1, func() (string, string, error) { return "", "", errors.New("broken") }))
	_, err = b.Read("r", func() (string, error) { return "", nil })
	require.NoError(t, err)
	require.NoError(t, a.Release(locks[0]))
	require.ErrorIs(t, b.Release(locks[1]), holdfast.ErrLost)
	require.NoError(t, errors.Join(a.Err(), b.Err()))

	two.WriteString(`{"at":1,"wh`) // it was killed
	events, err := Load(&one, &two)
	require.NoError(t, err)
	v := Judge(events, limit)
	require.Equal(t, 2, v.Holds)
	require.Equal(t, 1, v.Refusals)
	require.Len(t, v.Findings, 1)
	require.Contains(t, v.Findings[0].Text, "a and b held it at the same time")
	t.Log(v.Err())
	require.NoError(t, Judge(events, limit, Order, Fencing).Err())
}

func TestLoadRefusesWhatIsNoHistory(t *testing.T) {
	_, err := Load(strings.NewReader("{}\nnonsense\n"))
	require.ErrorContains(t, err, "line 2")
}

// A long history of one key is judged piece by piece.
func BenchmarkJudge(b *testing.B) {
	events := correct(rand.New(rand.NewPCG(1, 2)), 5000).sorted()
	for b.Loop() {
		require.NoError(b, Judge(events, time.Minute).Err())
	}
}
