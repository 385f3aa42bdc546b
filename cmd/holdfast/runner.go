package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/child"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/redlock"
)

const (
	// silence is how often it is looked at in a wait whether the servers answer.
	silence = 2 * time.Second

	// killSpare is what a SIGKILL may take.
	killSpare = 100 * time.Millisecond

	signalBuffer = 16
)

// runner is what run and lead share: it waits for locks, and runs the command under them.
type runner struct {
	i       *invocation
	path    string // of the command
	locker  *holdfast.Locker
	clients []redis.UniversalClient
	signals chan os.Signal
	granted chan *child.Supervisor // from supervise to await
	ended   chan error             // and back: the command's exit status
}

// withRunner calls do, whose context ends if a signal comes while no command runs. do must release
// what it takes: Close would wait for that.
func (i *invocation) withRunner(ctx context.Context, do func(*runner, context.Context) error) (err error) {
	r := &runner{i: i, signals: make(chan os.Signal, signalBuffer), granted: make(chan *child.Supervisor), ended: make(chan error)}
	if r.path, err = exec.LookPath(i.argv[0]); err != nil {
		return i.cannotRun(err)
	}
	r.locker, r.clients, err = i.lockerForRun()
	defer closeAll(r.clients)
	if err != nil {
		return err
	}
	defer func() { _ = r.locker.Close() }() // the locks have been released before

	child.CatchSIGPIPE()
	child.NotifyUnlessIgnored(r.signals, child.TerminatingSignals)
	defer signal.Stop(r.signals)
	return i.explain(ctx, r.await(ctx, do), i.targets...)
}

