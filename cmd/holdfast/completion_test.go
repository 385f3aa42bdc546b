package main

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// Each script knows every command and flag.
func TestCompletionScripts(t *testing.T) {
	for shell, dashes := range map[string]string{"bash": "--", "zsh": "--", "fish": "-l "} {
		var want []string
		for _, c := range commands() {
			want = append(want, c.name)
			for _, f := range append(commonFlags(), c.flags...) {
				want = append(want, dashes+f.name)
			}
		}
		expect(t, words("completion "+shell), 0, append(want, "!%!")...)
	}
}

// Each shell that is installed completes the line in $LINE. $SCRIPT is the path of its script.
func TestCompletionInShells(t *testing.T) {
	t.Parallel()
	for shell, args := range map[string][]string{
		"bash": {"--norc", "-c", `source "$SCRIPT"; COMP_LINE=$LINE COMP_POINT=${#LINE}; _holdfast; echo "${COMPREPLY[@]}"`},
		"fish": {"--no-config", "-c", `source $SCRIPT; complete -C $LINE`},
		"zsh":  {"-f", "-c", zshDriver},
	} {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath(shell); err != nil && os.Getenv("HOLDFAST_REQUIRE_REDIS") == "" {
				t.Skip(err)
			}
			if shell != "bash" && testing.Short() {
				t.Skip("the shell is slow to start")
			}
			ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
			defer cancel()
			script, home := writeFile(t, expect(t, words("completion "+shell), 0).stdout), t.TempDir()
			for line, want := range map[string]string{
				"holdfast insp": "inspect",
				"holdfast --url redis://h:1 --prefix ls wat": "watch",
				"holdfast --json run k --ttl 5s --conf":      "--conflict-exit-code",
				"holdfast run k --max":                       "--max-hold",
				"holdfast break k --o":                       "--owner",
				"holdfast ls --pr":                           "--prefix",
				"holdfast completion z":                      "zsh",
				"holdfast run k -- printen":                  "printenv",
			} {
				cmd := exec.CommandContext(ctx, shell, args...)
				cmd.Env = append(cmd.Environ(), "SCRIPT="+script, "LINE="+line, "HOME="+home, "TERM=dumb")
				out, err := cmd.CombinedOutput()
				if err != nil || !slices.Contains(strings.Fields(strings.ReplaceAll(string(out), "=", " ")), want) {
					t.Errorf("%q: %v: %q, want %s", line, err, out, want)
				}
			}
		})
	}
}

// zshDriver types the line and a Tab into an interactive zsh, then has it print the result and exit.
const zshDriver = `zmodload zsh/zpty
zpty z zsh -f -i
zpty -w z 'autoload -Uz compinit; compinit -u; source $SCRIPT; bindkey -e; show() { print -r "got: $BUFFER :e""nd"; exit }; zle -N show; bindkey "^X" show; PS1=rea""dy'
zpty -r z out '*ready*'
zpty -wn z "$LINE"$'\t\C-x'
zpty -r z out '*:end*'
print -r -- ${out##*got:}`
