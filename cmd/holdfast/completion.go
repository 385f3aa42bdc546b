package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// completion is the command of that name.
func completion(_ context.Context, i *invocation) error {
	var script string
	switch shell := i.operands[0]; shell {
	case "bash":
		script = bashCompletion()
	case "zsh":
		script = zshCompletion()
	case "fish":
		script = fishCompletion()
	default:
		return usage("completion: unknown shell %q: use bash, zsh or fish", shell)
	}
	_, err := io.WriteString(i.stdout, script)
	return err
}

// operandChoices returns the operands of a command if they are a fixed set. Keys are not completed: that would
// scan a server at each Tab.
func operandChoices(c *command) []string {
	switch c.name {
	case "help":
		return commandNames()
	case "completion":
		return strings.Split(c.synopsis, "|")
	}
	return nil
}

// flagNames returns the names of flags, with their dashes.
func flagNames(flags []flagSpec) (names []string) {
	for _, f := range flags {
		names = append(names, "--"+f.name)
	}
	return names
}

// valueFlags returns the names of the flags of all commands that take a file, and of those that take another value.
func valueFlags() (files, others []string) {
	all := commonFlags()
	for _, c := range commands() {
		all = append(all, c.flags...)
	}
	for _, f := range all {
		if f.value == fileValue {
			files = append(files, "--"+f.name)
		} else if f.value != "" {
			others = append(others, "--"+f.name)
		}
	}
	slices.Sort(others)
	return files, slices.Compact(others)
}

// bashScript splits the line itself, because bash breaks COMP_WORDS at each ":" and "=" of a URL.
const bashScript = `# bash completion for holdfast
_holdfast() {
	local line=${COMP_LINE:0:COMP_POINT} words word cur= command= pending= flags= operands= n
	read -ra words <<<"$line"
	n=${#words[@]}
	if [[ $line != *[[:space:]] ]]; then
		n=$((n - 1))
		cur=${words[n]}
	fi
	COMPREPLY=()
	for word in "${words[@]:1:n-1}"; do
		case $pending:$word in
		command:* | arguments:*) pending=arguments ;;
		file:* | value:*) pending= ;;
		:--) pending=command ;;
		%s) pending=file ;;
		%s) pending=value ;;
		:-*) ;;
		*) command=${command:-$word} ;;
		esac
	done
	case $pending in
	value) return ;;
	file | arguments)
		compopt -o default 2>/dev/null
		return
		;;
	command)
		compopt -o default 2>/dev/null
		COMPREPLY=($(compgen -c -- "$cur"))
		return
		;;
	esac
	case $command in
	'') operands=%s ;;
%s	esac
	case $cur in
	-*=*) compopt -o default 2>/dev/null ;;
	-*) COMPREPLY=($(compgen -W "$flags %s" -- "$cur")) ;;
	*) COMPREPLY=($(compgen -W "$operands" -- "$cur")) ;;
	esac
}
complete -F _holdfast holdfast
`

func bashCompletion() string {
	var cases strings.Builder
	for _, c := range commands() {
		fmt.Fprintf(&cases, "\t%s) flags=%s operands=%s ;;\n", c.name,
			display.ShellQuote(strings.Join(flagNames(c.flags), " ")), display.ShellQuote(strings.Join(operandChoices(c), " ")))
	}
	files, others := valueFlags()
	return fmt.Sprintf(bashScript, ":"+strings.Join(files, " | :"), ":"+strings.Join(others, " | :"),
		display.ShellQuote(strings.Join(commandNames(), " ")), cases.String(), strings.Join(flagNames(commonFlags()), " "))
}

