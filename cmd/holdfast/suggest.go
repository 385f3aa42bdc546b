package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// unknownCommand returns the usage error for a name that is no command.
func unknownCommand(name string) error {
	meanings := map[string]string{}
	for _, c := range commands() {
		for _, word := range append(c.synonyms, c.name) {
			meanings[word] = c.name
		}
	}
	if meant := closest(name, meanings); meant != "" {
		return usage("unknown command %q: did you mean %q?", name, advice(meant))
	}
	return usage("unknown command %q", name)
}

// flagSynonyms maps the flags of other tools, redis-cli and flock above all, to those that do their job here.
var flagSynonyms = map[string]string{
	"u": "url", "uri": "url", "host": "url", "p": "prefix", "port": "url", "addr": "url", "server": "url", "redis": "url",
	"db": "url", "user": "url", "a": "password-file", "pass": "password-file", "password": "password-file",
	"ca": "cacert", "ssl": "tls", "namespace": "prefix", "o": "json", "output": "json", "format": "json",
	"lease": "ttl", "expire": "ttl", "interval": "every", "force": "owner", "w": "wait", "q": "quiet",
	"n": "wait 0", "nb": "wait 0", "nonblock": "wait 0", "no-wait": "wait 0", "e": "conflict-exit-code", "s": "shared",
}

// unknownFlag returns the usage error for a flag that is not among those accepted at its place. next is the word
// after it.
func unknownFlag(name, next string, accepted []flagSpec) error {
	var owners []string
	for _, c := range commands() {
		if findFlag(c.flags, name) != nil {
			owners = append(owners, c.name)
		}
	}
	if len(owners) > 0 {
		return usage("--%s is only valid after the command %s", advice(name), advice(strings.Join(owners, " or ")))
	}
	meanings := map[string]string{"help": "help"}
	for _, f := range accepted {
		meanings[f.name] = f.name
	}
	for word, meant := range flagSynonyms {
		flag, _, _ := strings.Cut(meant, " ")
		if findFlag(accepted, flag) != nil {
			meanings[word] = meant
		}
	}
	if isNumber(next) { // the port and the database of redis-cli
		meanings["p"], meanings["n"] = "url", "url"
	}
	hint := `; a key that starts with a dash goes after "--"`
	if meant := closest(name, meanings); meant != "" {
		hint = fmt.Sprintf(": did you mean --%s?", meant)
	}
	return usage("unknown flag --%s%s", name, advice(hint))
}

// closest returns the meaning of the word that typed most resembles, or "" if it resembles none.
func closest(typed string, meanings map[string]string) string {
	const minAbbreviation, maxLength = 3, 40
	if len(typed) > maxLength {
		return ""
	}
	typed = strings.ToLower(strings.TrimSpace(typed))
	best, bestDistance := "", len(typed)/3+1
	for _, word := range slices.Sorted(maps.Keys(meanings)) {
		distance := editDistance(typed, word)
		if len(typed) >= minAbbreviation && strings.HasPrefix(word, typed) {
			distance = min(distance, 1)
		}
		isName := meanings[word] == word // wins a tie with a synonym
		if distance < bestDistance || (distance == bestDistance && isName && best != "" && meanings[best] != best) {
			best, bestDistance = word, distance
		}
	}
	return meanings[best]
}

// editDistance counts the insertions, deletions, replacements and swaps of neighbors that turn a into b.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1)
	for x := range d {
		d[x] = make([]int, len(b)+1)
		for y := range d[x] {
			if x == 0 || y == 0 {
				d[x][y] = x + y
				continue
			}
			replace := d[x-1][y-1]
			if a[x-1] != b[y-1] {
				replace++
			}
			d[x][y] = min(replace, d[x-1][y]+1, d[x][y-1]+1)
			if x > 1 && y > 1 && a[x-1] == b[y-2] && a[x-2] == b[y-1] {
				d[x][y] = min(d[x][y], d[x-2][y-2]+1)
			}
		}
	}
	return d[len(a)][len(b)]
}
