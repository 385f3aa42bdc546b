// Package server runs the library's own Lua scripts on Redis servers that are values: what a
// server knows is a small immutable State, so that all that can happen to it can be tried
// from each point. What a script does to a state is computed once and remembered.
//
// The commands are those of memredis, and TestLikeRedis compares them with a real server.
package server

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/memredis"
)

// State is what a server knows: its keys and when they end. The zero State is that of an empty one. States of
// one Machine are equal if they hold the same.
type State int32

// Call is a script with its keys and arguments.
type Call int32

// RunID tells servers apart, for scripts that ask INFO. It is no part of a State, because a replica does not inherit it.
type RunID uint8

// String returns the run_id that INFO reports.
func (id RunID) String() string { return fmt.Sprintf("run%03d", uint8(id)) }

// Outcome is what came of a call.
type Outcome struct {
	After State
	Reply any      // int64, string, nil, []any, or an error
	Told  []string // messages that were published
}

// Machine runs scripts. It is not safe for concurrent use.
type Machine struct {
	// Channels have one receiver each, and others none. Set it before the first call runs.
	Channels []string

	calls    []call
	callIDs  map[[2]string]Call
	states   []memredis.Keyspace
	stateIDs map[string]State
	outcomes map[question]Outcome
	aged     map[aging]State
}

type call struct {
	script     string
	keys, args []string
}

type question struct {
	at   State
	call Call
	now  time.Duration
	id   RunID
}

type aging struct {
	at      State
	now, by time.Duration
}

// New returns a Machine.
func New() *Machine {
	m := &Machine{callIDs: map[[2]string]Call{}, stateIDs: map[string]State{}, outcomes: map[question]Outcome{}, aged: map[aging]State{}}
	m.intern(memredis.Keyspace{})
	return m
}

// Call prepares a call of a script.
func (m *Machine) Call(script string, keys, args []string) Call {
	id := [2]string{script, fmt.Sprintf("%q %q", keys, args)}
	if c, ok := m.callIDs[id]; ok {
		return c
	}
	c := Call(len(m.calls))
	m.calls = append(m.calls, call{script, keys, args})
	m.callIDs[id] = c
	return c
}

// Run makes a call on a server that is at a state, when its clock shows now, as Unix time.
func (m *Machine) Run(at State, now time.Duration, c Call) Outcome { return m.RunOn(0, at, now, c) }

// RunOn is Run on the server with a run_id.
func (m *Machine) RunOn(id RunID, at State, now time.Duration, c Call) Outcome {
	q := question{at, c, now, id}
	if o, ok := m.outcomes[q]; ok {
		return o
	}
	var told []string
	keys := maps.Clone(m.states[at])
	keys.Expire(now)
	reply := memredis.Eval(m.calls[c].script, m.calls[c].keys, m.calls[c].args, func(name string, args ...string) any {
		switch name {
		case "PUBLISH", "SPUBLISH":
			if args[1] != "" { // which only counts the receivers
				told = append(told, args[1])
			}
			if slices.Contains(m.Channels, args[0]) {
				return int64(1)
			}
			return int64(0)
		case "INFO":
			return "# Server\r\nrun_id:" + id.String() + "\r\n"
		case "PUBSUB":
			return []any{args[1], int64(0)}
		}
		return keys.Do(now, name, args...)
	})
	o := Outcome{m.intern(keys), reply, told}
	m.outcomes[q] = o
	return o
}

// Later returns what is left of a state when the server's clock shows now.
func (m *Machine) Later(at State, now time.Duration) State { return m.Sooner(at, now, 0) }

// Sooner returns a state in which all that ends does so by earlier: for servers whose clock stands at now while
// leases end.
func (m *Machine) Sooner(at State, now, by time.Duration) State {
	q := aging{at, now, by}
	after, ok := m.aged[q]
	if !ok {
		keys := maps.Clone(m.states[at])
		keys.Expire(now + by)
		for key, v := range keys {
			v.End = max(0, v.End-by)
			keys[key] = v
		}
		after = m.intern(keys)
		m.aged[q] = after
	}
	return after
}

// Get returns a string key, "" if there is none.
func (m *Machine) Get(at State, key string) string { return m.states[at][key].Text }

// Text tells a state to people.
func (m *Machine) Text(at State) string { return m.states[at].String() }

func (m *Machine) intern(keys memredis.Keyspace) State {
	id := keys.String()
	s, ok := m.stateIDs[id]
	if !ok {
		s = State(len(m.states))
		m.states = append(m.states, keys)
		m.stateIDs[id] = s
	}
	return s
}
