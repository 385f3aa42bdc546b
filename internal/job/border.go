package job

import (
	"context"
	"time"
)

// This file rounds the time of a call with EachTick. Wherever the border between two ticks lies, some timer fires right there, and
// its calls would be rounded now down and now up. Each time that it jumped over a tick, its next call would find its own tick done.

// borderReach returns how far from the border a call counts as near it.
func (j *job) borderReach() time.Duration { return min(j.Every/20, time.Second) }

// borderAfter returns the time from which on a call belongs to the tick after the given one. That is so far before their middle
// that the replicas of a job such as "30 * * * *" are not near it.
func (j *job) borderAfter(tick time.Time) time.Time { return tick.Add(j.Every/2 - 2*j.borderReach()) }

// roundAtBorder returns the tick of a call, regardless of the job's records.
func (j *job) roundAtBorder(called time.Time) time.Time {
	return called.Add(2 * j.borderReach()).Round(j.Every).Truncate(time.Millisecond)
}

// isNearBorder reports whether the call has EachTick, and was made near the border between two ticks.
func (j *job) isNearBorder(called time.Time) bool {
	return j.Every > 0 && called.Sub(j.borderAfter(called.Truncate(j.Every))).Abs() < j.borderReach()
}

// chooseNearBorder sets j.tick for a call near the border, which gets the earlier tick if that is next in line.
//
// Such a call records when it began. Otherwise another replica's call, a moment later, would take the success of the earlier
// tick for that of a period ago, and run the job again.
func (j *job) chooseNearBorder(ctx context.Context, r tickRecord, called time.Time) error {
	earlier := called.Truncate(j.Every)
	isNextInLine := r.last.Equal(earlier.Add(-j.Every).Truncate(time.Millisecond))
	j.tick = earlier.Truncate(time.Millisecond)
	if isNextInLine {
		return j.retry(ctx, "record an attempt of", func() error {
			return j.records.recordOnce(ctx, j.FullKey+begunSuffix, called, j.memory(r.now))
		})
	}
	begun, err := j.readRecord(ctx, "read the attempts of", j.FullKey+begunSuffix)
	if err != nil {
		return err
	}
	if beganAtThisBorder := begun.last.Truncate(j.Every).Equal(earlier); !beganAtThisBorder {
		j.tick = j.roundAtBorder(called)
	}
	return nil
}
