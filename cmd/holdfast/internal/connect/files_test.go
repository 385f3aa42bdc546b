package connect

import "testing"

func TestTrimLine(t *testing.T) {
	for text, want := range map[string]string{
		"word\n  \n":          "word",
		"word\r\n\t":          "word",
		"word\n\u00a0\n":      "word",
		"\ufeff \r\nword\r\n": "word",
		" two words \n ":      " two words ",
		"user\n \nword\n":     "user\n \nword",
	} {
		if got := TrimLine(text); got != want {
			t.Errorf("TrimLine(%q) = %q, want %q", text, got, want)
		}
	}
}
