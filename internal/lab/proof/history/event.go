// Package history records what processes did with locks and with what the locks protect,
// and judges it afterwards, without any knowledge of how locks work.
//
// Each process has a Log, to which it writes an event before and after each call, one
// JSON line each. The events carry readings of a clock that all processes of a machine
// share, so those of several processes can be read as one history (Load) and judged
// (Judge).
//
//	log := history.NewLog(file, "worker-1")
//	lock, err := history.Acquire(log, "order:1", func() (*holdfast.Lock, error) {
//		return locker.Acquire(ctx, "order:1")
//	})
//	...
//	err = log.Enter("stock", lock.Token(), func() error { ... })
//	err = log.Check(lock)        // in place of lock.Err()
//	err = log.Write("stock", lock.Token(), "41", func() error { ... })
//	err = log.Release(lock)      // in place of lock.Release()
//
//	events, err := history.Load(file1, file2)
//	err = history.Judge(events, time.Minute).Err()
//
// # What is claimed
//
// The judge holds the library to what it promises, and to no more. A holder's belief is
// what Lock.Err says, and that is nil only while the lock is valid; so a lock was surely
// held from the return of Acquire to the moment at which Err was called that returned
// nil, or Release. What a holder did without asking proves nothing: a process that is
// paused and goes on believes what it hears at its first question. Two locks of one key
// that were surely held at the same moment break the promise, and nothing else does.
package history

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Event is one line of a history: a call begins, or its outcome.
type Event struct {
	At      time.Duration `json:"at"`   // on the clock that the processes share, in ns
	Wall    time.Time     `json:"wall"` // for people
	Process string        `json:"process"`
	Call    int64         `json:"call"`  // joins the events of one call
	What    string        `json:"what"`  // acquire, check, release, enter, write, update or read
	Stage   string        `json:"stage"` // invoke, ok, fail (it did surely nothing, or: not held) or info (not known)
	Key     string        `json:"key,omitempty"`
	Owner   string        `json:"owner,omitempty"`
	Token   int64         `json:"token,omitempty"`
	Value   string        `json:"value,omitempty"` // written or read
	Saw     string        `json:"saw,omitempty"`   // what an update found
	Text    string        `json:"text,omitempty"`  // an error
}

// String tells the event to people.
func (e Event) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s %s %s", e.Wall.Format("15:04:05.000000"), e.Process, e.What, e.Stage)
	for _, part := range []struct{ name, value string }{
		{"", e.Key}, {"token ", numberOf(e.Token)}, {"found ", e.Saw}, {"value ", e.Value}, {"owner ", e.Owner}, {"", e.Text},
	} {
		if part.value != "" {
			b.WriteString(", " + part.name + part.value)
		}
	}
	return b.String()
}

func numberOf(token int64) string {
	if token == 0 {
		return ""
	}
	return strconv.FormatInt(token, 10)
}

// Stages of a call.
const (
	invoke = "invoke"
	ok     = "ok"
	fail   = "fail"
	info   = "info"
)

// What calls do.
const (
	acquire = "acquire"
	check   = "check"
	release = "release"
	enter   = "enter"
	write   = "write"
	update  = "update"
	read    = "read"
)

// Load reads the events of several logs and returns them in the order in which they
// happened. The last line of a log may be incomplete: its process may have been killed.
func Load(logs ...io.Reader) ([]Event, error) {
	var events []Event
	for i, log := range logs {
		r := bufio.NewReader(log)
		for n := 1; ; n++ {
			line, err := r.ReadBytes('\n')
			if errors.Is(err, io.EOF) {
				break
			}
			var e Event
			if err == nil && len(bytes.TrimSpace(line)) > 0 {
				err = json.Unmarshal(line, &e)
			}
			if err != nil {
				return nil, fmt.Errorf("history: log %d, line %d: %w", i+1, n, err)
			}
			if e.What != "" {
				events = append(events, e)
			}
		}
	}
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(a.At, b.At) })
	return events, nil
}
