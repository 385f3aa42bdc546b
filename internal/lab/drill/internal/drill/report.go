//go:build unix

package drill

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// row is a line of the table: one fault on one set-up, without and with fencing.
type row struct {
	Fault    string `json:"fault"`
	Happens  string `json:"happens"` // for people
	Setup    string `json:"setup"`
	Control  bool   `json:"control,omitempty"` // something is left out: there must be violations
	Trials   int    `json:"trials"`
	Fenced   int    `json:"fenced"`   // of which the resource checks tokens
	Believed int    `json:"believed"` // trials in which two believed to hold the lock at the same moment
	Wrote    int    `json:"wrote"`    // trials without fencing in which one wrote after a newer holder had come
	Accepted int    `json:"accepted"` // the same with fencing
	Refused  int    `json:"refused"`  // stale writes

	Heard span     `json:"heard"`           // from the fault until the holder heard of its loss
	Ahead *seconds `json:"ahead,omitempty"` // from then until another had the lock, at least; of holders that were running
	Again span     `json:"again"`           // from the fault until another had the lock
}

// seconds is a time as the table has it.
type seconds float64

func (s seconds) String() string { return fmt.Sprintf("%.2f", float64(s)) }

// span is what many trials took: half of them at most P50.
type span struct {
	Trials int     `json:"trials"` // in which it happened
	P50    seconds `json:"p50"`
	Max    seconds `json:"max"`
}

// spanOf sorts all.
func spanOf(all []time.Duration) span {
	if len(all) == 0 {
		return span{}
	}
	slices.Sort(all)
	return span{len(all), seconds(all[(len(all)-1)/2].Seconds()), seconds(all[len(all)-1].Seconds())}
}

func (s span) String() string {
	if s.Trials == 0 {
		return "–"
	}
	return s.P50.String() + " / " + s.Max.String()
}

// setupOf names what a lock was on.
func setupOf(o outcome) string {
	switch {
	case o.Replicas:
		return "Sentinel, WithReplicas"
	case o.Kind == sentinel:
		return "Sentinel"
	case o.Kind == cluster:
		return "Cluster"
	case o.Kind == majority:
		return "redlock of five"
	case o.Kind.foundation() != nil:
		return o.Kind.foundation().Title
	}
	return "one Redis"
}

// setups returns all that setupOf may return.
func setups() (titles []string) {
	for _, f := range foundations {
		titles = append(titles, f.Title)
	}
	if titles == nil {
		titles = []string{"one Redis", "Sentinel", "Sentinel, WithReplicas", "Cluster", "redlock of five"}
	}
	return titles
}

// rowsOf sums up the outcomes, in the order of the faults.
func rowsOf(outcomes []outcome) (rows []row) {
	for i := range faults {
		for _, setup := range setups() {
			var some []outcome
			for _, o := range outcomes {
				if o.Fault == faults[i].name && setupOf(o) == setup {
					some = append(some, o)
				}
			}
			if len(some) > 0 {
				rows = append(rows, rowOf(&faults[i], setup, some))
			}
		}
	}
	return rows
}

func rowOf(f *fault, setup string, outcomes []outcome) row {
	r := row{
		Fault: f.name, Happens: f.text, Setup: setup, Control: f.control != complete, Trials: len(outcomes),
	}
	var heard, again []time.Duration
	for _, o := range outcomes {
		r.Refused += o.Refused
		r.Fenced += count(o.Fenced)
		r.Believed += count(o.Believed)
		r.Wrote += count(o.Wrote && !o.Fenced)
		r.Accepted += count(o.Wrote && o.Fenced)
		if !o.Lost {
			continue
		}
		heard = append(heard, o.Heard)
		if o.Again == 0 {
			continue
		}
		again = append(again, o.Again)
		if ahead := seconds(o.Ahead.Seconds()); !o.Stalled && (r.Ahead == nil || ahead < *r.Ahead) {
			r.Ahead = &ahead
		}
	}
	r.Heard, r.Again = spanOf(heard), spanOf(again)
	return r
}

func count(is bool) int {
	if is {
		return 1
	}
	return 0
}

// ErrBlind says that no promise was broken, but that a control has not shown the violation that there must be. On
// a machine that is too busy its holder may have lost the lock before the fault came.
var ErrBlind = errors.New("a control has shown nothing")

// report prints the table and what was broken, and writes the files. Its error is that something was.
func (d *drill) report() error {
	slices.SortFunc(d.outcomes, func(a, b outcome) int { return cmp.Compare(a.Trial, b.Trial) })
	rows := rowsOf(d.outcomes)
	broken := d.problems
	for _, o := range d.outcomes {
		if len(o.Broken) > 0 {
			broken = append(broken, o.Trial+": "+strings.Join(o.Broken, "; "))
		}
	}
	blind := 0
	for _, r := range rows {
		if r.Control && !faultOf(r.Fault).shows(r) {
			broken = append(broken, r.Happens+": the violation that there must be was not seen")
			blind++
		}
	}
	d.printTable(rows)
	summary := d.summary(rows, broken)
	fmt.Fprintln(d.out, summary)
	for _, text := range append(d.notes(), broken...) {
		if d.options.json != "" { // which has the rest
			text, _, _ = strings.Cut(text, "\n")
		}
		fmt.Fprintln(d.out, "-", text)
	}
	err := errors.Join(
		writeFile(d.options.markdown, func() ([]byte, error) { return d.markdownOf(rows, summary), nil }),
		writeFile(d.options.json, func() ([]byte, error) { return d.jsonOf(rows, broken) }),
	)
	switch {
	case err != nil || len(broken) == 0:
		return err
	case blind == len(broken):
		return ErrBlind
	}
	return errors.New(amiss(len(broken)))
}

// notes returns what is to be known of a run beside its table.
func (d *drill) notes() (texts []string) {
	early := 0
	for _, o := range d.outcomes {
		early += count(o.Early)
	}
	if early > 0 {
		texts = append(texts, fmt.Sprintf("in %d trials the holder had no lock any more when the fault came: the machine was too busy", early))
	}
	if len(d.unclocked) > 0 {
		slices.Sort(d.unclocked)
		texts = append(texts, "left out, because clocks of servers can be set only on Linux and with a C compiler (cc): "+
			strings.Join(slices.Compact(d.unclocked), ", "))
	}
	return texts
}

// amiss counts what is wrong.
func amiss(n int) string {
	if n == 1 {
		return "one thing is not as it should be"
	}
	return fmt.Sprintf("%d things are not as they should be", n)
}

// writeFile writes what text returns, unless there is no name.
func writeFile(name string, text func() ([]byte, error)) error {
	if name == "" {
		return nil
	}
	b, err := text()
	if err != nil {
		return err
	}
	return os.WriteFile(name, b, 0o644)
}

// summary is the result in a few words.
func (d *drill) summary(rows []row, broken []string) string {
	var trials, fenced, accepted int
	for _, r := range rows {
		if !r.Control {
			trials, fenced, accepted = trials+r.Trials, fenced+r.Fenced, accepted+r.Accepted
		}
	}
	kept := "All that is promised was kept, and nothing was left behind."
	if len(broken) > 0 {
		kept = "But " + amiss(len(broken)) + "."
	}
	return fmt.Sprintf("%d trials in %v. With fencing a stale write was accepted in %d of %d. %s",
		trials, time.Since(d.start).Round(time.Second), accepted, fenced, kept)
}
