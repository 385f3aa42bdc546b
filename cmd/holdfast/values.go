package main

import (
	"errors"
	"strconv"
	"strings"
	"unicode"
)

func parseNumber(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, errors.New("must be a whole number")
	}
	return n, nil
}

func parseBool(text string) (bool, error) {
	b, err := strconv.ParseBool(text)
	if err != nil {
		return false, errors.New("must be true or false")
	}
	return b, nil
}

func parseExitCode(text string) (int, error) {
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil {
		return 0, errors.New("must be a number from 0 to 255")
	}
	return int(n), nil
}

// parsePath rejects an empty path, as of an unset variable, which would otherwise count as no flag.
func parsePath(text string) (string, error) {
	if text == "" {
		return "", errors.New("the path is empty")
	}
	return text, nil
}

// optional returns a pointer to a parsed value, for flags where 0 differs from not given.
func optional[T any](v T, err error) (*T, error) { return &v, err }

// errQuote is the error of [Unquote].
var errQuote = advice("it has a quote at one end only")

// unquote takes the quotes off that env files keep, and blanks, which include a byte order mark.
func unquote(text string) (string, error) {
	text = strings.TrimFunc(text, isBlank)
	for _, quote := range []string{`"`, `'`} {
		before, after := strings.HasPrefix(text, quote), strings.HasSuffix(text, quote)
		switch {
		case before && after && len(text) > 1:
			return strings.TrimFunc(text[1:len(text)-1], isBlank), nil
		case before || after:
			return "", errQuote
		}
	}
	return text, nil
}

func isNumber(text string) bool { _, err := strconv.Atoi(text); return err == nil }

// isBlank reports whether r is white space or has no width, as a byte order mark.
func isBlank(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) }
