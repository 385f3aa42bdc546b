package main

import (
	"context"
	"errors"
	"flag"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	defaultURL     = "redis://localhost:6379/0"
	defaultTimeout = 5 * time.Second
	defaultTTL     = 30 * time.Second
	defaultGrace   = 5 * time.Second
	defaultEvery   = time.Second
	minEvery       = 50 * time.Millisecond
)

// errHelp says that help was asked for.
var errHelp = errors.New("help")

// command is one of the verbs.
type command struct {
	name                     string
	minOperands, maxOperands int  // operands
	runs                     bool // a command of the user follows "--"
	leads                    bool // that runs again after a loss or a failure
	local                    bool // it asks no server
	flags                    func(*invocation, *flag.FlagSet)
	do                       func(context.Context, *invocation) error
}

// commands returns all of them, in the order of the help.
func commands() []*command {
	return []*command{
		{name: "ls", maxOperands: 1, do: list},
		{name: "inspect", minOperands: 1, maxOperands: 1, do: inspect},
		{name: "break", minOperands: 1, maxOperands: 1, do: breakLock, flags: func(i *invocation, f *flag.FlagSet) {
			f.StringVar(&i.owner, "owner", "", "")
		}},
		{name: "run", minOperands: 1, maxOperands: math.MaxInt, runs: true, do: runCommand, flags: func(i *invocation, f *flag.FlagSet) {
			i.holderFlags(f)
			f.Func("wait", "", nonNegativeDurationFlag(&i.wait))
			f.Func("min-hold", "", durationFlag(&i.minHold))
			f.Func("conflict-exit-code", "", exitCodeFlag(&i.conflict))
			f.BoolVar(&i.quiet, "quiet", false, "")
			f.BoolVar(&i.fence, "fence", false, "")
			f.Func("limit", "", optionalFlag(&i.limit, parseNumber))
			f.BoolVar(&i.shared, "shared", false, "")
			f.Func("tick", "", optionalFlag(&i.tick, parseDuration))
			f.Func("cron", "", func(text string) error { i.cron = &text; return nil })
			f.Func("tz", "", func(text string) (err error) { i.zone, err = parseZone(text); return err })
		}},
		{name: "jobs", maxOperands: math.MaxInt, do: jobs, flags: func(i *invocation, f *flag.FlagSet) {
			f.Func("max-age", "", optionalFlag(&i.maxAge, parseDuration))
		}},
		{name: "forget", minOperands: 1, maxOperands: 1, do: forget},
		{name: "lead", minOperands: 1, maxOperands: 1, runs: true, leads: true, do: lead, flags: func(i *invocation, f *flag.FlagSet) {
			i.holderFlags(f)
			f.StringVar(&i.announce, "announce", "", "")
		}},
		{name: "leader", minOperands: 1, maxOperands: 1, do: leader},
		{name: "deadlocks", do: deadlocks},
		{name: "doctor", do: doctor, flags: func(i *invocation, f *flag.FlagSet) {
			f.BoolVar(&i.fence, "fence", false, "")
		}},
		{name: "watch", minOperands: 1, maxOperands: 1, do: watch, flags: func(i *invocation, f *flag.FlagSet) {
			f.Func("every", "", durationFlag(&i.every))
		}},
		{name: "help", maxOperands: 1, local: true, do: helpFor},
		{name: "version", local: true, do: version},
	}
}

// holderFlags adds the flags that run and lead share.
func (i *invocation) holderFlags(f *flag.FlagSet) {
	f.Func("ttl", "", durationFlag(&i.ttl))
	f.Func("grace", "", nonNegativeDurationFlag(&i.grace))
	f.StringVar(&i.holder, "holder", "", "")
	f.Func("label", "", i.setLabel)
	f.BoolVar(&i.durable, "durable", false, "")
	f.Func("longest-ttl", "", durationFlag(&i.longest))
}

func commandOf(name string) *command {
	all := commands()
	if n := slices.IndexFunc(all, func(c *command) bool { return c.name == name }); n >= 0 {
		return all[n]
	}
	return nil
}

