// Package display makes the text of others safe to print: it escapes what is not visible, and hides passwords.
package display

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Text that is not ours may move the cursor, forge lines, never end, or repeat a password. All of it
// leaves the program through this file: messages by Shown, cells of tables by QuoteCell, JSON by EscapeJSON.
// (The library has the same rules in a package of its own, which modules beside it cannot import; a test
// compares them.)

const (
	maxText = 1 << 10 // bytes of a message
	gap     = " ... " // stands for what was left out
	hidden  = "***"
)

// blank is what is no space by name, and not seen either.
var blank = &unicode.RangeTable{R16: []unicode.Range16{{Lo: 0x2800, Hi: 0x2800, Stride: 1}}}

// Visible reports whether a character is seen as it stands. The only blank that is, is the usual one.
func Visible(r rune) bool {
	return unicode.IsPrint(r) && !unicode.In(r, blank, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
}

// Advice is text of ours, which has no secrets, but examples that look as if they had.
type Advice string

func (a Advice) Error() string { return string(a) }

// PlainText returns a text on one line, with all that is not seen as it stands written as Go does ("\x1b").
// Of a long one the middle is left out: its end often says why something has failed.
func PlainText(text string) string { return shorten(escape(shorten(text))) }

func escape(text string) string {
	var b strings.Builder
	for n, r := range text {
		b.WriteString(escaped(text[n:], r))
	}
	return b.String()
}

// escaped returns the first character of a text, r.
func escaped(text string, r rune) string {
	switch {
	case isInvalidByte(text, r):
		return `\x` + strconv.FormatUint(uint64(text[0]), 16)
	case Visible(r):
		return string(r)
	}
	quoted := strconv.QuoteRuneToASCII(r)
	return quoted[1 : len(quoted)-1]
}

// isInvalidByte reports whether r, the first rune of text, stands for a byte that is not UTF-8.
func isInvalidByte(text string, r rune) bool {
	return r == utf8.RuneError && !strings.HasPrefix(text, string(utf8.RuneError))
}

func shorten(text string) string {
	if len(text) <= maxText {
		return text
	}
	head, tail := (maxText-len(gap))*2/3, len(text)-(maxText-len(gap))/3
	for range utf8.UTFMax - 1 { // between characters, if these are any
		if !utf8.RuneStart(text[head]) {
			head--
		}
		if !utf8.RuneStart(text[tail]) {
			tail++
		}
	}
	return text[:head] + gap + text[tail:]
}

// QuoteCell makes a text from a server fit for a cell of a table. It is quoted if it would do more there than
// print, or look like several cells.
func QuoteCell(text string) string {
	if text != "" && text == escape(text) && !strings.HasPrefix(text, `"`) && !strings.Contains(text, "  ") &&
		strings.Trim(text, " ") == text {
		return text
	}
	var b strings.Builder
	b.WriteByte('"')
	for n, r := range text {
		switch {
		case r == '"' || r == '\\':
			b.WriteString(`\` + string(r))
		case r == ' ' && (n == 0 || n == len(text)-1 || text[n-1] == ' ' || text[n+1] == ' '):
			b.WriteString(`\x20`)
		default:
			b.WriteString(escaped(text[n:], r))
		}
	}
	return b.String() + `"`
}

// QuoteWord is QuoteCell for the middle of a sentence.
func QuoteWord(text string) string {
	if cell := QuoteCell(text); cell != text || !strings.Contains(text, " ") {
		return cell
	}
	return `"` + text + `"`
}

// EscapeJSON writes what is not seen in JSON as \u: it stays the same value.
func EscapeJSON(text []byte) string {
	var b strings.Builder
	for _, r := range string(text) {
		if Visible(r) {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.Encode([]rune{r}) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

// ShellQuote quotes a text without backslashes for bash, zsh and fish.
func ShellQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// plainWord matches what no shell gives a meaning.
var plainWord = regexp.MustCompile(`^[\pL\pN_:./@%+,-]+$`)

// ShellWord returns text as it must be typed in a shell.
func ShellWord(text string) string {
	switch {
	case plainWord.MatchString(text):
		return text
	case utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !Visible(r) }):
		return ShellQuote(text)
	}
	quoted := strconv.Quote(text)
	return "$'" + strings.ReplaceAll(quoted[1:len(quoted)-1], "'", `\'`) + "'"
}
