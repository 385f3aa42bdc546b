package history

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// Lock is what a Log needs of a lock. *holdfast.Lock is one.
type Lock interface {
	// Err is nil only while the lock is valid.
	Err() error
	Release() error
	Token() fencing.Token
	Owner() string
}

// Log records the calls of one process. It is safe for concurrent use. Each event is
// written at once, by one call of Write, so that a process that is killed leaves all that
// it has done.
type Log struct {
	process string
	calls   atomic.Int64

	mu   sync.Mutex
	w    io.Writer
	keys map[string]string // by owner
	err  error
}

// NewLog returns a Log that writes to w, such as a file opened with os.O_APPEND, which
// several processes may share. process must be different in each of those that run at the same time.
func NewLog(w io.Writer, process string) *Log {
	l := &Log{process: process, w: w, keys: map[string]string{}}
	l.calls.Store(int64(now())) // a process that is started again repeats no number
	return l
}

// now is the time on the clock that the processes share; in a bubble of testing/synctest
// its virtual time, by which everything happens there.
func now() time.Duration {
	if t := time.Now(); t == t.Round(0) { // there it has no monotonic reading
		return time.Duration(t.UnixNano())
	}
	return machineTime()
}

// Err returns the first error of the writer: then events are missing.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// add writes an event. The moment of a call's beginning is taken before the call, and that of
// its outcome after it, so what is recorded is never shorter than what happened.
func (l *Log) add(e Event) {
	e.At, e.Wall = now(), time.Now()
	l.put(e)
}

// put writes an event whose time is known.
func (l *Log) put(e Event) {
	e.Process = l.process
	line, err := json.Marshal(e)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		_, err = l.w.Write(append(line, '\n'))
	}
	if err != nil && l.err == nil {
		l.err = fmt.Errorf("history: an event is lost: %w", err)
	}
}

// begin records that a call begins.
func (l *Log) begin(e Event) Event {
	e.Call, e.Stage = l.calls.Add(1), invoke
	l.add(e)
	return e
}

// end records the outcome of a call.
func (l *Log) end(e Event, stage string, err error) {
	e.Stage = stage
	if err != nil {
		e.Text = err.Error()
	}
	l.add(e)
}

// Acquire runs acquire, which takes the lock of key, and records it. It returns what acquire does.
// Only locks that were taken by it can be given to Check and Release.
func Acquire[L Lock](l *Log, key string, take func() (L, error)) (L, error) {
	e := l.begin(Event{What: acquire, Key: key})
	k, err := take()
	switch {
	case err == nil:
		e.Owner, e.Token = k.Owner(), int64(k.Token())
		l.mu.Lock()
		l.keys[e.Owner] = key
		l.mu.Unlock()
		l.end(e, ok, nil)
	case errors.Is(err, holdfast.ErrNotAcquired):
		l.end(e, fail, err)
	default:
		l.end(e, info, err)
	}
	return k, err
}

func (l *Log) keyOf(owner string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.keys[owner]
}

// Check asks k.Err, records it and returns it.
func (l *Log) Check(k Lock) error {
	e := l.begin(Event{What: check, Key: l.keyOf(k.Owner()), Owner: k.Owner()})
	err := k.Err()
	l.end(e, stageOf(err, err), err)
	return err
}

// Release releases k, records it and returns what came of it.
func (l *Log) Release(k Lock) error {
	e := l.begin(Event{What: release, Key: l.keyOf(k.Owner()), Owner: k.Owner()})
	err := k.Release()
	l.end(e, stageOf(err, holdfast.ErrLost), err)
	return err
}

// stageOf says what an error means: definite is one that surely says no.
func stageOf(err, definite error) string {
	switch {
	case err == nil:
		return ok
	case errors.Is(err, definite):
		return fail
	}
	return info
}

// Enter runs fn, which shows the token to a resource, and records it. It returns what fn
// does. An error that is a fencing.ErrStale is a refusal; after any other it may have been
// done, or may yet be. So it is with Write and Update.
func (l *Log) Enter(resource string, token fencing.Token, fn func() error) error {
	return l.change(Event{What: enter, Key: resource, Token: int64(token)}, fn)
}

// Write runs fn, which writes value to a resource under the token, whatever is there.
func (l *Log) Write(resource string, token fencing.Token, value string, fn func() error) error {
	return l.change(Event{What: write, Key: resource, Token: int64(token), Value: value}, fn)
}

func (l *Log) change(e Event, fn func() error) error {
	e = l.begin(e)
	err := fn()
	l.end(e, stageOf(err, fencing.ErrStale), err)
	return err
}

// Update runs fn, which changes a resource in one step under the token, and returns what it
// has found there and what it has written in its place.
func (l *Log) Update(resource string, token fencing.Token, fn func() (saw, wrote string, err error)) error {
	e := l.begin(Event{What: update, Key: resource, Token: int64(token)})
	var err error
	e.Saw, e.Value, err = fn()
	l.end(e, stageOf(err, fencing.ErrStale), err)
	return err
}

// Read runs fn, which reads a resource, records it and returns what fn does.
func (l *Log) Read(resource string, fn func() (string, error)) (string, error) {
	e := l.begin(Event{What: read, Key: resource})
	var err error
	e.Value, err = fn()
	l.end(e, stageOf(err, nil), err)
	return e.Value, err
}