// invocation is one call of the program, as its arguments describe it.
type invocation struct {
	stdin          io.Reader
	stdout, stderr io.Writer

	command  *command // nil: none was named
	operands []string
	argv     []string // what follows "--" of run and lead

	urls    []string
	targets []target // what urls mean
	secrets secrets  // the passwords in urls
	prefix  string
	json    bool
	timeout time.Duration

	owner        string
	ttl, longest time.Duration
	wait         time.Duration // negative: for ever
	grace        time.Duration // negative: the default
	minHold      time.Duration
	conflict     int    // exit code when somebody else has the lock
	quiet        bool   // about somebody else who has the lock
	holder       string // "": the default
	labels       map[string]string
	fence        bool
	durable      bool
	every        time.Duration
	limit        *int            // nil: none
	tick         *time.Duration  // nil: none
	cron         *string         // nil: none
	zone         *time.Location  // nil: none
	scheduled    holdfast.Option // what tick or cron mean; nil: neither is given
	maxAge       *time.Duration  // nil: none
	shared       bool
	announce     string
}

func newInvocation(stdin io.Reader, stdout, stderr io.Writer) *invocation {
	return &invocation{
		stdin: stdin, stdout: stdout, stderr: stderr, timeout: defaultTimeout, ttl: defaultTTL, wait: -1, grace: -1,
		conflict: exitNotAcquired, every: defaultEvery,
	}
}

func (i *invocation) setLabel(text string) error {
	name, value, found := strings.Cut(text, "=")
	if !found || name == "" {
		return errors.New("must be NAME=VALUE")
	}
	if i.labels == nil {
		i.labels = map[string]string{}
	}
	i.labels[name] = value
	return nil
}

// commonFlags adds the flags that all commands have. Values that are set stay.
func (i *invocation) commonFlags(name string) *flag.FlagSet {
	f := flag.NewFlagSet(name, flag.ContinueOnError)
	f.SetOutput(io.Discard)
	f.Func("url", "", func(text string) error { i.urls = append(i.urls, text); return nil })
	f.StringVar(&i.prefix, "prefix", i.prefix, "")
	f.BoolVar(&i.json, "json", i.json, "")
	f.Func("timeout", "", durationFlag(&i.timeout))
	return f
}

// parse reads the arguments. Flags may stand anywhere before "--".
func (i *invocation) parse(args []string) error {
	var behind []string
	n := slices.Index(args, "--")
	if n >= 0 {
		args, behind = args[:n], args[n+1:]
	}
	f := i.commonFlags("holdfast")
	asVersion := f.Bool("version", false, "")
	if err := parseFlags(f, args); err != nil {
		return err
	}
	if *asVersion {
		i.command = commandOf("version")
		return nil
	}
	if f.NArg() == 0 {
		return usage("no command")
	}
	if i.command = commandOf(f.Arg(0)); i.command == nil {
		return usage("unknown command %q", f.Arg(0))
	}
	rest := f.Args()[1:]
	f = i.commonFlags(i.command.name)
	if i.command.flags != nil {
		i.command.flags(i, f)
	}
	var stray error
	for {
		if err := parseFlags(f, rest); err != nil {
			return err
		}
		if f.NArg() == 0 {
			break
		}
		if at := len(rest) - f.NArg(); at > 0 && isBoolValue(f, rest[at-1], rest[at]) {
			stray = usage("%[1]s %[2]s: write %[1]s=%[2]s, or %[2]q would be one more KEY", rest[at-1], rest[at])
		}
		i.operands, rest = append(i.operands, f.Arg(0)), f.Args()[1:]
	}
	if stray != nil && len(i.operands) > 1 {
		return stray
	}
	if i.command.runs {
		i.argv = behind
	} else {
		i.operands = append(i.operands, behind...)
	}
	return i.check(n >= 0)
}

// isBoolValue reports whether an operand looks like the value of the boolean flag before it. 0 and 1 do not:
// keys are often numbers.
func isBoolValue(f *flag.FlagSet, before, operand string) bool {
	known := f.Lookup(strings.TrimLeft(before, "-"))
	if known == nil || !strings.HasPrefix(before, "-") {
		return false
	}
	_, isBool := known.Value.(interface{ IsBoolFlag() bool })
	return isBool && slices.Contains([]string{"true", "false"}, strings.ToLower(operand))
}

