package main

import (
	"strings"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// An env file keeps the quotes of a value. One without a value is as none.
func TestURLInEnvironment(t *testing.T) {
	server := redistest.Start(t)
	for _, url := range []string{`"redis://` + server.Addr() + `/0"`, server.Addr(), "'REDIS://" + server.Addr() + "'\r"} {
		t.Setenv("REDIS_URL", url)
		if code, got := call(t, "inspect", "k"); code != 0 {
			t.Errorf("%s: exit code %d: %s", url, code, got.stderr)
		}
	}
	t.Setenv("REDIS_URL", "https://:sesame@host")
	code, got := call(t, "inspect", "k")
	if code != exitUsage || !strings.HasPrefix(got.stderr, "holdfast: $REDIS_URL: it must begin with redis") {
		t.Errorf("exit code %d: %s", code, got.stderr)
	}
	for _, none := range []string{"", `""`, "''\r"} {
		t.Setenv("REDIS_URL", none)
		i := newInvocation(nil, nil, nil)
		must(t, i.parse([]string{"inspect", "k"}))
		if i.targets[0].Name != "localhost:6379" {
			t.Errorf("%q: %s", none, i.targets[0].Name)
		}
	}
}

func TestCommentAfterTheURLInEnvironment(t *testing.T) {
	for url, want := range map[string]struct{ name, password string }{
		"redis://:pw@host:1 # production":  {"host:1", "pw"},
		`"redis://host:1"  # Ada's server`: {"host:1", ""},
		"host:1\t#production\r":            {"host:1", ""},
		"unix:///redis.sock # local":       {"/redis.sock", ""},
		"unix://:pw #1@/redis.sock":        {"/redis.sock", "pw #1"},
	} {
		t.Setenv("REDIS_URL", url)
		i := newInvocation(nil, nil, nil)
		must(t, i.parse(words("inspect k")))
		if got := i.targets[0]; got.Name != want.name || got.Password != want.password {
			t.Errorf("%q leads to %q, with the password %q", url, got.Name, got.Password)
		}
	}
	// Without what follows the "#", these would name another server or password.
	for _, url := range []string{
		"redis://sesame #1@host", "redis://:1 #2@host", "redis+sentinel://host/main?sentinel_password=pw #1", " # to do", `"" # to do`,
	} {
		t.Setenv("REDIS_URL", url)
		if err := newInvocation(nil, nil, nil).parse(words("inspect k")); err == nil {
			t.Errorf("%q is accepted", url)
		}
	}
}

// A password may contain what looks like a comment, so only the server can tell.
func TestCommentAfterThePasswordInEnvironment(t *testing.T) {
	server := redistest.Start(t)
	must(t, server.Admin().ConfigSet(t.Context(), "requirepass", "pw #1").Err())
	inspect := words("inspect k --url " + server.Addr())
	for _, name := range []string{"VALKEYCLI_AUTH", "REDISCLI_AUTH"} {
		t.Setenv(name, "pw #1")
		expect(t, inspect, exitOK, "free")
		t.Setenv(name, "pw # production")
		expect(t, inspect, exitUnavailable, "$"+name, "comment")
	}
}

// A duration without its unit gets an answer that tells so.
func TestDurationsAsTyped(t *testing.T) {
	for _, name := range []string{"--ttl", "--wait", "--grace", "--min-hold", "--max-hold", "--longest-ttl", "--node-timeout", "--timeout"} {
		for typed, want := range map[string]string{
			"30": "the unit is missing: 30s or 30m?", "1.5": "the unit is missing: 1.5s or 1.5m?", "-5": "the unit is missing",
			"1y": "no fixed length", "soon": "must be a duration such as", "": "must be a duration such as", "30 x": `unknown unit "x"`,
		} {
			code, got := call(t, "run", "k", name, typed, "--", "true")
			if code != exitUsage || !strings.Contains(got.stderr, want) || strings.Contains(got.stderr, "parse error") {
				t.Errorf("%s %q: exit code %d: %s", name, typed, code, got.stderr)
			}
		}
	}
	if _, got := call(t, "watch", "k", "--every", "2"); !strings.Contains(got.stderr, "2s or 2m?") {
		t.Error(got.stderr)
	}
	i := newInvocation(nil, nil, nil)
	must(t, i.parse([]string{"--timeout", "2s", "run", "k", "--ttl", "1m", "--wait", "0", "--", "true"}))
	if i.timeout != 2*time.Second || i.ttl != time.Minute || i.wait != 0 || i.grace >= 0 {
		t.Errorf("%+v", i)
	}
}

// A script can tell a busy lock from a command that ends with the same status.
func TestExitCodeOfConflict(t *testing.T) {
	server := redistest.Start(t)
	must(t, server.Admin().Set(t.Context(), "busy", "somebody/1", time.Minute).Err())
	for _, test := range []struct {
		typed string
		code  int
	}{{"", 75}, {"99", 99}, {"0", 0}, {"255", 255}, {"256", 2}, {"-1", 2}, {"x", 2}} {
		for _, quiet := range []string{"--quiet", "--quiet=false"} {
			args := []string{"run", "busy", "--url", server.Addr(), "--wait", "0", quiet}
			if test.typed != "" {
				args = append(args, "--conflict-exit-code", test.typed)
			}
			code, got := call(t, append(args, "--", "true")...)
			if silent := got.stderr == ""; code != test.code || silent != (quiet == "--quiet" && code != exitUsage) {
				t.Errorf("%q: exit code %d: %s", args, code, got.stderr)
			}
		}
	}
}

func TestVersionFlag(t *testing.T) {
	if code, got := call(t, "--version"); code != 0 || !strings.HasPrefix(got.stdout, "holdfast ") {
		t.Errorf("exit code %d: %+v", code, got)
	}
}
