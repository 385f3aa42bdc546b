// Package script makes the commands that run Lua scripts: by digest, and by text where the server
// does not have them. It is for the packages of holdfast.
package script

import (
	"crypto/sha1"
	"encoding/hex"
	"strings"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// Script is one script. It is immutable and safe for concurrent use.
type Script struct {
	text string
	sha  string // empty where SHA-1 may not be computed: the text is sent then

	textArg, shaArg any // the same, as arguments of commands
}

// New makes a Script of its text.
func New(text string) *Script {
	s := &Script{text: text, sha: digest(text)}
	s.textArg, s.shaArg = s.text, s.sha
	return s
}

// Text returns the script's text.
func (s *Script) Text() string { return s.text }

// Digest returns what servers know the script by, a string, as an argument of a command;
// nil where it cannot be computed.
func (s *Script) Digest() any {
	if s.sha == "" {
		return nil
	}
	return s.shaArg
}

// digest names the script as the server does. It secures nothing, but a
// process under GODEBUG=fips140=only may not compute it: crypto/sha1 panics.
func digest(text string) (sha string) {
	defer func() {
		if recover() != nil {
			sha = ""
		}
	}()
	sum := sha1.Sum([]byte(text))
	return hex.EncodeToString(sum[:])
}

// Command returns the command that runs the script by its digest, or by its text. Its
// keys, the first of which must be a string, come before its other arguments.
func (s *Script) Command(text bool, keys int, args ...any) wire.Command {
	all := make([]any, 0, 3+len(args))
	if text || s.sha == "" {
		all = append(all, "eval", s.textArg, keys)
	} else {
		all = append(all, "evalsha", s.shaArg, keys)
	}
	return wire.Command{Args: append(all, args...)}
}

// RunBy reports whether args are those of a [Script.Command] of s.
func (s *Script) RunBy(args []any) bool {
	return len(args) > 2 && (args[1] == s.shaArg || args[1] == s.textArg) && (args[0] == "evalsha" || args[0] == "eval")
}

// Missing reports whether err says that the server does not know a digest, or has
// no EVALSHA for us: then the text may do. It looks at the error's text: hooks may
// have wrapped or decorated it.
func Missing(err error) bool {
	if Unknown(err) {
		return true
	}
	if err == nil {
		return false
	}
	text := strings.ToLower(err.Error())
	return strings.Contains(text, "evalsha") &&
		(strings.Contains(text, "unknown command") || strings.Contains(text, "noperm"))
}

// Unknown reports whether err says that the server does not know a digest: it has not
// run the script.
func Unknown(err error) bool {
	return err != nil && strings.Contains(strings.ToLower(err.Error()), "noscript")
}
