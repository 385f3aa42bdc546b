package display

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

const (
	// longSecret is from where a password is hidden also within a word. A short one would take half of all
	// text with it.
	longSecret = 6

	// minPart is how much of a password is hidden where a text was cut: servers and clients shorten what
	// they repeat.
	minPart = 4
)

// Secrets are the passwords of the servers, in all forms in which they may come back. It is safe for
// concurrent use.
type Secrets struct {
	mu    sync.Mutex
	forms []string // the longest first
}

// Add adds a password.
func (s *Secrets) Add(password string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	quoted := strconv.Quote(password)
	for _, form := range []string{
		password,
		quoted[1 : len(quoted)-1],
		strings.NewReplacer("\r", " ", "\n", " ").Replace(password), // as Redis repeats it
		escape(password), // as the library's errors do
		escape(strings.Join(strings.Fields(password), " ")), // and the findings of doctor
	} {
		if strings.TrimSpace(form) != "" && !slices.Contains(s.forms, form) {
			s.forms = append(s.forms, form)
		}
	}
	slices.SortFunc(s.forms, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
}

// hide takes the passwords out of a text.
func (s *Secrets) hide(text string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, secret := range s.forms {
		text = hideOne(text, secret)
	}
	return text
}

func hideOne(text, secret string) string {
	start := secret[:min(len(secret), minPart)]
	var b strings.Builder
	for from := 0; ; {
		n := strings.Index(text[from:], start)
		if n < 0 {
			return b.String() + text[from:]
		}
		n += from
		end := n + commonPrefix(text[n:], secret)
		if repeats(text, n, end, secret) {
			b.WriteString(text[from:n] + hidden)
		} else {
			end = n + 1
			b.WriteString(text[from:end])
		}
		from = end
	}
}

// commonPrefix is how many bytes two texts begin with alike.
func commonPrefix(a, b string) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// repeats reports whether what stands in a text from n to end is the secret, or what was left of it.
func repeats(text string, n, end int, secret string) bool {
	before, _ := utf8.DecodeLastRuneInString(text[:n])
	after, _ := utf8.DecodeRuneInString(text[end:])
	switch {
	case end-n == len(secret):
		return len(secret) >= longSecret || !IsWord(before) && !IsWord(after)
	case end-n >= minPart && !IsWord(before):
		return end == len(text) || strings.ContainsRune("'\"`", after) || strings.HasPrefix(strings.TrimSpace(text[end:]), "..")
	}
	return false
}

// IsWord reports whether r is a letter or a digit.
func IsWord(r rune) bool { return r != utf8.RuneError && (unicode.IsLetter(r) || unicode.IsDigit(r)) }

var (
	// ServerURL matches the URL of a server, also with blanks in its password.
	ServerURL = regexp.MustCompile(`(?i)\b((?:rediss?|valkeys?|unix)(?:[+-][a-z+-]*)?)://(?:.*@)?[^\s"]*`)

	// userInfo is what other URLs have before the host, and credentials what is typed without a scheme.
	userInfo    = regexp.MustCompile(`://[^\s"/@]*@`)
	credentials = regexp.MustCompile(`[^\s"/]*:[^\s"/][^\s"]*@`)
)

// hideURLs takes the URLs of servers out of a text, and the passwords out of others.
func hideURLs(text string) string {
	return userInfo.ReplaceAllString(ServerURL.ReplaceAllString(text, "$1://"+hidden), "://"+hidden+"@")
}

// HideTyped does so with what was typed in a wrong place. (A key may look like credentials.)
func HideTyped(text string) string {
	return credentials.ReplaceAllString(hideURLs(text), hidden+"@")
}

// Redact takes all secrets out of a text of others.
func (s *Secrets) Redact(text string) string { return hideURLs(s.hide(text)) }

// Shown is how a text of others appears in a message.
func (s *Secrets) Shown(text string) string { return PlainText(s.Redact(text)) }
