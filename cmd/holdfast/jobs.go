package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast"
)

// jobJSON is a line of jobs.
type jobJSON struct {
	Server   string    `json:"server"`
	Key      string    `json:"key"`
	LastTick time.Time `json:"last_tick,omitzero"`
	Age      *int64    `json:"age_ms,omitempty"`
	Holder   string    `json:"holder,omitempty"`
	Overdue  bool      `json:"overdue,omitempty"`
	exactJSON
}

// jobs is the command of that name.
func jobs(ctx context.Context, i *invocation) error {
	return i.eachServer(ctx, func(ctx context.Context, s *server) error {
		all, err := s.locker.Jobs(ctx, i.operands...)
		if err != nil {
			return err
		}
		err = i.printJobs(s, all)
		i.warnAll(s.partialView(ctx))
		unknown := slices.IndexFunc(all, func(job holdfast.JobInfo) bool { return job.LastTick.IsZero() && job.Holder == "" })
		switch {
		case len(all) == 0:
			i.warnAll(i.searchJob(ctx, s, "").notes())
		case unknown >= 0: // one search is enough to show a wrong prefix or database
			i.warnAll(i.searchJob(ctx, s, all[unknown].Key).notes())
		}
		if err != nil || i.maxAge == nil {
			return err
		}
		if len(all) == 0 {
			return errors.New("no job has a success on record")
		}
		var overdue []string
		for _, job := range all {
			if i.isOverdue(job) {
				overdue = append(overdue, quoteWord(job.Key))
			}
		}
		if len(overdue) > 0 {
			return fmt.Errorf("no success within %v of now: %s", *i.maxAge, strings.Join(overdue, ", "))
		}
		return nil
	})
}

// isOverdue reports whether a job fails --max-age. A record far in the future does too: it may keep the job from running.
func (i *invocation) isOverdue(job holdfast.JobInfo) bool {
	return i.maxAge != nil && (job.LastTick.IsZero() || job.Age.Abs() > *i.maxAge)
}

func (i *invocation) printJobs(s *server, all []holdfast.JobInfo) error {
	if !i.json {
		rows := [][]string{{"KEY", "LATEST SUCCESS", "AGE", "RUNNING ON"}}
		for _, job := range all {
			rows = append(rows, jobRow(job))
		}
		return table(i.stdout, rows)
	}
	for _, job := range all {
		line := jobJSON{
			Server: s.name, Key: job.Key, LastTick: job.LastTick.UTC(), Holder: job.Holder, Overdue: i.isOverdue(job),
			exactJSON: newExactJSON(job.Key, ""),
		}
		if !job.LastTick.IsZero() {
			line.Age = new(job.Age.Milliseconds())
		}
		if err := i.printJSON(line); err != nil {
			return err
		}
	}
	return nil
}

func jobRow(job holdfast.JobInfo) []string {
	tick, age, holder := "none", "-", "-"
	if !job.LastTick.IsZero() {
		tick, age = job.LastTick.UTC().Format(time.RFC3339Nano), short(job.Age)
	}
	if job.Age < 0 {
		age = short(-job.Age) + " in the future"
	}
	if job.Holder != "" {
		holder = quoteCell(job.Holder)
	}
	return []string{quoteCell(job.Key), tick, age, holder}
}

// forgetJSON is what forget prints.
type forgetJSON struct {
	Server string `json:"server"`
	Key    string `json:"key"`
	exactJSON
}

// forget is the command of that name.
func forget(ctx context.Context, i *invocation) error {
	key := i.operands[0]
	return i.eachServer(ctx, func(ctx context.Context, s *server) error {
		before := i.searchJob(ctx, s, key)
		limited, cancel := context.WithTimeout(ctx, i.timeout)
		defer cancel()
		if err := s.locker.ForgetTick(limited, key); err != nil {
			return err
		}
		i.warnAll(before.notes())
		if i.json {
			return i.printJSON(forgetJSON{s.name, key, newExactJSON(key, "")})
		}
		_, err := fmt.Fprintf(i.stdout, "%s has no success on record now\n", quoteWord(key))
		return err
	})
}