// zshScript works both when it is sourced and as the file _holdfast in $fpath.
const zshScript = `#compdef holdfast
_holdfast() {
	local n command
	local -a specs subcommands
	for ((n = 2; n < CURRENT; n++)); do
		case $words[n] in
		--)
			shift $n words
			((CURRENT -= n))
			_normal
			return
			;;
		%s) ((n++)) ;;
		-*) ;;
		*) command=${command:-$words[n]} ;;
		esac
	done
	subcommands=(%s
	)
	specs=(%s
	)
	case $command in
%s	esac
	_arguments $specs '1: :{_describe command subcommands}'
}
if [[ $funcstack[1] == _holdfast ]]; then
	_holdfast "$@"
else
	compdef _holdfast holdfast
fi
`

func zshCompletion() string {
	var names, cases strings.Builder
	for _, c := range commands() {
		names.WriteString("\n\t\t" + display.ShellQuote(c.name+":"+c.summary))
		operands := "*: :()" // with a message in place of the empty list, zsh would not insert flags
		if choices := operandChoices(c); choices != nil {
			operands = "2: :(" + strings.Join(choices, " ") + ")"
		}
		fmt.Fprintf(&cases, "\t%s) specs+=(%s%s) ;;\n", c.name, display.ShellQuote(operands), zshFlags(c.flags))
	}
	files, others := valueFlags()
	return fmt.Sprintf(zshScript, strings.Join(slices.Concat(files, others), " | "), names.String(), zshFlags(commonFlags()), cases.String())
}

// zshFlags returns the specifications of flags for _arguments, one on each line.
func zshFlags(flags []flagSpec) string {
	escape := strings.NewReplacer("[", `\[`, "]", `\]`, ":", `\:`)
	var b strings.Builder
	for _, f := range flags {
		equals, value := "=", ":"+f.value+":"
		switch f.value {
		case "":
			equals, value = "", ""
		case fileValue:
			value = ":" + f.value + ":_files"
		}
		b.WriteString("\n\t\t" + display.ShellQuote("*--"+f.name+equals+"["+escape.Replace(f.summary)+"]"+value))
	}
	return b.String()
}

const fishScript = `# fish completion for holdfast

# Prints the command on the line: "none" before it, and "--" after that argument.
function __holdfast_command
	set -l words (commandline -opc)
	set -l found none
	set -l skip 1
	for word in $words
		if test $skip = 1
			set skip 0
		else if test "$word" = --
			set found --
			break
		else if contains -- $word %s
			set skip 1
		else if test $found = none; and not string match -q -- '-*' $word
			set found $word
		end
	end
	printf '%%s\n' $found
end

function __holdfast_in
	contains -- (__holdfast_command) $argv
end

function __holdfast_wrapped
	set -l words (commandline -opc)
	set -e words[1..(contains -i -- -- $words)]
	complete -C (string join -- ' ' (string escape -- $words) (commandline -ct) | string collect -a)
end

complete -c holdfast -f
complete -c holdfast -n '__holdfast_in --' -a '(__holdfast_wrapped)'
`

func fishCompletion() string {
	var b strings.Builder
	files, others := valueFlags()
	fmt.Fprintf(&b, fishScript, strings.Join(slices.Concat(files, others), " "))
	addFlags := func(condition string, flags []flagSpec) {
		for _, f := range flags {
			value := " -x"
			switch f.value {
			case "":
				value = ""
			case fileValue:
				value = " -r -F"
			}
			fmt.Fprintf(&b, "complete -c holdfast -n '%s' -l %s%s -d %s\n", condition, f.name, value, display.ShellQuote(f.summary))
		}
	}
	addFlags("not __holdfast_in --", commonFlags())
	for _, c := range commands() {
		fmt.Fprintf(&b, "complete -c holdfast -n '__holdfast_in none' -a %s -d %s\n", c.name, display.ShellQuote(c.summary))
		addFlags("__holdfast_in "+c.name, c.flags)
		if choices := operandChoices(c); choices != nil {
			fmt.Fprintf(&b, "complete -c holdfast -n '__holdfast_in %s' -a %s\n", c.name, display.ShellQuote(strings.Join(choices, " ")))
		}
	}
	return b.String()
}
