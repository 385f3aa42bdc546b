package cron

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strings"
	"time"
	_ "time/tzdata" // containers often have none

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/input"
)

// zoneWord matches the parts of a zone's name that begin with a capital letter.
var zoneWord = regexp.MustCompile(`[a-z]+`)

// ParseZone is [time.LoadLocation], except that it corrects the case of most names, and that an empty name, as of an
// unset variable, does not mean UTC.
func ParseZone(typed string) (*time.Location, error) {
	name, err := input.Unquote(typed)
	if err != nil {
		return nil, err
	}
	if name == "" {
		return nil, errors.New("the zone is empty: give a name such as UTC or Europe/Berlin")
	}
	capitalized := zoneWord.ReplaceAllStringFunc(strings.ToLower(strings.ReplaceAll(name, " ", "_")), func(word string) string {
		if word == "us" || word == "utc" || word == "gmt" {
			return strings.ToUpper(word)
		}
		return strings.ToUpper(word[:1]) + word[1:]
	})
	for _, spelling := range []string{name, capitalized, strings.ToUpper(name)} {
		zone, err := time.LoadLocation(spelling)
		if err == nil {
			return zone, nil
		}
	}
	for area := range strings.FieldsSeq("Europe America Asia Africa Australia Pacific Atlantic Indian") {
		zone, err := time.LoadLocation(area + "/" + capitalized)
		if err == nil {
			return nil, fmt.Errorf("unknown time zone %q: did you mean %s?", name, zone)
		}
	}
	return nil, fmt.Errorf("unknown time zone %q: write it as in the IANA database, such as America/Port-au-Prince", name)
}

// localZone is [time.Local], except that it reads $TZ with the quotes, the comment or the CR of an env file, and with
// a rule such as JST-9. Package time would use UTC.
func localZone() (*time.Location, error) {
	env, comment := input.CutComment(os.Getenv("TZ"))
	name, err := input.Unquote(env)
	if rule := strings.TrimPrefix(name, ":"); err == nil && isRule(rule) {
		if zone, ok := zoneOfRule(rule); ok {
			return zone, nil
		}
	}
	if comment != "" && name != "" {
		if zone, err := time.LoadLocation(strings.TrimPrefix(name, ":")); err == nil {
			return zone, nil
		}
	}
	if err == nil && (name == env || name == "") {
		return time.Local, nil
	}
	return ParseZone(env)
}

// ruleStart matches the start of a POSIX rule: an abbreviation and its offset.
var ruleStart = regexp.MustCompile(`^([A-Za-z]{3,}|<[^>]+>)[+-]?[0-9]`)

// isRule reports whether the system's clock reads a value of $TZ as a POSIX rule. A zone of that name, such as EST5EDT,
// takes precedence. Windows ignores $TZ.
func isRule(value string) bool {
	if runtime.GOOS == "windows" || !ruleStart.MatchString(value) {
		return false
	}
	_, err := time.LoadLocation(value)
	return err != nil
}

// zoneOfRule returns the zone of a POSIX rule, and whether the rule is well-formed. Package time reads rules only in the
// footer of a zone file (RFC 8536), so this builds a file without transitions. Its only type of time has no name, and
// applies only if the rule is malformed.
func zoneOfRule(rule string) (*time.Location, bool) {
	const (
		one         = "\x00\x00\x00\x01"
		unnamedType = "\x00\x00\x00\x00\x00\x00" + "\x00" // the offset and the flags, and an empty name
	)
	// The header ends with the number of types, and the length of their names. Its other counts are zero.
	header := "TZif2" + strings.Repeat("\x00", 31) + one + one
	block := header + unnamedType // A file has it twice, for 32-bit and for 64-bit times.
	zone, err := time.LoadLocationFromTZData(rule, []byte(block+block+"\n"+rule+"\n"))
	if err != nil {
		return nil, false
	}
	abbreviation, _ := time.Now().In(zone).Zone()
	return zone, abbreviation != ""
}

// wallClockSchedule plans times of day as cron starts them when the clocks change: a time that is skipped at the
// moment of the change, and one that is repeated only the first time.
type wallClockSchedule struct {
	*crontab
	zone *time.Location
}

func (s wallClockSchedule) Next(t time.Time) time.Time {
	for reading := t.Add(s.offset(t)); ; {
		reading = s.nextReading(reading)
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
	before, after := s.offset(reading.Add(-input.Day)), s.offset(reading.Add(input.Day))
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

// realTimeSchedule plans each moment at which the zone's clock shows a time of the crontab: none in a skipped hour,
// and two in a repeated one.
type realTimeSchedule wallClockSchedule

func (s realTimeSchedule) Next(t time.Time) time.Time {
	for from := t.Add(time.Nanosecond); ; { // one period without a change of the clocks at a time
		offset := wallClockSchedule(s).offset(from)
		reading := s.nextReading(from.Add(offset - time.Nanosecond))
		if reading.IsZero() {
			return reading
		}
		next := reading.Add(-offset)
		_, end := from.In(s.zone).ZoneBounds()
		if !end.IsZero() && !end.After(from) { // on the last day of some leap years, which ZoneBounds cuts short
			end = end.Add(input.Day)
		}
		if end.IsZero() || next.Before(end) {
			return next
		}
		from = end
	}
}
