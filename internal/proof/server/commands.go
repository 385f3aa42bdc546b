package server

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-go/holdfast/internal/memredis"
)

// replyError is an error that a server replies.
type replyError string

func (e replyError) Error() string { return string(e) }

const (
	wrongType = replyError("WRONGTYPE Operation against a key holding the wrong kind of value")
	notNumber = replyError("ERR value is not an integer or out of range")
)

// do runs one command on the keys of the call under way.
func (m *Machine) do(args []string) any {
	name, rest := strings.ToUpper(args[0]), args[1:]
	switch name {
	case "TIME":
		return []any{strconv.FormatInt(int64(m.now.Seconds()), 10), strconv.FormatInt(m.now.Microseconds()%1e6, 10)}
	case "PUBLISH", "SPUBLISH":
		m.told = append(m.told, rest[1])
		return int64(0)
	case "PUBSUB":
		return []any{rest[1], int64(0)}
	case "DEL":
		return int64(len(slices.DeleteFunc(rest, func(key string) bool { return !m.keys.remove(key) })))
	case "EXISTS", "PTTL", "PEXPIRE", "PERSIST":
		return m.any(name, rest)
	}
	command := commands[name]
	if command.do == nil {
		return replyError("ERR unknown command " + name)
	}
	v := m.keys.find(rest[0])
	if v != nil && v.kind != command.kind && name != "SET" {
		return wrongType
	}
	if v == nil {
		v = &value{key: rest[0], kind: command.kind}
	}
	return command.do(m, *v, rest[1:])
}

// any runs a command on a key of any type.
func (m *Machine) any(name string, args []string) any {
	v := m.keys.find(args[0])
	switch {
	case v == nil && name == "PTTL":
		return int64(-2)
	case v == nil:
		return int64(0)
	case name == "PTTL" && v.end == 0:
		return int64(-1)
	case name == "PTTL":
		return v.end - m.millis()
	case name == "PERSIST" && v.end == 0:
		return int64(0)
	case name == "PERSIST":
		v.end = 0
	case name == "PEXPIRE":
		ms, err := strconv.ParseInt(args[1], 10, 64)
		if err != nil {
			return notNumber
		}
		if v.end = m.millis() + ms; ms <= 0 {
			m.keys.remove(args[0])
		}
	}
	return int64(1)
}

// command is one on a key of one type. do gets the key as it is, or an empty one.
type command struct {
	kind kind
	do   func(m *Machine, v value, args []string) any
}

var commands = map[string]command{
	"GET":      {text, get},
	"GETRANGE": {text, getrange},
	"SET":      {text, set},
	"INCR":     {text, incr},

	"HGET": {hash, func(_ *Machine, v value, args []string) any {
		if i := v.index(args[0]); i >= 0 {
			return v.fields[i].text
		}
		return nil
	}},
	"HGETALL": {hash, func(_ *Machine, v value, _ []string) any {
		all := []any{}
		for _, f := range v.fields {
			all = append(all, f.name, f.text)
		}
		return all
	}},
	"HSET": {hash, hset},
	"HDEL": {hash, (*Machine).drop},

	"ZADD":    {queue, zadd},
	"ZCARD":   {queue, func(_ *Machine, v value, _ []string) any { return int64(len(v.fields)) }},
	"ZPOPMIN": {queue, zpopmin},
	"ZRANGE":  {queue, zrange},
	"ZRANK": {queue, func(_ *Machine, v value, args []string) any {
		if i := v.index(args[0]); i >= 0 {
			return int64(i)
		}
		return nil
	}},
	"ZREM": {queue, (*Machine).drop},
	"ZSCORE": {queue, func(_ *Machine, v value, args []string) any {
		if i := v.index(args[0]); i >= 0 {
			return number(v.fields[i].score)
		}
		return nil
	}},
}

func get(m *Machine, v value, _ []string) any {
	if m.keys.find(v.key) == nil {
		return nil
	}
	return v.text
}

