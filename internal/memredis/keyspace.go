package memredis

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

var (
	errWrongType = errors.New("WRONGTYPE Operation against a key holding the wrong kind of value")
	errNotNumber = errors.New("ERR value is not an integer or out of range")
)

// kind is the type of a key.
type kind byte

const (
	missing kind = 0
	plain   kind = 's'
	hash    kind = 'h'
	sorted  kind = 'z'
)

// Value is what a key holds.
type Value struct {
	Text string
	End  time.Duration // as Unix time; 0: it does not expire

	kind   kind
	fields []field // by score and name; replaced, never changed, so that copies can share them
}

// Keyspace is all keys of a server. maps.Clone makes an independent copy.
type Keyspace map[string]Value

// Expire deletes the keys that have ended by now.
func (k Keyspace) Expire(now time.Duration) {
	maps.DeleteFunc(k, func(_ string, v Value) bool { return v.expired(now) })
}

func (v Value) expired(now time.Duration) bool { return v.End != 0 && v.End <= now }

// String is different for each Keyspace.
func (k Keyspace) String() string {
	var b strings.Builder
	for _, key := range slices.Sorted(maps.Keys(k)) {
		v := k[key]
		fmt.Fprintf(&b, "%s %c %q", key, v.kind, v.Text)
		for _, f := range v.fields {
			fmt.Fprintf(&b, " %q=%q/%.0f", f.name, f.text, f.score)
		}
		fmt.Fprintf(&b, " until %d; ", v.End)
	}
	return b.String()
}

// Do runs a command, named in capitals, at the Unix time now. It knows those that the library's scripts use.
func (k Keyspace) Do(now time.Duration, name string, args ...string) any {
	switch name {
	case "TIME":
		return []any{strconv.FormatInt(int64(now/time.Second), 10), strconv.FormatInt(now.Microseconds()%1e6, 10)}
	case "DEL", "EXISTS":
		found := int64(0)
		for _, key := range args {
			if k.get(now, key).kind != missing {
				found++
			}
			if name == "DEL" {
				delete(k, key)
			}
		}
		return found
	}
	c, ok := commands[name]
	if !ok {
		return fmt.Errorf("ERR unknown command '%s'", name)
	}
	v := k.get(now, args[0])
	if v.kind != missing && c.kind != missing && v.kind != c.kind {
		return errWrongType
	}
	reply := c.do(&v, now, args[1:])
	if v.expired(now) || v.kind != plain && len(v.fields) == 0 {
		delete(k, args[0])
	} else {
		k[args[0]] = v
	}
	return reply
}

func (k Keyspace) get(now time.Duration, key string) Value {
	if v := k[key]; !v.expired(now) {
		return v
	}
	return Value{}
}

// commands are those on one key. do gets the zero Value for a missing key, and may change it.
var commands = map[string]struct {
	kind kind // that the key must have, if any
	do   func(v *Value, now time.Duration, args []string) any
}{
	"SET": {do: set}, "PTTL": {do: pttl}, "PEXPIRE": {do: pexpire}, "PERSIST": {do: persist},
	"GET": {plain, get}, "GETRANGE": {plain, getrange}, "INCR": {plain, incr},

	"HSET":    {hash, hset},
	"HDEL":    {hash, remove},
	"HGET":    {hash, lookup(func(_ int, f field) any { return f.text })},
	"HGETALL": {hash, hgetall},

	"ZADD":    {sorted, zadd},
	"ZREM":    {sorted, remove},
	"ZRANK":   {sorted, lookup(func(rank int, _ field) any { return int64(rank) })},
	"ZSCORE":  {sorted, lookup(func(_ int, f field) any { return f.scoreText() })},
	"ZCARD":   {sorted, func(v *Value, _ time.Duration, _ []string) any { return int64(len(v.fields)) }},
	"ZRANGE":  {sorted, zrange},
	"ZPOPMIN": {sorted, zpop("0")},
	"ZPOPMAX": {sorted, zpop("-1")},
}

var ttlUnits = map[string]time.Duration{"PX": time.Millisecond, "EX": time.Second}

func set(v *Value, now time.Duration, args []string) any {
	next := Value{kind: plain, Text: args[0]}
	for i := 1; i < len(args); i++ {
		switch option := strings.ToUpper(args[i]); option {
		case "NX":
			if v.kind != missing {
				return nil
			}
		case "PX", "EX":
			i++
			n, err := strconv.ParseInt(args[i], 10, 64)
			if err != nil || n <= 0 {
				return errors.New("ERR invalid expire time in 'set' command")
			}
			next.End = now + time.Duration(n)*ttlUnits[option]
		default:
			return errors.New("ERR syntax error")
		}
	}
	*v = next
	return status("OK")
}

func pttl(v *Value, now time.Duration, _ []string) any {
	switch {
	case v.kind == missing:
		return int64(-2)
	case v.End == 0:
		return int64(-1)
	}
	return (v.End - now).Milliseconds()
}

