package terminal

import (
	"strings"
	"testing"
)

func TestColumns(t *testing.T) {
	long := strings.Repeat("k", 200)
	got := Align([][]string{{"KEY", "TTL"}, {"鍵", "1s"}, {"e\u0301e\u0301", "2s"}, {long, "3s"}, {"abcde", "4s"}})
	want := []string{"KEY    TTL", "鍵     1s", "e\u0301e\u0301     2s", long + "  3s", "abcde  4s"}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("%q", got)
	}
	for _, text := range []string{long, strings.Repeat("鍵", 100), strings.Repeat("鍵k", 50)} {
		for most := 12; most < 20; most++ {
			if n := Columns(Elide(text, most)); n > most || n < most-2 {
				t.Errorf("%d columns of %d", n, most)
			}
		}
	}
	if got := Elide("order:1234567", 11); got != "orde...4567" {
		t.Error(got)
	}
}