// await is the only reader of the signals: it runs do beside itself, and the command when do asks for that.
func (r *runner) await(ctx context.Context, do func(*runner, context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { // ends with ctx
		if err := r.checkNesting(ctx); err != nil {
			done <- err
			return
		}
		r.reportWait(ctx)
		done <- do(r, ctx)
	}()
	timer := time.NewTimer(silence)
	defer timer.Stop()
	told, notes := display.Advice(""), make(chan display.Advice, 1)
	for {
		select {
		case err := <-done:
			return err
		case s := <-r.granted:
			child.NotifyUnlessIgnored(r.signals, child.OtherSignals)
			status := r.run(s)
			if exitCode(status) == exitNoCommand { // from the kernel, or from env in the #! line
				if problem := child.ShebangProblem(r.path); problem != "" {
					r.i.warnf("%s", problem)
				}
			}
			if r.ended <- status; !runsAgain(s, status) {
				return <-done
			}
		case sig := <-r.signals:
			if slices.Contains(child.TerminatingSignals, sig) {
				cancel()
				<-done
				return signalled(sig)
			}
		case <-timer.C:
			go func(first bool) { notes <- r.unreachable(ctx, first) }(told == "") // ends with the clients' timeouts
		case note := <-notes:
			if (note == "") != (told == "") {
				r.i.warnf("still waiting: %s", cmp.Or(note, "all servers answer again"))
			}
			told = note
			timer.Reset(silence)
		}
	}
}

// supervise runs the command under locks, whose common context is held, and returns its exit status. It
// returns no supervisor if held has ended before.
func (r *runner) supervise(held context.Context, locks ...*holdfast.Lock) (*child.Supervisor, error) {
	i := r.i
	s := &child.Supervisor{
		Argv: i.argv, Env: environment(locks), Stdin: i.stdin, Stdout: i.stdout, Stderr: i.stderr,
		Owner: locks[0].Owner(), Held: held, Leads: i.command.leads, Signals: r.signals, Grace: i.graceOf(), Warnf: i.warnf,

		// WithMaxHold cannot do this job. With several keys it counts the wait for the later ones. It also stops the renewals
		// at the limit, so the lock could expire while the command's programs are still using a long --grace.
		MaxHold: i.maxHold,
		OnLimit: func() {
			i.warnf("the command has reached its time limit (--max-hold %v); sending SIGTERM to the command, SIGKILL after %v", i.maxHold, i.graceOf())
		},
	}
	s.OnLoss = func() {
		loss := message(context.Cause(held))
		if s.TimedOut {
			i.warnf("%s (the command had not stopped yet, and may have overlapped with another holder, so check its results)", loss)
			return
		}
		i.warnf("%s; sending SIGTERM to the command, SIGKILL after %v", loss, i.graceOf())
	}
	select {
	case r.granted <- s:
		return s, <-r.ended
	case <-held.Done():
		return nil, context.Cause(held)
	}
}

// errTimeLimit is the status of a command that --max-hold has stopped. It has the exit code of a loss, but its locks are still held.
var errTimeLimit error = &exitError{code: exitLost}

// run runs the command of s, and returns its exit status as an error.
func (r *runner) run(s *child.Supervisor) error {
	ended, err := s.Run(r.path)
	switch {
	case err != nil:
		return r.i.cannotRun(err)
	case s.Lost:
		return &exitError{code: exitLost}
	case s.TimedOut:
		return errTimeLimit
	case ended.Err != nil:
		return &exitError{code: exitFailed, err: ended.Err}
	case ended.Signal != nil:
		return signalled(ended.Signal)
	}
	return exitStatus(ended.Code)
}

// runsAgain reports whether the command is a leader's, and is to run again after it has ended with status.
func runsAgain(s *child.Supervisor, status error) bool {
	return s.Leads && status != nil && !s.Final && exitCode(status) != exitCode(signalled(syscall.SIGHUP))
}

// unreachable reports which servers do not reply, and with withCause also why.
func (r *runner) unreachable(ctx context.Context, withCause bool) display.Advice {
	var all []string
	for n, c := range r.clients {
		err := c.Ping(ctx).Err()
		if err == nil || redis.HasErrorPrefix(err, "NOPERM") { // locks need no PING
			continue
		}
		t := r.i.targets[n]
		text := r.i.secrets.Redact(fmt.Sprintf("%s: %v", t.Name, err))
		if withCause {
			if cause := t.Cause(ctx, err, r.i.timeout, r.i.secrets); cause != "" {
				text = fmt.Sprintf("%s (%s)", cause, text)
			}
		}
		all = append(all, text)
	}
	return display.Advice(strings.Join(all, "; "))
}

// lockerForRun makes the Locker. The clients are to be closed, also with an error.
func (i *invocation) lockerForRun() (l *holdfast.Locker, clients []redis.UniversalClient, err error) {
	// The margin is the time between the end of validity and the earliest end of the lease:
	// with room for the grace the command has ended before the lock can be somebody else's.
	margin := max(i.ttl/10, min(i.graceOf()+killSpare, i.ttl/2))
	opts := []holdfast.Option{
		holdfast.WithPrefix(i.prefix), holdfast.WithTTL(i.ttl), holdfast.WithMargin(margin),
		holdfast.WithMaxHold(holdfast.Unlimited),
		holdfast.WithLogger(slog.New(slog.DiscardHandler)), // the command reports all that itself
		holdfast.WithObserver(holdfast.Observer{JobWarned: i.warnOfTick}),
	}
	if i.wait >= 0 {
		opts = append(opts, holdfast.WithWait(i.wait))
	}
	if i.holder != "" {
		opts = append(opts, holdfast.WithHolder(i.holder))
	}
	if i.minHold != 0 {
		opts = append(opts, holdfast.WithMinHold(i.minHold))
	}
	if i.limit != nil {
		opts = append(opts, holdfast.WithLimit(*i.limit))
	}
	if i.shared {
		opts = append(opts, holdfast.Shared())
	}
	for _, t := range i.targets {
		clients = append(clients, t.Open(i.timeout))
	}
	if len(clients) == 1 {
		if i.fence {
			opts = append(opts, holdfast.WithFencing(fencing.ClockFloor)) // one server may lose its counters
		}
		l, err = holdfast.New(clients[0], append(opts, holdfast.WithLabels(i.labels))...)
		return l, clients, err
	}
	if i.fence {
		opts = append(opts, holdfast.WithFencing())
	}
	if len(i.labels) > 0 {
		opts = append(opts, holdfast.WithLabels(i.labels))
	}
	if len(clients)%2 == 0 {
		i.warnf("use an odd number of servers: %d servers are no safer than %d, because locks survive the same number of server failures",
			len(clients), len(clients)-1)
	}
	if i.durable {
		opts = append(opts, redlock.WithDurableInstances())
	}
	if i.longest != 0 {
		opts = append(opts, redlock.WithLongestTTL(i.longest))
	}
	if i.nodeTimeout != nil {
		opts = append(opts, redlock.WithNodeTimeout(*i.nodeTimeout))
	}
	l, err = redlock.New(clients, opts...)
	return l, clients, err
}

func closeAll(clients []redis.UniversalClient) {
	for _, c := range clients {
		_ = c.Close() // there is nothing left to do with it
	}
}

// graceOf is how long the command may take to end when the lock is lost.
func (i *invocation) graceOf() time.Duration {
	if i.grace >= 0 {
		return i.grace
	}
	return min(defaultGrace, i.ttl/3)
}

// cannotRun is the error for a command that cannot be started.
func (i *invocation) cannotRun(err error) error {
	code := exitCannotRun
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		code = exitNoCommand
		if strings.HasSuffix(i.argv[0], "\r") {
			err = fmt.Errorf("%w; the name ends with a carriage return (CR): convert the calling script from CRLF to LF", err)
		}
	}
	return &exitError{code: code, err: fmt.Errorf("%s: %w", i.command.name, err)}
}

// lockVariable matches what environment sets. If it is inherited, it is another lock's.
var lockVariable = regexp.MustCompile(`^HOLDFAST_(KEY|OWNER|TOKEN|SLOT|TICK|HELD)(_[0-9]+)?=`)

// environment is that of the command.
func environment(locks []*holdfast.Lock) []string {
	env := slices.DeleteFunc(os.Environ(), lockVariable.MatchString)
	add := func(suffix string, lock *holdfast.Lock) {
		env = append(env, "HOLDFAST_KEY"+suffix+"="+lock.Key(), "HOLDFAST_OWNER"+suffix+"="+lock.Owner())
		if lock.Token() != 0 {
			env = append(env, "HOLDFAST_TOKEN"+suffix+"="+strconv.FormatInt(int64(lock.Token()), 10))
		}
		if len(lock.Slots()) > 0 {
			env = append(env, "HOLDFAST_SLOT"+suffix+"="+strconv.Itoa(lock.Slot()))
		}
	}
	if tick := holdfast.TickFrom(locks[0].Context()); !tick.IsZero() {
		env = append(env, "HOLDFAST_TICK="+tick.UTC().Format(time.RFC3339Nano))
	}
	env = append(env, heldEntry(locks))
	add("", locks[0])
	if len(locks) > 1 {
		for n, lock := range locks {
			add("_"+strconv.Itoa(n+1), lock)
		}
	}
	return env
}
