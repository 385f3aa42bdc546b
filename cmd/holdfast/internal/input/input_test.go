package input

import (
	"strings"
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	for typed, want := range map[string]time.Duration{
		"5min": 5 * time.Minute, "1d": 24 * time.Hour, "30 s": 30 * time.Second, `"30 s"`: 30 * time.Second, "1.5h": 90 * time.Minute,
		"2 hours": 2 * time.Hour, "1w": 168 * time.Hour, "1h 30m": 90 * time.Minute, "1d12h": 36 * time.Hour, "0": 0, "10s\r": 10 * time.Second,
		"1 Hour, 1 minute and 1 SEC": 3661 * time.Second, "-1 min": -time.Minute, ".5d": 12 * time.Hour, "0.1 sec": 100 * time.Millisecond,
	} {
		if got, err := ParseDuration(typed); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", typed, got, err, want)
		}
	}
	for typed, want := range map[string]string{
		"30": "unit is missing: 30s or 30m", "1h 30": "unit is missing", "1,5h": "no comma", "1M": "minutes or months", "2 months": "no fixed length",
		"5 mni": `unknown unit "mni"`, "1:30": "such as", "-": "such as", "h": "such as", "1h -5m": "such as", "NaN": "such as",
		"999999w": "too long", "15000w 15000w": "too long",
	} {
		if got, err := ParseDuration(typed); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, %v; want %q", typed, got, err, want)
		}
	}
}

func FuzzResembling(f *testing.F) {
	for _, seed := range []string{"order:7", "a[1]", `a\b`, "[", "[]", "[^]", "鍵?", "a\xff", "{x}:*", "a\nb", strings.Repeat("é", 999)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, key string) {
		if !Resembling(key).exact.MatchString("lock:" + key) {
			t.Errorf("%q does not resemble itself after a prefix", key)
		}
	})
}

func TestMatches(t *testing.T) {
	for _, test := range []struct {
		pattern, key string
		want         bool
	}{
		{"order:*", "order:eu/7", true},
		{"order:?", "order:/", true},
		{"order:[^1-6]", "order:7", true},
		{`a\*`, "a*", true},
		{"a[1]", "a[1]", true},
		{"order:*", "lock:order:7", false},
		{"a[", "a", false},
	} {
		if got := Matches(test.pattern, test.key); got != test.want {
			t.Errorf("%+v: %v", test, got)
		}
	}
}
