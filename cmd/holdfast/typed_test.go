package main

import (
	"io"
	"strings"
	"testing"

	"github.com/holdfast-go/holdfast"
)

// withoutServer keeps a call that should be a usage error away from the default server.
func withoutServer(t *testing.T) { t.Setenv("REDIS_URL", "unix://"+t.TempDir()+"/none") }

func TestEveryDurationFlag(t *testing.T) {
	withoutServer(t)
	for _, c := range commands() {
		for _, f := range append(commonFlags(), c.flags...) {
			if f.value != durationValue {
				continue
			}
			must(t, f.set(newInvocation(nil, nil, nil), "1 day 5min"))
			expect(t, []string{c.name, "--" + f.name, "30"}, 2, "--"+f.name+": the unit is missing")
		}
	}
	expect(t, words("run k --ttl 1h 30m -- true"), 2, `"30m" would be read as one more KEY`)
}

func TestSuggestions(t *testing.T) {
	withoutServer(t)
	for typed, want := range map[string]string{
		"list": `did you mean "ls"?`, "unlock k": `"break"?`, "inpsect": `"inspect"?`, "LS": `"ls"?`, "deadlock": `"deadlocks"?`,
		"job": `"jobs"?`, "doc": `"doctor"?`, "help relase": `"break"?`, "frob": "!did you mean", "x": "!did you mean",
		"ls --prefx a": "did you mean --prefix?", "--ulr ls": "--url?", "run k --tttl=1s": "--ttl?", "run k --minhold": "--min-hold?",
		"ls -u a": "--url?", "ls -a sesame": "--password-file?", "ls --password=sesame": "--password-file?", "ls --ca-cert a": "--cacert?",
		"ls --ttl 1s": "only valid after the command run or lead", "inspect -mykey": `goes after "--"`, "ls --prefix": "needs a value",
		"run k -n -- true": "--wait 0?", "run --nonblock k": "--wait 0?", "ls -p lock:": "--prefix?", "ls -p 6379": "--url?", "ls -n 2": "--url?",
		"completion csh": "bash, zsh or fish",
	} {
		expect(t, words(typed), 2, want, "!sesame")
	}
}

func TestHelpNamesEverything(t *testing.T) {
	for _, c := range commands() {
		expect(t, words("help"), 0, c.usageLine(), c.summary)
		expect(t, words(c.name+" -h"), 0, append(flagNames(c.flags), c.usageLine())...)
	}
	expect(t, words("help"), 0, flagNames(commonFlags())...)
}

func TestMustWait(t *testing.T) {
	exclusive, reader, place := holdfast.Kind{}, holdfast.Kind{Shared: true}, holdfast.Kind{Limit: 2, Places: 1}
	for _, test := range []struct {
		asks    invocation
		held    holdfast.Kind
		waiters int
		want    bool
	}{
		{invocation{}, exclusive, 0, true},
		{invocation{}, reader, 0, true},
		{invocation{shared: true}, reader, 0, false},
		{invocation{shared: true}, reader, 1, true},
		{invocation{shared: true}, place, 0, true},
		{invocation{limit: new(2)}, place, 0, false},
		{invocation{limit: new(1)}, place, 0, true},
		{invocation{limit: new(2)}, exclusive, 0, true},
	} {
		info := holdfast.LockInfo{Owner: "o", Holders: []holdfast.HolderInfo{{Kind: test.held}}, Waiters: make([]holdfast.WaiterInfo, test.waiters)}
		if got := test.asks.mustWait(info); got != test.want {
			t.Errorf("%+v: %v", test, got)
		}
	}
}

// What is pasted from a document, or comes from a file written on Windows, must not name another lock.
func TestPastedArgumentsAreRefused(t *testing.T) {
	withoutServer(t)
	for line, want := range map[string]string{
		"run order:7 –prefix lock:":           "U+2013",
		"run order:7 —prefix=lock:":           "U+2014",
		"run order:7 −−prefix lock:":          "U+2212",
		"run order:7 ‐‐shared":                "U+2010",
		"run order:7 －－wait 0":                "U+FF0D",
		"run order:7 ーーshared":                "U+30FC",
		"run order:7 –prefx lock:":            "U+2013",
		"run order:7 -–prefix lock:":          "U+2013",
		"run order:7 --min‑hold 1s":           "U+2011",
		"run order:7 — job":                   "U+2014",
		"–prefix lock: run order:7":           "U+2013",
		"inspect –json":                       "U+2013",
		"run order:7 \u200b--prefix lock:":    "the flag --prefix",
		"run order:7\u00a0--prefix=lock:":     "the flag --prefix",
		"run order:7\t–shared":                "the flag --shared",
		"run order:7 --prefix --wait 0":       "--prefix needs a value",
		"run order:7 --prefix lock:\r":        `the prefix "lock:\r" starts or ends with`,
		"run order:7 --prefix “lock:”":        "is in quotes",
		"run order:7 \r":                      `the KEY "\r" starts or ends with`,
		"run \ufefforder:7":                   "starts or ends with",
		"run order:7\u2800":                   "starts or ends with",
		"lead ‘scheduler’":                    "is in quotes",
		"lead scheduler\u00a0 --prefix lock:": "starts or ends with",
	} {
		err := newInvocation(nil, nil, io.Discard).parse(words(line + " -- true")) // if accepted, it would wait for the server
		if exitCode(err) != exitUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want %q", line, err, want)
		}
	}
}

