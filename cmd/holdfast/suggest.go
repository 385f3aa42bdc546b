package main

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/input"
)

// unknownCommand returns the usage error for a name that is no command.
func unknownCommand(name string) error {
	meanings := map[string]string{}
	for _, c := range commands() {
		for _, word := range append(c.synonyms, c.name) {
			meanings[word] = c.name
		}
	}
	if meant := input.Closest(name, meanings); meant != "" {
		return usage("unknown command %q: did you mean %q?", name, display.Advice(meant))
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
		return usage("--%s is only valid after the command %s", display.Advice(name), display.Advice(strings.Join(owners, " or ")))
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
	if input.IsNumber(next) { // the port and the database of redis-cli
		meanings["p"], meanings["n"] = "url", "url"
	}
	hint := `; a key that starts with a dash goes after "--"`
	if meant := input.Closest(name, meanings); meant != "" {
		hint = fmt.Sprintf(": did you mean --%s?", meant)
	}
	return usage("unknown flag --%s%s", name, display.Advice(hint))
}

// checkPasted returns an error if an argument was meant as a flag or as "--", but would not be read as that.
func checkPasted(arg string, accepted []flagSpec) error {
	name, _, _ := strings.Cut(arg, "=")
	first, _ := utf8.DecodeRuneInString(strings.TrimLeftFunc(name, input.IsBlank))
	if dash := input.FalseDash(name); dash != "" && input.IsDash(first) {
		return usage("%q has %s, as when it is pasted from a document: type the dashes again", name, dash)
	}
	if strings.HasPrefix(arg, "-") {
		return nil
	}
	for word := range strings.FieldsFuncSeq(arg, input.IsBlank) {
		word, _, _ = strings.Cut(word, "=")
		name := strings.TrimLeftFunc(word, input.IsDash)
		if name != word && findFlag(accepted, name) != nil {
			return usage("the flag --%s is inside another argument: remove any quotes around it, and type the space before it again", name)
		}
	}
	return nil
}

// asksOnlyForHelp reports whether the whole call is "-h WORD", or "COMMAND -h" with operands that the command accepts,
// as in "jobs -h backup". A monitor or a job would have another flag, or "--".
func asksOnlyForHelp(args []string) bool {
	if len(args) < 2 || slices.ContainsFunc(args[2:], isFlag) {
		return false
	}
	operands := args[2:]
	if args[0] == "-h" {
		return len(operands) == 0
	}
	c := commandOf(args[0])
	return c != nil && args[1] == "-h" && len(operands) <= c.maxOperands
}

// namesHost reports whether args begins with "-h HOST", as redis-cli takes it. The help would exit with 0, which a script
// takes for a success. The word after -h is no host if the call needs it as its command or operand, as in "run -h job".
func (i *invocation) namesHost(args, afterDashes []string, accepted []flagSpec) bool {
	if strings.HasPrefix(args[0], "-h=") {
		return true
	}
	if args[0] != "-h" || len(args) == 1 || isFlag(args[1]) {
		return false
	}
	word := args[1]
	if i.command == nil {
		return commandOf(word) == nil
	}
	if isPattern := strings.Contains(word, "*"); isPattern || i.command.local {
		return false
	}
	otherOperands := len(i.operands) + countOperands(args[2:], accepted)
	if !i.command.runs {
		otherOperands += len(afterDashes)
	}
	return otherOperands >= i.command.minOperands
}

// countOperands counts the arguments that are neither flags nor values of accepted flags.
func countOperands(args []string, accepted []flagSpec) (count int) {
	for n := 0; n < len(args); n++ {
		if !isFlag(args[n]) {
			count++
			continue
		}
		name, _, attached := cutFlag(args[n])
		if f := findFlag(accepted, name); f != nil && f.value != "" && !attached {
			n++
		}
	}
	return count
}

// refuseHost returns the usage error for "-h HOST". Without "--", the flag may belong to the command that is to run.
func (i *invocation) refuseHost(dashes bool) error {
	const advice = "-h takes no value: to name the Redis server, write --url HOST:PORT"
	if i.command != nil && i.command.runs && !dashes {
		return usage(advice+"; %s takes KEY, then -- and the command with its flags", i.command.name)
	}
	return usage(advice)
}
