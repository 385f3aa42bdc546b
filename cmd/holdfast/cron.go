package main

import (
	"errors"
	"strings"
	"time"
	_ "time/tzdata" // containers often have none

	cron "github.com/netresearch/go-cron"

	"github.com/holdfast-go/holdfast"
)

// crontabSyntax is five fields or a name such as @daily. As in crontab, a day matches if either its number or its
// weekday does.
const crontabSyntax = cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.DowOrDom

// parseCron returns the schedule of --cron. zone is that of --tz, or nil.
func parseCron(text string, zone *time.Location) (holdfast.Schedule, error) {
	parsed, err := cron.MustNewParser(crontabSyntax).Parse(strings.TrimSpace(text))
	if err != nil {
		return nil, err
	}
	shared, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return nil, errors.New("it has no planned times; for a period use --tick")
	}
	spec := *shared
	if zone != nil {
		if spec.Location != time.Local {
			return nil, errors.New("it names a zone, and so does --tz")
		}
		spec.Location = zone
	}
	const allHours = 1<<24 - 1
	if spec.Hour&allHours == allHours {
		return &spec, nil
	}
	s := wallClockSchedule{&spec, spec.Location}
	spec.Location = time.UTC
	return s, nil
}

// wallClockSchedule plans times of day as cron starts them when the clocks change: a time that is skipped at the
// moment of the change, and one that is repeated only the first time. The parser's own schedule plans both of
// the latter.
type wallClockSchedule struct {
	inUTC holdfast.Schedule // its times are readings of the zone's clock
	zone  *time.Location
}

func (s wallClockSchedule) Next(t time.Time) time.Time {
	for reading := t.Add(s.offset(t)); ; {
		reading = s.inUTC.Next(reading)
		if reading.IsZero() {
			return reading
		}
		if next := s.firstReaches(reading); next.After(t) {
			return next
		}
	}
}

// firstReaches returns when the zone's clock first shows reading, or jumps past it.
func (s wallClockSchedule) firstReaches(reading time.Time) time.Time {
	const day = 24 * time.Hour
	before, after := s.offset(reading.Add(-day)), s.offset(reading.Add(day))
	for _, offset := range []time.Duration{before, after} {
		if at := reading.Add(-offset); s.offset(at) == offset {
			return at
		}
	}
	change, _ := reading.Add(-before).In(s.zone).ZoneBounds()
	return change
}

func (s wallClockSchedule) offset(t time.Time) time.Duration {
	_, seconds := t.In(s.zone).Zone()
	return time.Duration(seconds) * time.Second
}
