package wire

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Reply is the result of a [Command].
type Reply struct {
	// Value is nil, a string, an int64, a []string, or a []any of those. With RESP3 it may also be a float64 or a map.
	Value any

	// Err is not set for a nil reply. Package refusal tells whether the server has replied it.
	Err error

	// Resent says that the command may have been sent before, so that another copy may have run, or may yet.
	Resent bool

	// WrittenAgain says that the client has written the command more than once, if only to follow a redirect.
	WrittenAgain bool

	// Retries is how many attempts have failed before this one, for metrics.
	Retries int32
}

// Result returns Value and Err.
func (r Reply) Result() (any, error) { return r.Value, r.Err }

// FailAll returns n replies with err.
func FailAll(n int, err error) []Reply { return slices.Repeat([]Reply{{Err: err}}, n) }

// FirstError returns the first error among the replies, or nil.
func FirstError(replies []Reply) error {
	for _, r := range replies {
		if r.Err != nil {
			return r.Err
		}
	}
	return nil
}

// Text returns the value if it is a string, and else "".
func (r Reply) Text() string {
	text, _ := r.Value.(string)
	return text
}

// Int returns the value if it is an integer, and else 0.
func (r Reply) Int() int64 {
	n, _ := r.Value.(int64)
	return n
}

// Float returns the value of a score, or 0.
func (r Reply) Float() float64 {
	score, _ := strconv.ParseFloat(strings.Join(r.Strings(), ""), 64)
	return score
}

// TTL returns the reply to PTTL. Its special values -1 and -2 stay as they are.
func (r Reply) TTL() time.Duration {
	if r.Int() < 0 {
		return time.Duration(r.Int())
	}
	return time.Duration(r.Int()) * time.Millisecond
}

// Time returns the reply to TIME.
func (r Reply) Time() (time.Time, error) {
	if r.Err != nil {
		return time.Time{}, r.Err
	}
	var seconds, micros int64
	_, err := fmt.Sscan(strings.Join(r.Strings(), " "), &seconds, &micros)
	return time.Unix(seconds, 1000*micros), err
}

// Strings returns all elements of the value as text, also those of nested lists and maps. So it returns the same for
// RESP2 and RESP3.
func (r Reply) Strings() []string { return appendStrings(nil, r.Value) }

func appendStrings(all []string, value any) []string {
	switch value := value.(type) {
	case nil:
	case string:
		all = append(all, value)
	case []string:
		all = append(all, value...)
	case []any:
		for _, element := range value {
			all = appendStrings(all, element)
		}
	case map[any]any:
		for key, element := range value {
			all = appendStrings(appendStrings(all, key), element)
		}
	default:
		all = append(all, fmt.Sprint(value))
	}
	return all
}

// Hash returns the reply to HGETALL.
func (r Reply) Hash() map[string]string {
	flat := r.Strings()
	hash := make(map[string]string, len(flat)/2)
	for i := 1; i < len(flat); i += 2 {
		hash[flat[i-1]] = flat[i]
	}
	return hash
}

// Scored is a member of a sorted set.
type Scored struct {
	Member string
	Score  float64
}

// Scored returns the reply to ZRANGE WITHSCORES.
func (r Reply) Scored() (members []Scored) {
	flat := r.Strings()
	for i := 1; i < len(flat); i += 2 {
		score, _ := strconv.ParseFloat(flat[i], 64)
		members = append(members, Scored{flat[i-1], score})
	}
	return members
}

// InCluster reports whether a reply to INFO server is that of a member of a Cluster. Valkey has its own name for the field.
func InCluster(info string) bool {
	return InfoField(info, "redis_mode") == "cluster" || InfoField(info, "server_mode") == "cluster"
}

// ClientField returns a value of a reply to CLIENT INFO.
func ClientField(info, name string) string {
	for field := range strings.FieldsSeq(info) {
		if value, ok := strings.CutPrefix(field, name+"="); ok {
			return value
		}
	}
	return ""
}

// InfoField returns a value of an INFO text.
func InfoField(info, name string) string {
	for line := range strings.Lines(info) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// MayEvict reports whether INFO shows a policy that deletes keys at the memory limit, unless it shows that there is no limit.
// Some hosted services hide theirs.
func MayEvict(info string) bool {
	switch InfoField(info, "maxmemory_policy") {
	case "", "noeviction":
		return false
	}
	return InfoField(info, "maxmemory") != "0"
}
