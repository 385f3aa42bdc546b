package holdfast_test

import (
	"os"
	"testing"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	// "go test ./..." hides the output of packages that pass, so this one tells the terminal on behalf of all.
	terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0)
	if err != nil {
		terminal = os.Stderr
	}
	redistest.SayIfMissing(terminal)
	os.Exit(leaktest.Run(suite{m}))
}

// suite stops the server of the examples before leaked goroutines are counted.
type suite struct{ *testing.M }

func (s suite) Run() int {
	defer redisServer.Close()
	defer client.Close()
	return s.M.Run()
}