func parseFlags(f *flag.FlagSet, args []string) error {
	err := f.Parse(args)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return errHelp
	case err != nil:
		return usage("%v", err)
	}
	return nil
}

// check looks at what the flags do not check themselves.
func (i *invocation) check(dashes bool) error {
	c := i.command
	switch n := len(i.operands); {
	case n > c.maxOperands && c.runs:
		return usage("%s takes one KEY, then -- and the command", c.name)
	case n > c.maxOperands:
		return usage("%s: too many operands", c.name)
	case n < c.minOperands:
		return usage("%s: the %s is missing", c.name, operandOf(c))
	case c.runs && (!dashes || len(i.argv) == 0):
		return usage("%[1]s: the command is missing: %[1]s KEY -- command args...", c.name)
	case i.limit != nil && i.shared:
		return usage("--limit and --shared contradict each other")
	case i.maxAge != nil && *i.maxAge <= 0:
		return usage("--max-age %v: must be positive", *i.maxAge)
	case c.name == "break" && i.owner == "":
		return usage("break: --owner is missing: the OWNER that inspect shows")
	case c.name == "ls" && n == 0 && i.prefix == "":
		return usage("ls needs a PATTERN or --prefix; for all locks on the server: ls '*'")
	case c.name == "watch" && i.every < minEvery:
		return usage("--every %v: must be at least %v", i.every, minEvery)
	case i.timeout <= 0:
		return usage("--timeout %v: must be positive", i.timeout)
	case (i.durable || i.longest != 0) && len(i.urls) < 2:
		return usage("--durable and --longest-ttl are for a majority: several --url")
	}
	for _, operand := range i.operands {
		if operand == "" {
			return usage("%s: the %s is empty", c.name, operandOf(c))
		}
		if serverURL.MatchString(operand) {
			return usage("%s: the %s is the URL of a server: --url is missing before it", c.name, operandOf(c))
		}
	}
	if c.local {
		return nil
	}
	if err := i.resolveSchedule(); err != nil {
		return err
	}
	return i.resolve()
}

// resolveSchedule checks --tick, --cron and --tz, and sets i.scheduled.
func (i *invocation) resolveSchedule() error {
	name := "--tick"
	switch {
	case i.tick != nil && i.cron != nil:
		return usage("--tick and --cron contradict each other")
	case i.zone != nil && i.cron == nil:
		return usage("--tz is for --cron")
	case i.tick != nil:
		i.scheduled = holdfast.EachTick(*i.tick)
	case i.cron != nil:
		schedule, err := parseCron(*i.cron, i.zone)
		if err != nil {
			return usage("--cron %q: %v", *i.cron, err)
		}
		name, i.scheduled = "--cron", holdfast.OnSchedule(schedule)
	default:
		return nil
	}
	if len(i.operands) > 1 || i.limit != nil || i.shared {
		return usage("%s takes one KEY, and no --limit or --shared", name)
	}
	return nil
}

// resolve makes targets of the URLs.
func (i *invocation) resolve() error {
	urls, place := i.urls, "URL %d"
	if len(urls) == 0 {
		urls, place = []string{os.Getenv("REDIS_URL")}, "$REDIS_URL"
		if text, err := unquote(urls[0]); err == nil && text == "" {
			urls[0] = defaultURL
		}
	}
	for n, raw := range urls {
		t, err := parseTarget(raw)
		if err != nil {
			return usage("%s: %w", advice(strings.Replace(place, "%d", strconv.Itoa(n+1), 1)), err)
		}
		i.targets = append(i.targets, t)
		for _, secret := range t.secrets {
			i.secrets.add(secret)
		}
	}
	return nil
}

func operandOf(c *command) string {
	switch c.name {
	case "ls":
		return "PATTERN"
	case "watch":
		return "KEY or PATTERN"
	case "help":
		return "COMMAND"
	}
	return "KEY"
}
