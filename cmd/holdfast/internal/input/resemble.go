package input

import (
	"path"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// Resemblance matches the keys that somebody may have meant by a key or pattern. Such a key contains the text as
// whole words, in any case and with any punctuation: "Order-7" resembles "lock:order:7", but not "order:70".
type Resemblance struct {
	Glob  string // for SCAN; it matches more than exact does
	exact *regexp.Regexp
	text  string
}

// Matches also accepts a prefix that ends in a letter, as in "shoporder:7", if the text has several parts.
func (r Resemblance) Matches(key string) bool {
	return r.exact.MatchString(key) || (strings.Contains(r.text, ":") && strings.HasSuffix(key, r.text))
}

var (
	// globToken matches one element of a Redis pattern.
	globToken = regexp.MustCompile(`(?s)\[[^\]]+\]|.`)
	stars     = regexp.MustCompile(`\*+`)
)

// Resembling returns the [Resemblance] of a key or pattern.
func Resembling(text string) Resemblance {
	const punctuation = `[^\pL\pN]`
	const maxText = 512 // more does not help to tell keys apart
	text = strings.ToValidUTF8(text, "*")
	if len(text) > maxText {
		text = strings.ToValidUTF8(text[:maxText], "") + "*"
	}
	var glob, exact strings.Builder
	for _, token := range globToken.FindAllString(text, -1) {
		r, _ := utf8.DecodeRuneInString(token)
		g, e := token, regexp.QuoteMeta(token)
		switch {
		case r == '*':
			e = ".*"
		case r == '?':
			g, e = "*", "."
		case r == '\\':
			g, e = "*", `\\?`
		case r == '[':
			g, e = "*", "(?:.|"+e+")"
		case r >= utf8.RuneSelf || unicode.IsDigit(r):
		case unicode.IsLetter(r):
			g = "[" + strings.ToLower(token) + strings.ToUpper(token) + "]"
		default:
			g, e = "?", punctuation
		}
		glob.WriteString(g)
		exact.WriteString(e)
	}
	expr := exact.String()
	if first, _ := utf8.DecodeRuneInString(text); display.IsWord(first) {
		expr = "(?:^|" + punctuation + ")" + expr
	}
	if last, _ := utf8.DecodeLastRuneInString(text); display.IsWord(last) {
		expr += "(?:$|" + punctuation + ")"
	}
	return Resemblance{stars.ReplaceAllString("*"+glob.String()+"*", "*"), regexp.MustCompile("(?is)" + expr), text}
}

// Clean removes what files and shells leave around a key: white space and quotes.
func Clean(text string) string {
	return strings.TrimFunc(text, func(r rune) bool { return IsBlank(r) || r == '"' || r == '\'' })
}

// Guesses returns the full keys that the common mistakes with a prefix lead away from, the key as typed first.
func Guesses(prefix, key string) []string {
	typed := prefix + key
	prefix, key = Clean(prefix), Clean(key)
	_, withoutFirstPart, _ := strings.Cut(key, ":")
	return []string{typed, prefix + key, key, prefix + ":" + key, prefix + strings.TrimPrefix(key, ":"), withoutFirstPart}
}

// Matches reports whether key matches a Redis pattern, or is the pattern itself.
func Matches(pattern, key string) bool {
	hideSlashes := func(s string) string { return strings.ReplaceAll(s, "/", "\x00") } // no wildcard of package path matches one
	matched, _ := path.Match(hideSlashes(pattern), hideSlashes(key))                   // a malformed pattern matches nothing
	return matched || pattern == key
}