func pexpire(v *Value, now time.Duration, args []string) any {
	ms, err := strconv.ParseInt(args[0], 10, 64)
	switch {
	case err != nil:
		return errNotNumber
	case v.kind == missing:
		return int64(0)
	}
	v.End = now + time.Duration(ms)*time.Millisecond
	return int64(1)
}

func persist(v *Value, _ time.Duration, _ []string) any {
	if v.End == 0 {
		return int64(0)
	}
	v.End = 0
	return int64(1)
}

func get(v *Value, _ time.Duration, _ []string) any {
	if v.kind == missing {
		return nil
	}
	return v.Text
}

// getrange knows what the scripts ask: from the beginning.
func getrange(v *Value, _ time.Duration, args []string) any {
	last, err := strconv.Atoi(args[1])
	if err != nil || args[0] != "0" {
		return errNotNumber
	}
	return v.Text[:min(len(v.Text), last+1)]
}

func incr(v *Value, _ time.Duration, _ []string) any {
	n, err := strconv.ParseInt(cmp.Or(v.Text, "0"), 10, 64)
	if err != nil || n == math.MaxInt64 {
		return errNotNumber
	}
	v.kind, v.Text = plain, strconv.FormatInt(n+1, 10)
	return n + 1
}

// field is one of a hash, or a member of a sorted set.
type field struct {
	name, text string
	score      float64
}

// scoreText formats the score as Redis does, for whole numbers.
func (f field) scoreText() string { return fmt.Sprintf("%.17g", f.score) }

// drop removes fields, and returns how many there were.
func (v *Value) drop(names ...string) int64 {
	before := len(v.fields)
	v.fields = slices.DeleteFunc(slices.Clone(v.fields), func(f field) bool { return slices.Contains(names, f.name) })
	return int64(before - len(v.fields))
}

// put sets a field, and returns 1 if it is new.
func (v *Value) put(k kind, f field) int64 {
	replaced := v.drop(f.name)
	v.kind, v.fields = k, append(v.fields, f)
	slices.SortFunc(v.fields, func(a, b field) int {
		return cmp.Or(cmp.Compare(a.score, b.score), cmp.Compare(a.name, b.name))
	})
	return 1 - replaced
}

func remove(v *Value, _ time.Duration, names []string) any { return v.drop(names...) }

// lookup returns a command that reads one field.
func lookup(reply func(rank int, f field) any) func(*Value, time.Duration, []string) any {
	return func(v *Value, _ time.Duration, args []string) any {
		if i := slices.IndexFunc(v.fields, func(f field) bool { return f.name == args[0] }); i >= 0 {
			return reply(i, v.fields[i])
		}
		return nil
	}
}

func hset(v *Value, _ time.Duration, args []string) any {
	added := int64(0)
	for pair := range slices.Chunk(args, 2) {
		added += v.put(hash, field{name: pair[0], text: pair[1]})
	}
	return added
}

func hgetall(v *Value, _ time.Duration, _ []string) any {
	all := []any{}
	for _, f := range v.fields {
		all = append(all, f.name, f.text)
	}
	return all
}

func zadd(v *Value, _ time.Duration, args []string) any {
	score, err := strconv.ParseFloat(args[0], 64)
	if err != nil {
		return errors.New("ERR value is not a valid float")
	}
	return v.put(sorted, field{name: args[1], score: score})
}

// zpop returns a command that removes the member of a rank.
func zpop(rank string) func(*Value, time.Duration, []string) any {
	return func(v *Value, now time.Duration, _ []string) any {
		member := zrange(v, now, []string{rank, rank, "WITHSCORES"}).([]any)
		if len(member) > 0 {
			v.drop(member[0].(string))
		}
		return member
	}
}

// zrange knows what the scripts ask: from one rank to another, counted from the end if negative; or the first member
// from a score on, with its score.
func zrange(v *Value, _ time.Duration, args []string) any {
	if slices.Contains(args, "BYSCORE") {
		return firstFromScore(v, args)
	}
	from, err := strconv.Atoi(args[0])
	to, err2 := strconv.Atoi(args[1])
	if err != nil || err2 != nil {
		return errNotNumber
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
			list = append(list, v.fields[i].scoreText())
		}
	}
	return list
}

// firstFromScore is the only form of ZRANGE BYSCORE that the scripts use.
func firstFromScore(v *Value, args []string) any {
	least, err := strconv.ParseFloat(args[0], 64)
	if err != nil || strings.Join(args[1:], " ") != "+inf BYSCORE LIMIT 0 1 WITHSCORES" {
		return errors.New("ERR syntax error")
	}
	i := slices.IndexFunc(v.fields, func(f field) bool { return f.score >= least })
	if i < 0 {
		return []any{}
	}
	return []any{v.fields[i].name, v.fields[i].scoreText()}
}
