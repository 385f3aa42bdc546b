// Package input reads what people type or paste, and finds what they may have meant.
package input

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// ParseNumber parses a whole number.
func ParseNumber(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, errors.New("must be a whole number")
	}
	return n, nil
}

// ParseBool parses the value of a switch.
func ParseBool(text string) (bool, error) {
	b, err := strconv.ParseBool(text)
	if err != nil {
		return false, errors.New("must be true or false")
	}
	return b, nil
}

// ParseExitCode parses a number from 0 to 255.
func ParseExitCode(text string) (int, error) {
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil {
		return 0, errors.New("must be a number from 0 to 255")
	}
	return int(n), nil
}

// ParsePath rejects an empty path, as of an unset variable, which would otherwise count as no flag.
func ParsePath(text string) (string, error) {
	if text == "" {
		return "", errors.New("the path is empty")
	}
	return text, nil
}

// Optional returns a pointer to a parsed value, for flags where 0 differs from not given.
func Optional[T any](v T, err error) (*T, error) { return &v, err }

// ErrQuote is the error of [Unquote].
var ErrQuote = display.Advice("it has a quote at one end only: remove the quote")

// Unquote takes the quotes off that env files keep, and blanks, which include a byte order mark.
func Unquote(text string) (string, error) {
	text = strings.TrimFunc(text, IsBlank)
	for _, quote := range []string{`"`, `'`} {
		before, after := strings.HasPrefix(text, quote), strings.HasSuffix(text, quote)
		switch {
		case before && after && len(text) > 1:
			return strings.TrimFunc(text[1:len(text)-1], IsBlank), nil
		case before || after:
			return "", ErrQuote
		}
	}
	return text, nil
}

// commentStart matches a "#" that follows a space, or that is the first word. Any other "#" is a part of the value.
var commentStart = regexp.MustCompile(`[\s\pZ]+#|^#[\s\pZ]`)

// CutComment splits the value of a variable from the comment at the end of its line, which some env files keep.
// The comment is empty if there is none.
func CutComment(text string) (value, comment string) {
	at := commentStart.FindStringIndex(text)
	if at == nil {
		return text, ""
	}
	return text[:at[0]], text[at[0]:]
}

// IsNumber reports whether text is a whole number.
func IsNumber(text string) bool { _, err := strconv.Atoi(text); return err == nil }

// IsBlank reports whether r is white space or has no width, as a byte order mark.
func IsBlank(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) }
