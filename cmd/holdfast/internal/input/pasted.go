package input

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// IsDash reports whether r is "-", or what word processors and input methods put in its place.
func IsDash(r rune) bool {
	const others = "\u00ad\u02d7\u2043\u2500\u2796\u30fc\uff70" // not dashes by their Unicode properties
	return unicode.Is(unicode.Dash, r) || strings.ContainsRune(others, r)
}

// FalseDash names the first character of text that only looks like "-". It returns "" if there is none.
func FalseDash(text string) string {
	for _, r := range text {
		if r != '-' && IsDash(r) {
			return fmt.Sprintf(`%U in place of "-"`, r)
		}
	}
	return ""
}

// HasBlankEnd reports whether text starts or ends with a space or an invisible character. A variation selector does not
// count, because it ends many emoji.
func HasBlankEnd(text string) bool {
	return text != strings.TrimFunc(text, func(r rune) bool {
		return r == ' ' || (!display.Visible(r) && !unicode.Is(unicode.Variation_Selector, r))
	})
}

// InQuotes reports whether text starts and ends with quotation marks, of any language.
func InQuotes(text string) bool {
	first, size := utf8.DecodeRuneInString(text)
	last, _ := utf8.DecodeLastRuneInString(text[size:])
	return unicode.Is(unicode.Quotation_Mark, first) && unicode.Is(unicode.Quotation_Mark, last)
}
