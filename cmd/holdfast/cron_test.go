package main

import (
	"strings"
	"testing"
	"time"
)

func TestCronPlansAsCronDoes(t *testing.T) {
	for _, c := range []struct{ name, spec, times string }{
		{"a skipped time", "CRON_TZ=America/New_York 30 2 * * *", "2031-03-08T02:30:00-05:00 2031-03-09T03:00:00-04:00 2031-03-10T02:30:00-04:00"},
		{"a repeated time", "CRON_TZ=America/New_York 30 1 * * *", "2031-11-01T01:30:00-04:00 2031-11-02T01:30:00-04:00 2031-11-03T01:30:00-05:00"},
		{"a skipped midnight", "CRON_TZ=America/Havana @daily", "2031-03-08T00:00:00-05:00 2031-03-09T01:00:00-04:00 2031-03-10T00:00:00-04:00"},
		{"each hour, in autumn", "CRON_TZ=Europe/Berlin 30 * * * *", "2031-10-26T01:30:00+02:00 2031-10-26T02:30:00+02:00 2031-10-26T02:30:00+01:00"},
		{"each hour, in spring", "CRON_TZ=Europe/Berlin 30 * * * *", "2031-03-30T01:30:00+01:00 2031-03-30T03:30:00+02:00 2031-03-30T04:30:00+02:00"},
		{"a wildcard, in autumn", "CRON_TZ=Europe/Berlin */30 1-2 * * *", "2031-10-26T02:30:00+02:00 2031-10-26T02:00:00+01:00 2031-10-26T02:30:00+01:00"},
		{"a day or a weekday", "CRON_TZ=UTC 0 0 1 * 7", "2031-04-27T00:00:00Z 2031-05-01T00:00:00Z 2031-05-04T00:00:00Z"},
	} {
		s, err := parseCron(c.spec, nil)
		if err != nil {
			t.Fatal(err)
		}
		var last time.Time
		for text := range strings.FieldsSeq(c.times) {
			want, err := time.Parse(time.RFC3339, text)
			if err != nil {
				t.Fatal(err)
			}
			for from := last; !last.IsZero() && from.Before(want); from = from.Add(10 * time.Minute) {
				if got := s.Next(from); !got.Equal(want) {
					t.Fatalf("%s: after %v comes %v, want %v", c.name, from, got, want)
				}
			}
			last = want
		}
	}
}
