package dashboard

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// millis is a duration in the unit of JavaScript.
type millis int64

// toMillis converts d. A negative d, which a clock that is ahead can cause, becomes 0.
func toMillis(d time.Duration) millis { return millis(max(d, 0).Milliseconds()) }

// id is the exact bytes of a key or an owner. JSON strings cannot carry invalid UTF-8, so it travels as base64.
type id string

func (i id) MarshalText() ([]byte, error) {
	return base64.RawURLEncoding.AppendEncode(nil, []byte(i)), nil
}

func (i *id) UnmarshalText(text []byte) error {
	decoded, err := base64.RawURLEncoding.AppendDecode(nil, text)
	*i = id(decoded)
	return err
}

// name is a key or an owner: what the page shows of it, and what it sends back.
type name struct {
	ID   id     `json:"id"`
	Text string `json:"text"`
}

func nameOf(s string) name { return name{ID: id(s), Text: printable(s)} }

// maxText is the most bytes that are shown of a text. An owner always fits.
const maxText = 1024

// printable returns s, or s as a Go string literal if it could be mistaken for another text.
func printable(s string) string {
	if len(s) > maxText {
		return fmt.Sprintf("%s… (%d bytes)", quote(s[:maxText]), len(s))
	}
	ambiguous := !utf8.ValidString(s) || s != strings.TrimSpace(s) || strings.HasPrefix(s, `"`) ||
		strings.Contains(s, "  ") || strings.ContainsFunc(s, isInvisible)
	if ambiguous {
		return quote(s)
	}
	return s
}

// quote is [strconv.Quote], but also escapes the printable characters that are invisible, and the runs of spaces that a
// browser collapses.
func quote(s string) string {
	var b strings.Builder
	for _, r := range strings.ReplaceAll(strconv.Quote(s), "  ", `\x20\x20`) {
		if isInvisible(r) {
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// isInvisible follows the rule of the library's errors and of the command; a test compares them.
func isInvisible(r rune) bool {
	const brailleBlank = '\u2800'
	return !unicode.IsPrint(r) || r == brailleBlank || unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
}

// first returns at most n elements from the start of s.
func first[T any](s []T, n int) []T { return s[:min(n, len(s))] }
