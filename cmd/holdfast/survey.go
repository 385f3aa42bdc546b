package main

import (
	"context"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// surveyIfLarge returns a survey if a server has too many keys for a quick scan, and else nil.
func (s *server) surveyIfLarge(ctx context.Context) (*holdfast.Survey, error) {
	const quickSteps = 10 // of 10,000 keys
	survey, err := s.locker.Survey()
	if err != nil {
		return nil, err
	}
	for step := range quickSteps {
		done, err := survey.Scan(ctx)
		if err != nil || done == 1 {
			return nil, err
		}
		if done > 0 && done < float64(step+1)/quickSteps { // at this pace it will not end
			break
		}
	}
	return survey, nil
}

// findJobs returns the jobs of the operands, or all. It scans a large server only if its index cannot stand for all jobs.
// indexOnly reports that jobs of older versions may be missing.
func (i *invocation) findJobs(ctx context.Context, s *server) (all []holdfast.JobInfo, indexOnly bool, err error) {
	defer i.showProgress(ctx, s)()
	listsAll := len(i.operands) == 0
	var survey *holdfast.Survey
	if needsAll := i.scan || (listsAll && i.maxAge != nil); !needsAll {
		survey, err = s.surveyIfLarge(ctx)
		if err != nil {
			return nil, false, err
		}
	}
	if survey != nil {
		locks, _ := survey.Locks(ctx) // they only tell who is running a tick
		all, err = survey.Jobs(ctx, locks, i.operands...)
		if err == nil && len(all) > 0 {
			return all, listsAll, nil
		}
	}
	all, err = s.locker.Jobs(ctx, i.operands...)
	return all, false, err
}

// notesOnPrefix returns warnings if no lock at all is held where a command has looked.
func (i *invocation) notesOnPrefix(ctx context.Context, s *server) []string {
	survey, err := s.surveyIfLarge(ctx)
	if err != nil || survey == nil {
		return i.searchPattern(ctx, s, "*").notes()
	}
	locks, _ := survey.Locks(ctx) // any one will do
	if len(locks) > 0 {
		return nil
	}
	return []string{"no process holds a lock like " + display.QuoteWord(i.prefix+"*") + " " + s.place() + "; if one should, check --prefix"}
}
