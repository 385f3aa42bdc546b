//go:build unix

package cron

import (
	"testing"
	"time"
)

// A rule in $TZ plans the same times as the zone that has this rule.
func TestRuleInTZ(t *testing.T) {
	t.Setenv("CRON_TZ", "")
	for rule, name := range map[string]string{
		"JST-9": "Asia/Tokyo", ":JST-9": "Asia/Tokyo", `"JST-9"`: "Asia/Tokyo", "JST-9\r": "Asia/Tokyo",
		"UTC0": "UTC", "UTC+3": "Etc/GMT+3", "IST-5:30": "Asia/Kolkata", "<+0545>-5:45": "Asia/Kathmandu",
		"CET-1CEST,M3.5.0,M10.5.0/3":           "Europe/Berlin",
		"EST5EDT,M3.2.0,M11.1.0":               "America/New_York",
		"IST-1GMT0,M10.5.0,M3.5.0/1":           "Europe/Dublin",
		"<+1030>-10:30<+11>-11,M10.1.0,M4.1.0": "Australia/Lord_Howe",
	} {
		t.Setenv("TZ", rule)
		zone, err := ParseZone(name)
		must(t, err)
		for _, line := range []string{"15 1,2 * * *", "*/30 2 * * *"} {
			byRule, err := ParseCron(line, nil)
			must(t, err)
			byName, err := ParseCron(line, zone)
			must(t, err)
			for at := time.Date(2028, 1, 1, 0, 0, 0, 0, time.UTC); at.Year() == 2028; at = byName.Next(at) { // It is a leap year.
				if got, want := byRule.Next(at), byName.Next(at); !got.Equal(want) {
					t.Fatalf("TZ=%q, %q: after %v comes %v, want %v", rule, line, at, got, want)
				}
			}
		}
	}
}

// Package time takes an unknown name or a malformed rule for UTC. An error would stop jobs for which UTC is right.
func TestOtherValuesOfTZAreLeftToPackageTime(t *testing.T) {
	for _, value := range []string{
		"", ":", "EST5EDT", ":EST5EDT", "GMT+0", "Etc/GMT+3", ":/etc/localtime", "Mars/Olympus",
		"GMT+0800", "JST-9x", "CET-1CEST,M3.5.0", "CET-1CEST,M13.5.0,M10.5.0",
		"# none", "Mars/Olympus # far away",
	} {
		t.Setenv("TZ", value)
		if zone, err := localZone(); err != nil || zone != time.Local {
			t.Errorf("TZ=%q: %v, %v", value, zone, err)
		}
	}
}

func TestCommentAfterAZone(t *testing.T) {
	for _, c := range []struct{ cronTZ, tz string }{
		{"", "Asia/Tokyo # the office"},
		{"", `"Asia/Tokyo" # the office`},
		{"", ":Asia/Tokyo\t#office\r"},
		{"", "JST-9 # the office"},
		{"Asia/Tokyo # the office", "UTC"},
		{"# none", "JST-9"},
	} {
		t.Setenv("CRON_TZ", c.cronTZ)
		t.Setenv("TZ", c.tz)
		schedule, err := ParseCron("0 10 * * *", nil)
		must(t, err)
		midnight := time.Date(2028, 1, 1, 0, 0, 0, 0, time.UTC)
		if got := schedule.Next(midnight); !got.Equal(midnight.Add(time.Hour)) {
			t.Errorf("%+v: the job is planned for %v", c, got)
		}
	}
}
