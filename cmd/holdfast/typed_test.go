package main

import (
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
	expect(t, words("run k --ttl 1h 30m -- true"), 2, `"30m" would be one more KEY`)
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
