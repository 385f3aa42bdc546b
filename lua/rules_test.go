package lua_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A row is a call by the owner mine, and a state in which that call does its job.
type row struct {
	given     parts
	call      invocation
	onlyReads bool
	but       exceptions
}

// exceptions has the reason for each way in which a call breaks a rule. One that does not apply fails the test too.
type exceptions map[breach]string

// A breach is a way to break a rule.
type breach string

const (
	differsWhenRepeated breach = "a repetition fails, or changes something"
	refusedWhenFull     breach = "a full server refuses it"
	differsWhenFull     breach = "it has another result on a full server"
)

func disturbs(whom, key string) breach { return breach("it changes " + key + " of " + whom) }
func neverExpires(key string) breach   { return breach("it leaves " + key + " without an expiry") }
func changesListAt(key string) breach  { return breach("it changes a user's list at " + key) }

func TestRules(t *testing.T) { checkRules(t, serverWith(t)) }

func TestRulesOnRedis(t *testing.T) {
	redistest.Long(t)
	checkRules(t, newRealServer(t))
}

func checkRules(t *testing.T, s runner) {
	for name, r := range singleRows() {
		r.check(t, name, s, singleRivals)
	}
	for name, r := range majorityRows() {
		r.check(t, name, s, majorityRivals)
	}
}

func (r row) check(t *testing.T, name string, s runner, rivals map[string]parts) {
	tr := trial{runner: s, given: r.given.merged(), call: r.call, found: map[breach]state{}}
	reply, after := tr.try(tr.given, roomy)
	require.False(t, isError(reply), "%s: %v", name, reply)
	require.Equal(t, r.onlyReads, reflect.DeepEqual(tr.given, after), "%s: whether it only reads", name)

	tr.leavesOthersAlone(rivals)
	tr.canBeRepeated(after)
	tr.givesNewKeysAnExpiry()
	tr.leavesUsersDataAlone()
	tr.worksOnAFullServer(reply, after)
	assert.Equal(t, slices.Sorted(maps.Keys(r.but)), slices.Sorted(maps.Keys(tr.found)),
		"%s: the exceptions differ from the breaches, which left these states:\n%v", name, tr.found)
}

// A trial collects the breaches of one row, each with the state that it has left.
type trial struct {
	runner
	given state
	call  invocation
	found map[breach]state
}

// try runs the call. In any state, and even if the call fails, each key that it writes must expire.
func (tr trial) try(given state, m memory) (reply any, after state) {
	reply, after = tr.run(given, tr.call, m)
	for key, value := range after {
		if value.ttl == noExpiry && value.list == nil {
			tr.found[neverExpires(key)] = after
		}
	}
	return reply, after
}

// The call comes late: by now others hold the lock, and wait for it.
func (tr trial) leavesOthersAlone(rivals map[string]parts) {
	for whom, theirs := range rivals {
		before := theirs.merged()
		_, after := tr.try(before, roomy)
		for key, value := range before {
			if !after[key].preserves(value) {
				tr.found[disturbs(whom, key)] = after
			}
		}
	}
}

// preserves reports whether a lock is as it was. A hash or a sorted set is shared with the caller: it may get further
// entries, another summary, and a later expiry.
func (now stored) preserves(old stored) bool {
	if old.fields == nil && old.scores == nil {
		return reflect.DeepEqual(now, old)
	}
	const summary = ""
	for name, text := range old.fields {
		if name != summary && now.fields[name] != text {
			return false
		}
	}
	for member, score := range old.scores {
		if now.scores[member] != score {
			return false
		}
	}
	return now.ttl >= old.ttl
}

// The reply was lost, so the call runs again at once. The tests of each family say what a later repetition replies, and
// whether it restarts a lease.
func (tr trial) canBeRepeated(once state) {
	reply, twice := tr.try(once, roomy)
	if isError(reply) || !reflect.DeepEqual(once, twice) {
		tr.found[differsWhenRepeated] = twice
	}
}

// Any key may have been evicted, or all of them.
func (tr trial) givesNewKeysAnExpiry() {
	for key := range tr.given {
		tr.try(parts{tr.given, lacking(key)}.merged(), roomy)
	}
	if len(tr.given) > 1 {
		tr.try(nil, roomy)
	}
}

// A key of the call holds other data. The call may fail, but the data stays, and gets no expiry.
func (tr trial) leavesUsersDataAlone() {
	for _, key := range tr.call.keys {
		before := parts{tr.given, listAt(key)}.merged()
		_, after := tr.try(before, roomy)
		if !reflect.DeepEqual(before[key], after[key]) {
			tr.found[changesListAt(key)] = after
		}
	}
}

// At maxmemory the call does what it does with room. One that is refused must have written nothing.
func (tr trial) worksOnAFullServer(wantReply any, want state) {
	reply, after := tr.try(tr.given, full)
	outOfMemory := isError(reply) && strings.Contains(fmt.Sprint(reply), "OOM")
	switch {
	case outOfMemory && reflect.DeepEqual(tr.given, after):
		tr.found[refusedWhenFull] = after
	case !reflect.DeepEqual(wantReply, reply), !reflect.DeepEqual(want, after):
		tr.found[differsWhenFull] = after
	}
}

func isError(reply any) bool { return strings.HasPrefix(fmt.Sprint(reply), "error: ") }

// The name of a row begins with that of its script, or of the function that makes it.
func TestEachScriptHasARow(t *testing.T) {
	var inRows []string
	for _, rows := range []map[string]row{singleRows(), majorityRows()} {
		for name := range rows {
			inRows = append(inRows, strings.Fields(name)[0])
		}
	}
	slices.Sort(inRows)

	file, err := parser.ParseFile(token.NewFileSet(), "lua.go", nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	ast.FileExports(file)
	var exported []string
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			exported = append(exported, node.Name.Name)
			return false
		case *ast.ValueSpec:
			for _, name := range node.Names {
				exported = append(exported, name.Name)
			}
		}
		return true
	})
	require.ElementsMatch(t, exported, slices.Compact(inRows))
}
