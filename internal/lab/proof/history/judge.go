package history

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// Rule is one of those that a history is judged by.
type Rule string

const (
	// Exclusion: no two locks of a key are held at the same moment. One Redis that loses
	// data does not promise it.
	Exclusion Rule = "exclusion"
	// Order: fencing tokens grow from grant to grant of a key. Judged together with Exclusion, the
	// order of the grants is also known by who had the lock; else only by calls that do not overlap.
	Order Rule = "order of tokens"
	// Fencing: a resource behaves as one that is changed step by step, and takes no change
	// with a token below one that it has seen.
	Fencing Rule = "fencing"

	// form is broken by what is no history.
	form Rule = "form"
)

// Verdict is what came of judging a history.
type Verdict struct {
	Holds    int // locks that were taken
	Proved   int // of which it is proved that they were held for some time
	Changes  int // of resources that were accepted
	Refusals int // and refused
	Findings []Finding
}

// Finding is a rule that is broken, or could not be judged in time.
type Finding struct {
	Rule   Rule
	Key    string // lock or resource
	Text   string
	Events []Event // that break it, in the order in which they happened
}

// String tells the finding, and its events in a line each.
func (f Finding) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s of %q: %s", f.Rule, f.Key, f.Text)
	for _, e := range f.Events {
		fmt.Fprintf(&b, "\n  %s", e)
	}
	return b.String()
}

// Err is nil if there was something to judge and nothing was found.
func (v *Verdict) Err() error {
	if len(v.Findings) == 0 && v.Holds+v.Changes == 0 {
		return errors.New("history: there is nothing to judge")
	}
	if len(v.Findings) == 0 {
		return nil
	}
	texts := make([]string, len(v.Findings))
	for i, f := range v.Findings {
		texts[i] = f.String()
	}
	return fmt.Errorf("history: %d findings\n%s", len(texts), strings.Join(texts, "\n"))
}

// Judge judges a history by the rules, or by all if none is given. It spends about limit
// on it; what is not judged by then is a finding too.
func Judge(events []Event, limit time.Duration, rules ...Rule) *Verdict {
	if len(rules) == 0 {
		rules = []Rule{Exclusion, Order, Fencing}
	}
	j := &judge{verdict: &Verdict{}, rules: rules, end: time.Now().Add(limit)}
	calls, err := callsOf(events)
	if err != nil {
		j.find(form, "", err.Error())
		return j.verdict
	}
	holds, err := holdsOf(calls)
	if err != nil {
		j.find(form, "", err.Error())
		return j.verdict
	}
	for _, key := range slices.Sorted(maps.Keys(holds)) {
		j.grants(key, holds[key])
	}
	changes := changesOf(calls)
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		j.resource(key, changes[key])
	}
	return j.verdict
}

// judge is one Judge under way.
type judge struct {
	verdict *Verdict
	rules   []Rule
	end     time.Time
}

func (j *judge) find(rule Rule, key, text string, calls ...*call) {
	f := Finding{Rule: rule, Key: key, Text: text}
	for _, c := range calls {
		f.Events = append(f.Events, c.events()...)
	}
	slices.SortStableFunc(f.Events, func(a, b Event) int { return cmp.Compare(a.At, b.At) })
	j.verdict.Findings = append(j.verdict.Findings, f)
}

// check has porcupine look for an order of the operations that the model allows. It
// returns one of those that are left over if there is none.
func (j *judge) check(rule Rule, key string, model porcupine.Model, ops []porcupine.Operation) (left *porcupine.Operation, legal bool) {
	limit := time.Until(j.end)
	if limit <= 0 {
		j.find(rule, key, "not judged in time")
		return nil, true
	}
	result, info := porcupine.CheckOperationsVerbose(model, ops, limit)
	switch result {
	case porcupine.Ok:
		return nil, true
	case porcupine.Unknown:
		j.find(rule, key, fmt.Sprintf("not judged in time: %d operations at once", len(ops)))
		return nil, true
	}
	var most []int // the longest order that the model allows
	for _, part := range info.PartialLinearizations() {
		for _, order := range part {
			if len(order) > len(most) {
				most = order
			}
		}
	}
	for i := range ops {
		if !slices.Contains(most, i) && (left == nil || ops[i].Return < left.Return) {
			left = &ops[i]
		}
	}
	return left, false
}

// span is when something was under way, in the closed interval.
type span interface {
	span() (from, to time.Duration)
}

// cut cuts a list, which is in the order of the beginnings, where nothing is under way: each
// piece can be judged by itself. may, if not nil, must agree.
func cut[T span](list []T, may func(before []T) bool) (pieces [][]T) {
	first, last := 0, time.Duration(0)
	for i, x := range list {
		from, to := x.span()
		if i > first && from > last && (may == nil || may(list[first:i])) {
			pieces = append(pieces, list[first:i])
			first = i
		}
		last = max(last, to)
	}
	return append(pieces, list[first:])
}