func TestUnusualKeysAreAccepted(t *testing.T) {
	withoutServer(t)
	for _, test := range []struct {
		args    []string
		warning string
	}{
		{[]string{"run", "ラーメン", "a - b", "ready❤\ufe0f", "--label", "range=1–2", "--", "echo", "–n"}, `the KEY "ready❤\ufe0f" has an invisible`},
		{[]string{"run", "nightly‑backup", "--", "true"}, "U+2011"},
		{[]string{"run", "order:\u200b7", "--", "true"}, "has an invisible character"},
		{[]string{"run", "'order:7'", "--", "true"}, "is in quotes"},
		{[]string{"run", "7", "--prefix", "order ", "--", "true"}, "starts or ends with"},
		{[]string{"inspect", "--", "–key"}, "U+2013"},
		{[]string{"break", "order:7\r", "--owner", "o"}, "starts or ends with"},
	} {
		var stderr strings.Builder
		i := newInvocation(nil, nil, &stderr)
		must(t, i.parse(test.args))
		i.messages.flush()
		if got := stderr.String(); !strings.Contains(got, test.warning) || strings.Count(got, "\n") != 1 {
			t.Errorf("%q: %s", test.args, got)
		}
	}
}

func TestPrefixOfAnEnvFileIsRefused(t *testing.T) {
	withoutServer(t)
	for _, prefix := range []string{
		"lock:\r", "lock:\n", "lock: ", " lock:", "\ufefflock:", "\r", `"lock:"`, `'lock:`, "“lock:”",
		"lock: # as in the services", "lock:\t#production", "lock: #", `"lock:" # production`, "# none",
		"lock: # old:", "lock: #\told:", "lock: #\u00a0old:", "lock: #was old:", "# lock:", `"lock:" #old:`,
		"team #1", "team #1:\r", "team #1: # production", "team #1: #old:",
	} {
		t.Setenv(prefixVariable, prefix)
		for _, line := range []string{"run order:7 --wait 0 -- true", "deadlocks --json"} {
			expect(t, words(line), exitUsage, "$"+prefixVariable)
		}
		expect(t, words("deadlocks --prefix lock:"), exitUnavailable)
	}
}

func TestNumberSignThatBeginsNoComment(t *testing.T) {
	withoutServer(t)
	for _, prefix := range []string{"lock#", "#lock:", "#", "team#1:", "team #1:", "team\t#1:", "my team ##1:lock#2:", "team #:"} {
		t.Setenv(prefixVariable, prefix)
		i := newInvocation(nil, nil, io.Discard)
		must(t, i.parse(words("run order:7 -- true")))
		i.messages.flush()
		if i.prefix != prefix {
			t.Errorf("the prefix is %q, want %q", i.prefix, prefix)
		}
	}
	expect(t, []string{"inspect", "order #7", "--prefix", "team # 1"}, exitUnavailable)
}

// redis-cli takes its host after -h. The help would exit with 0, which a monitor takes for a success.
func TestHostAfterHIsRefused(t *testing.T) {
	withoutServer(t)
	for _, line := range []string{
		"jobs backup --max-age 26h -h redis1", "jobs --max-age 26h -h redis1", "jobs -h redis1 backup --max-age 26h",
		"run job -h redis1 -- true", "run -h redis1 job -- true", "run -h redis1 --wait 5s job -- true", "run a b -h redis1 -- true",
		"run -h redis1 -p 6379 job -- true", "lead -h redis1 --ttl=5s job -- true", "run -h redis1 --quiet job -- true",
		"doctor -h redis1", "doctor -h=redis1", "doctor -h ", "-h redis1 doctor", "leader -h redis1 k", "inspect -h redis1 -- -k",
		"doctor -h redis://:sesame@redis1", "jobs -h redis1 --max-age 26h", "ls -h redis1 --prefix lock:", "-h redis1 -p 6379 ls",
	} {
		expect(t, words(line), exitUsage, "--url", "!sesame")
	}
	expect(t, words("run job pg_dump -h db1"), exitUsage, "then -- and the command")

	for _, line := range []string{
		"-h", "-h run", "-h run job", "run -h", "run -h job", "run -h job --wait 5s -- echo a", "run -h job --bogus", "run job -h",
		"run job -h --wait 5s", "run job -h -- true", "run a b -h", "run --help a b", "inspect -h k", "ls -h order:*",
		"help -h run", "completion -h bash", "version -h x",
		"jobs -h backup", "jobs -h backup report", "ls -h order:1", "ls -h order:* --json", "run -h a b", "-h unlock",
	} {
		if code, got := call(t, words(line)...); code != exitOK || !strings.HasPrefix(got.stdout, "holdfast ") {
			t.Errorf("%q: exit code %d: %s", line, code, got.stderr)
		}
	}
}

// After "--prefix $UNSET", the next flag must not become the prefix.
func TestFlagIsNoPrefix(t *testing.T) {
	withoutServer(t)
	for flags, want := range map[string]int{
		"--prefix --wait=5s": exitUsage, "--prefix -wait=5s": exitUsage, "--prefix -wait 5s": exitUsage, "--prefix -quiet": exitUsage,
		"--prefix=--wait=5s": exitOK, "--prefix wait=5s": exitOK, "--prefix -app-": exitOK, "--prefix -": exitOK,
		"--holder --wait=5s": exitOK, "--label --wait=5s": exitOK,
	} {
		err := newInvocation(nil, nil, io.Discard).parse(words("run k " + flags + " -- true"))
		if exitCode(err) != want || (err != nil && !strings.Contains(err.Error(), "--prefix needs a value")) {
			t.Errorf("%q: %v; want exit code %d", flags, err, want)
		}
	}
}
