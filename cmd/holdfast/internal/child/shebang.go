package child

import (
	"bufio"
	"fmt"
	"os"
	"strings"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// ShebangProblem explains why the script at path, which exists, fails with "no such file or directory". It returns
// "" if its first line is not the cause.
func ShebangProblem(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }()              // it was only read
	line, _ := bufio.NewReader(f).ReadSlice('\n') // a part of it will do
	rest, isScript := strings.CutPrefix(string(line), "#!")
	words := strings.Fields(rest)
	if !isScript || len(words) == 0 {
		return ""
	}
	if strings.HasSuffix(rest, "\r\n") {
		return fmt.Sprintf("the #! line of %s ends with a carriage return (CR): convert the file from CRLF to LF, such as with dos2unix", display.QuoteWord(path))
	}
	_, err = os.Stat(words[0])
	if err != nil {
		return fmt.Sprintf("the #! line of %s names %s, which does not exist", display.QuoteWord(path), display.QuoteWord(words[0]))
	}
	return ""
}
