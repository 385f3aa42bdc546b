// Package server runs the library's own Lua scripts on Redis servers that are values: what a
// server knows is a small immutable State, so that all that can happen to it can be tried
// from each point. What a script does to a state is computed once and remembered.
//
// It knows the commands that the scripts use, and TestLikeRedis compares it with a real server.
package server

import (
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast/internal/memredis"
)

// State is what a server knows: its keys and when they end. The zero State is that of an empty one. States of
// one Machine are equal if they hold the same.
type State int32

// Call is a script with its keys and arguments.
type Call int32

// Outcome is what came of a call.
type Outcome struct {
	After State
	Reply any      // int64, string, nil, []any, or an error
	Told  []string // messages that were published
}

// Machine runs scripts. It is not safe for concurrent use.
type Machine struct {
	lua      *memredis.Interpreter
	calls    []call
	callIDs  map[string]Call
	states   []keyspace
	stateIDs map[string]State
	outcomes map[question]Outcome
	later    map[question]State

	// What follows is of the call under way.
	keys keyspace
	now  time.Duration
	told []string
}

type call struct {
	script     memredis.Script
	keys, args []string
}

type question struct {
	at   State
	call Call
	now  time.Duration
}

// New returns a Machine.
func New() *Machine {
	m := &Machine{}
	m.lua = memredis.NewInterpreter(m.do)
	m.Reset()
	return m
}

// Reset forgets all States and Calls. Scripts stay compiled.
func (m *Machine) Reset() {
	m.calls, m.callIDs = nil, map[string]Call{}
	m.states, m.stateIDs = make([]keyspace, 1), map[string]State{"": 0}
	m.outcomes, m.later = map[question]Outcome{}, map[question]State{}
}

// Call prepares a call of a script.
func (m *Machine) Call(text string, keys, args []string) Call {
	script := m.lua.Compile(text)
	id := fmt.Sprintf("%p %q %q", script, keys, args)
	if c, ok := m.callIDs[id]; ok {
		return c
	}
	c := Call(len(m.calls))
	m.calls = append(m.calls, call{script, keys, args})
	m.callIDs[id] = c
	return c
}

// Run makes a call on a server that is at a state, when its clock shows now, as Unix time.
func (m *Machine) Run(at State, now time.Duration, c Call) Outcome {
	q := question{at, c, now}
	if o, ok := m.outcomes[q]; ok {
		return o
	}
	m.keys, m.now, m.told = m.states[at].copy(), now, nil
	m.keys.expire(m.millis())
	reply := m.lua.Run(m.calls[c].script, m.calls[c].keys, m.calls[c].args)
	o := Outcome{m.intern(m.keys), reply, m.told}
	m.outcomes[q] = o
	return o
}

// Later returns what is left of a state when the server's clock shows now.
func (m *Machine) Later(at State, now time.Duration) State {
	q := question{at: at, now: now}
	after, ok := m.later[q]
	if !ok {
		keys := m.states[at].copy()
		keys.expire(now.Milliseconds())
		after = m.intern(keys)
		m.later[q] = after
	}
	return after
}

// Sooner returns a state in which all that ends does so by earlier: for servers whose clock stands at now while
// leases end.
func (m *Machine) Sooner(at State, now, by time.Duration) State {
	q := question{at: at, call: Call(-by.Milliseconds()), now: now}
	after, ok := m.later[q]
	if !ok {
		keys := m.states[at].copy()
		keys.expire((now + by).Milliseconds())
		for i := range keys {
			if keys[i].end != 0 {
				keys[i].end -= by.Milliseconds()
			}
		}
		after = m.intern(keys)
		m.later[q] = after
	}
	return after
}

// Get returns a string key, "" if there is none.
func (m *Machine) Get(at State, key string) string {
	if v := m.states[at].find(key); v != nil {
		return v.text
	}
	return ""
}

// Text tells a state to people.
func (m *Machine) Text(at State) string { return m.states[at].String() }

// States is how many there are.
func (m *Machine) States() int { return len(m.states) }

func (m *Machine) intern(keys keyspace) State {
	id := keys.String()
	s, ok := m.stateIDs[id]
	if !ok {
		s = State(len(m.states))
		m.states = append(m.states, keys)
		m.stateIDs[id] = s
	}
	return s
}

func (m *Machine) millis() int64 { return m.now.Milliseconds() }
