package schedule

import (
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
)

// newMutant returns a hook of a client that runs one script with a fault in it.
func newMutant(t *testing.T, text, old, new string) redis.Hook {
	require.Contains(t, text, old, "the script has changed")
	digest, faulty := script.New(text).Digest(), strings.Replace(text, old, new, 1)
	return redistest.EachCommand(func(cmd redis.Cmder) {
		if args := cmd.Args(); strings.HasPrefix(cmd.Name(), "eval") && (args[1] == digest || args[1] == text) {
			args[0], args[1] = "eval", faulty
		}
	})
}

// Each fault in a script is found by some schedule, soon.
func TestMutants(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]redis.Hook{
		"acquire does not look": newMutant(t, lua.Acquire, "if value then\n  others", "if false then\n  others"),
		"release does not compare": newMutant(t, lua.Release,
			"if value ~= ARGV[1] then", "if not value then"),
		"the quick release does not compare": newMutant(t, lua.Release,
			"read(KEYS[1]) == ARGV[1]", "read(KEYS[1])"),
		"renewal does not compare":       newMutant(t, lua.Renew, "elseif value == ARGV[2 * i - 1] then", "elseif value then"),
		"renewal says yes to all":        newMutant(t, lua.Renew, "out[i] = others(KEYS[i], value)", "out[i] = 1"),
		"extend does not compare":        newMutant(t, lua.Extend, "if value == ARGV[1] then", "if value then"),
		"the last who came is served":    newMutant(t, lua.Release, "'ZPOPMIN'", "'ZPOPMAX'"),
		"nobody is told":                 newMutant(t, lua.Release, "if channel ~= mine and", "if false and"),
		"a hand-over keeps the token":    newMutant(t, lua.Release, "or nextToken(F, fenced == '2')", "or redis.call('GET', F)"),
		"the floor of tokens is ignored": newMutant(t, lua.Acquire, "if n >= tonumber(token) then", "if true then"),
		"a release leaves the key": newMutant(t, lua.Release,
			"return redis.call('DEL', KEYS[1])\nend", "return 1\nend"),
		"a waiter takes what is held": newMutant(t, lua.Wait, "\nif not value then\n", "\nif true then\n"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const most = 5000
			for n := range most { // the same schedules each time
				if x, err := example(t, n, m); err != nil {
					t.Logf("after %d schedules: %v: %v", n+1, x, err)
					return
				}
			}
			t.Fatalf("not found in %d schedules", most)
		})
	}
}