// getrange knows what the scripts ask: from the beginning.
func getrange(_ *Machine, v value, args []string) any {
	last, err := strconv.Atoi(args[1])
	if err != nil || args[0] != "0" {
		return notNumber
	}
	return v.text[:min(len(v.text), last+1)]
}

func set(m *Machine, v value, args []string) any {
	exists := m.keys.find(v.key) != nil
	v = value{key: v.key, kind: text, text: args[0]}
	for i := 1; i < len(args); i++ {
		switch strings.ToUpper(args[i]) {
		case "NX":
			if exists {
				return nil
			}
		case "PX":
			i++
			ms, err := strconv.ParseInt(args[i], 10, 64)
			if err != nil || ms <= 0 {
				return replyError("ERR invalid expire time in 'set' command")
			}
			v.end = m.millis() + ms
		default:
			return replyError("ERR syntax error")
		}
	}
	m.keys.put(v)
	return memredis.Status("OK")
}

func incr(m *Machine, v value, _ []string) any {
	n, err := strconv.ParseInt(cmp.Or(v.text, "0"), 10, 64)
	if err != nil || n == math.MaxInt64 {
		return notNumber
	}
	v.text = strconv.FormatInt(n+1, 10)
	m.keys.put(v)
	return n + 1
}

// index returns the place of a field, or -1.
func (v *value) index(name string) int {
	return slices.IndexFunc(v.fields, func(f field) bool { return f.name == name })
}

// store keeps a key with new fields, or deletes one that has none.
func (m *Machine) store(v value, fields []field) {
	if v.fields = fields; len(fields) == 0 {
		m.keys.remove(v.key)
		return
	}
	m.keys.put(v)
}

func (m *Machine) drop(v value, names []string) any {
	kept := slices.DeleteFunc(slices.Clone(v.fields), func(f field) bool { return slices.Contains(names, f.name) })
	dropped := len(v.fields) - len(kept)
	if dropped > 0 {
		m.store(v, kept)
	}
	return int64(dropped)
}

func hset(m *Machine, v value, args []string) any {
	fields, added := slices.Clone(v.fields), int64(0)
	for i := 0; i+1 < len(args); i += 2 {
		f := field{name: args[i], text: args[i+1]}
		if at := v.index(f.name); at >= 0 {
			fields[at] = f
		} else {
			fields = append(fields, f)
			added++
		}
	}
	slices.SortFunc(fields, func(a, b field) int { return cmp.Compare(a.name, b.name) })
	m.store(v, fields)
	return added
}

func zadd(m *Machine, v value, args []string) any {
	score, err := strconv.ParseFloat(args[0], 64)
	if err != nil {
		return replyError("ERR value is not a valid float")
	}
	added := int64(0)
	if v.index(args[1]) < 0 {
		added = 1
	}
	fields := slices.DeleteFunc(slices.Clone(v.fields), func(f field) bool { return f.name == args[1] })
	fields = append(fields, field{name: args[1], score: score})
	slices.SortFunc(fields, func(a, b field) int {
		return cmp.Or(cmp.Compare(a.score, b.score), cmp.Compare(a.name, b.name))
	})
	m.store(v, fields)
	return added
}

func zpopmin(m *Machine, v value, _ []string) any {
	if len(v.fields) == 0 {
		return []any{}
	}
	first := v.fields[0]
	m.store(v, slices.Clone(v.fields[1:]))
	return []any{first.name, number(first.score)}
}

// zrange knows what the scripts ask: from one rank to another, counted from the end if negative.
func zrange(_ *Machine, v value, args []string) any {
	from, err := strconv.Atoi(args[0])
	to, err2 := strconv.Atoi(args[1])
	if err != nil || err2 != nil {
		return notNumber
	}
	if from < 0 {
		from = max(0, len(v.fields)+from)
	}
	if to < 0 {
		to += len(v.fields)
	}
	list := []any{}
	for i := from; i <= to && i < len(v.fields); i++ {
		list = append(list, v.fields[i].name)
		if len(args) > 2 {
			list = append(list, number(v.fields[i].score))
		}
	}
	return list
}

// number formats a score as Redis does, for whole numbers.
func number(score float64) string { return fmt.Sprintf("%.17g", score) }
