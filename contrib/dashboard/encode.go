package dashboard

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"time"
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
		return fmt.Sprintf("%q… (%d bytes)", s[:maxText], len(s))
	}
	ambiguous := !utf8.ValidString(s) || s != strings.TrimSpace(s) || strings.HasPrefix(s, `"`) ||
		strings.ContainsFunc(s, func(r rune) bool { return !strconv.IsPrint(r) })
	if ambiguous {
		return strconv.Quote(s)
	}
	return s
}

// first returns at most n elements from the start of s.
func first[T any](s []T, n int) []T { return s[:min(n, len(s))] }
