package lua_test

import (
	"testing"

	"github.com/holdfast-go/holdfast/lua"
)

func TestReadOfTheLongestValue(t *testing.T) {
	longest := hugeValueCut
	extend := invocation{lua.Extend, k, []any{longest, 1500}}
	held, extended := parts{lockedBy(longest, 700)}, parts{lockedBy(longest, 1500)}
	promises{
		"needs no GET":               {given: held, refused: forbidding("GET"), call: extend, reply: replyDone, then: extended},
		"needs no GETRANGE":          {given: held, refused: forbidding("GETRANGE"), call: extend, reply: replyDone, then: extended},
		"tells it from a longer one": {given: parts{lockedBy(hugeValue, 700)}, refused: forbidding("GET"), call: extend, reply: replyOthers},
	}.check(t)
}
