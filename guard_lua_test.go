package holdfast

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	luaIndex = regexp.MustCompile(`\b(?:KEYS|ARGV)\[[^\]]+\]`)
	luaSpace = strings.NewReplacer(" ", "", "*", "")
)

// luaIndexes returns the keys and arguments that text names, sorted: "ARGV[2i-1]".
func luaIndexes(text string) []string {
	var found []string
	for _, x := range luaIndex.FindAllString(text, -1) {
		found = append(found, luaSpace.Replace(x))
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// Each script begins with its contract: keys, arguments with units, answers.
func TestScripts(t *testing.T) {
	for path, text := range readFiles(t, "lua/*.lua", "fencing/*/lua/*.lua") {
		lines := strings.Split(strings.TrimSpace(text), "\n")
		n := slices.IndexFunc(lines, func(l string) bool { return !strings.HasPrefix(l, "--") })
		require.Positive(t, n, "%s has no header", path)
		header, code := strings.Join(lines[:n], "\n"), strings.Join(lines[n:], "\n")
		require.Contains(t, header, "Returns", path)
		require.Equal(t, luaIndexes(code), luaIndexes(header), "keys and arguments of %s", path)
		if strings.Contains(code, "PX") || strings.Contains(code, "PEXPIRE") {
			require.Contains(t, header, " ms", "units of %s", path)
		}
		// All keys come from KEYS, or a cluster cannot route the script.
		for _, call := range regexp.MustCompile(`redis\.p?call\('\w+', *([^,)]+)`).FindAllStringSubmatch(code, -1) {
			if strings.Contains(call[0], "'PUBSUB'") || strings.Contains(call[0], "'PUBLISH'") {
				continue // channels are no keys
			}
			// Capitals are what queue.lua and group.lua put KEYS into, M the mark of admit.lua.
			ok := strings.HasPrefix(call[1], "KEYS[") || slices.Contains([]string{"K", "Q", "W", "F", "H", "P", "R", "M"}, call[1])
			require.True(t, ok, "%s: %s", path, call[0])
		}
	}
}

// scriptCommands returns the commands that scripts call, in lower case.
func scriptCommands(t *testing.T, wanted func(name string) bool) []string {
	t.Helper()
	var commands []string
	for path, text := range readFiles(t, "lua/*.lua") {
		if !wanted(strings.TrimSuffix(filepath.Base(path), ".lua")) {
			continue
		}
		for _, call := range regexp.MustCompile(`redis\.p?call\('(\w+)'`).FindAllStringSubmatch(text, -1) {
			commands = append(commands, strings.ToLower(call[1]))
		}
	}
	slices.Sort(commands)
	return slices.Compact(commands)
}
