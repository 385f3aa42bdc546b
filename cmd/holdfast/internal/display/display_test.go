package display

import (
	"strings"
	"testing"
	"unicode"

	"github.com/holdfast-go/holdfast/fencing/once"
)

func TestHide(t *testing.T) {
	var s Secrets
	s.Add("lock")
	s.Add("correct horse battery")
	for text, want := range map[string]string{
		"clock and 'lock', locked":          "clock and '***', locked",
		"ERR 'correct horse battery' 'x'":   "ERR '***' 'x'",
		"ERR 'correct hor... what":          "ERR '***... what",
		"ERR 'correct horse":                "ERR '***",
		"the correct answer":                "the correct answer",
		"xcorrect horse batteryx":           "x***x",
		"cocorrect horse battery corr":      "co*** ***",
		"get \"order:7\": it is not there.": "get \"order:7\": it is not there.",
	} {
		if got := s.hide(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

// The library has the same rules, which this error shows.
func TestSameRulesAsLibrary(t *testing.T) {
	library := func(text string) string {
		_, shown, _ := strings.Cut((&once.UnknownError{Reason: text, Err: once.ErrLost}).Error(), `"": `)
		return shown
	}
	texts := []string{"", "a b", "\xff\n\x1b", strings.Repeat("鍵\a", 1000), strings.Repeat("\x80", 5000)}
	const some = 64 // of which all are shown
	for r := rune(0); r <= unicode.MaxRune; r += some {
		var b strings.Builder
		for n := range rune(some) {
			b.WriteRune(r + n)
		}
		texts = append(texts, b.String())
	}
	for _, text := range texts {
		if own, theirs := PlainText(text), library(text); own != theirs {
			t.Fatalf("%q and %q", own, theirs)
		}
	}
}

// Cells that could be taken for several, or for none, are quoted.
func TestCells(t *testing.T) {
	for text, want := range map[string]string{
		"order:7": "order:7", "order 7": "order 7", "": `""`, "a  keeper  3s": `"a\x20\x20keeper\x20\x203s"`, " a ": `"\x20a\x20"`,
		`"a"`: `"\"a\""`, "鍵": "鍵", "a\u3000b": `"a\u3000b"`, "a\u2800": `"a\u2800"`, "\u3164": `"\u3164"`, "\xff": `"\xff"`, " ": `"\x20"`,
		"a\u202eb": `"a\u202eb"`, "\n": `"\n"`,
	} {
		if got := QuoteCell(text); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
