package dashboard

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
)

// The bounds of a page. It says what they leave out.
const (
	maxLocks     = 200
	maxHolders   = 10 // of one lock
	maxWaiters   = 10 // of one lock
	maxHolds     = 5  // of one waiter
	maxJobs      = 100
	maxDeadlocks = 5
	maxSteps     = 12 // of one deadlock
	maxWaits     = 30 // in the drawing, beside those of deadlocks
)

// state is all that the page shows. It is not changed once it is in the cache.
type state struct {
	started, expires time.Time

	Prefix      string `json:"prefix"`
	Unavailable string `json:"unavailable,omitempty"` // why the store cannot be read; nothing below is set then

	Took     millis `json:"took"` // the reading; the next one will take about as long
	CanBreak bool   `json:"canBreak"`
	CanList  bool   `json:"canList"`
	Complete bool   `json:"complete"` // a lock that is not in Locks is free
	Gaps     []gap  `json:"gaps,omitempty"`

	Deadlocks []deadlock `json:"deadlocks,omitempty"`
	Locks     []lock     `json:"locks,omitempty"` // the oldest first
	Omitted   int        `json:"omitted"`         // locks

	Waits        []wait `json:"waits,omitempty"`
	OmittedWaits int    `json:"omittedWaits"`

	Leaders    []leader           `json:"leaders,omitempty"`
	Jobs       []job              `json:"jobs,omitempty"`
	JobsAgo    millis             `json:"jobsAgo"` // the age of Jobs
	Findings   []holdfast.Finding `json:"findings,omitempty"`
	CheckedAgo millis             `json:"checkedAgo"` // the age of Findings
}

type leader struct {
	Key          name   `json:"key"`
	Holder       string `json:"holder,omitempty"` // empty if nobody leads
	Announcement string `json:"announcement,omitempty"`
	Term         int64  `json:"term,omitempty,string"` // may be too large for a JavaScript number
}

type job struct {
	Key       name   `json:"key"`
	LastTick  string `json:"lastTick,omitempty"`
	Age       millis `json:"age"` // negative if LastTick is in the future
	RunningOn string `json:"runningOn,omitempty"`
}

func unavailableState(prefix string, err error) *state {
	now := time.Now()
	return &state{started: now, expires: now.Add(minRest), Prefix: printable(prefix), Unavailable: err.Error()}
}

func newState(found *reading, h *history, cfg config) *state {
	s := &state{
		started:   found.started,
		CanBreak:  cfg.canBreak,
		CanList:   !unsupported(found.listErr),
		Complete:  found.complete(),
		Gaps:      gapsOf(found),
		Deadlocks: deadlocksOf(found, h.now),
		Locks:     locksOf(found, h, cfg),
		Omitted:   found.omitted,
		Leaders:   leadersOf(found),
		Jobs:      jobsOf(found),
	}
	s.Gaps = append(s.Gaps, ageGaps(s.Locks)...)
	s.Waits, s.OmittedWaits = waitsOf(found, s.Locks)
	if found.jobs.err == nil {
		s.JobsAgo = toMillis(time.Since(found.jobs.at))
	}
	if found.diagnosis.err == nil {
		s.Findings, s.CheckedAgo = found.diagnosis.value.Findings, toMillis(time.Since(found.diagnosis.at))
	}
	return s
}

func leadersOf(found *reading) (leaders []leader) {
	for _, key := range slices.Sorted(maps.Keys(found.leaders)) {
		l := found.leaders[key]
		if l.err != nil && !errors.Is(l.err, holdfast.ErrNotHeld) {
			continue // it is among the gaps
		}
		leaders = append(leaders, leader{
			Key:          nameOf(key),
			Holder:       printable(l.value.Holder),
			Announcement: printable(l.value.Announcement),
			Term:         int64(l.value.Term),
		})
	}
	return leaders
}

func jobsOf(found *reading) (jobs []job) {
	for _, j := range first(found.jobs.value, maxJobs) {
		view := job{Key: nameOf(j.Key), Age: millis(j.Age.Milliseconds()), RunningOn: printable(j.Holder)}
		if !j.LastTick.IsZero() {
			view.LastTick = j.LastTick.UTC().Format(time.RFC3339)
		}
		jobs = append(jobs, view)
	}
	return jobs
}
