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
	if spec.Hour&allHours == allHours || hasWildcardTime(text) {
		return &spec, nil
	}
	s := wallClockSchedule{&spec, spec.Location}
	spec.Location = time.UTC
	return s, nil
}

// hasWildcardTime reports whether the minute or the hour of an expression begins with "*". Cron starts such a job by
// the real time, and makes no adjustment when the clocks change.
func hasWildcardTime(text string) bool {
	fields := strings.Fields(text)
	if len(fields) < 5 {
		return false
	}
	fields = fields[len(fields)-5:] // without a zone
	return strings.HasPrefix(fields[0], "*") || strings.HasPrefix(fields[1], "*")
}

// parseZone is [time.LoadLocation], except that an empty name, as of an unset variable, does not mean UTC.
func parseZone(name string) (*time.Location, error) {
	if name == "" {
		return nil, errors.New("the zone is empty")
	}
	return time.LoadLocation(name)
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
