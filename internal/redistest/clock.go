package redistest

import (
	_ "embed"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// clockSource is preloaded into servers with a Clock.
//
//go:embed preload/clock.c
var clockSource string

// Layout of the file that preload/clock.c reads.
const (
	settingSize = 24
	clockSize   = 8 + 2*settingSize
)

// ErrNoClock says that the clock of a server cannot be set here: it takes Linux and a C
// compiler (cc).
var ErrNoClock = errors.New("redistest: no clocks of their own for servers")

// compileClock returns the library that is preloaded. It is compiled once.
var compileClock = sync.OnceValues(func() ([]byte, error) {
	cc, err := exec.LookPath("cc")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoClock, err)
	}
	dir, err := os.MkdirTemp("", "redistest")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	source, library := filepath.Join(dir, "clock.c"), filepath.Join(dir, "clock.so")
	if err := os.WriteFile(source, []byte(clockSource), 0o600); err != nil {
		return nil, err
	}
	out, err := exec.Command(cc, "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, source, "-ldl").CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%w: %w\n%s", ErrNoClock, err, out)
	}
	return os.ReadFile(library)
})

// Clock is a wall clock for servers that are started with it (WithClock): it can be stepped
// and go at another rate than the true one. It is safe for concurrent use, and is gone at the
// end of the test.
type Clock struct {
	library, file string

	mu      sync.Mutex
	current int64
	real    time.Time // since then
	shown   time.Time // as which it is shown
	rate    float64
}

// NewClock returns a clock that is right. Its error is ErrNoClock where there can be none.
func NewClock(t testing.TB) (*Clock, error) {
	t.Helper()
	if !canPreload {
		return nil, ErrNoClock
	}
	code, err := compileClock()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "redistest")
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	c := &Clock{library: filepath.Join(dir, "clock.so"), file: filepath.Join(dir, "clock"), rate: 1, current: 1}
	c.real = time.Now()
	c.shown = c.real
	err = errors.Join(os.WriteFile(c.library, code, 0o600), os.WriteFile(c.file, make([]byte, clockSize), 0o600))
	if err != nil {
		return nil, err
	}
	return c, c.change(0, 1)
}

// Step sets the clock forward by d, or back if d is negative.
func (c *Clock) Step(d time.Duration) error { return c.change(d, 0) }

// Rate makes the clock go rate times as fast as the true one, from now on. It must be positive.
func (c *Clock) Rate(rate float64) error { return c.change(0, rate) }

// StopAt makes the clock stand still at a time, so that no key expires. The TIME of Valkey 9.1 still varies by up to 1 ms.
func (c *Clock) StopAt(shown time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shown, c.rate = shown, 0
	return c.write()
}

func (c *Clock) change(step time.Duration, rate float64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.shown = c.shown.Add(time.Duration(float64(now.Sub(c.real))*c.rate) + step)
	c.real = now
	if rate > 0 {
		c.rate = rate
	}
	return c.write()
}

// write writes the setting into the slot that is not in use, and then which one is. It returns when the
// servers' next commands go by it.
func (c *Clock) write() error {
	c.current = 1 - c.current
	f, err := os.OpenFile(c.file, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	order := binary.NativeEndian
	setting := order.AppendUint64(nil, uint64(c.real.UnixNano()))
	setting = order.AppendUint64(setting, uint64(c.shown.UnixNano()))
	setting = order.AppendUint64(setting, math.Float64bits(c.rate))
	_, err = f.WriteAt(setting, 8+settingSize*c.current)
	if err == nil {
		_, err = f.WriteAt(order.AppendUint64(nil, uint64(c.current)), 0)
	}
	time.Sleep(2 * time.Millisecond) // Valkey asks for the time once a millisecond, and reckons in between
	return errors.Join(err, f.Close())
}

// env is what a process with this clock has in its environment.
func (c *Clock) env() []string {
	return []string{"LD_PRELOAD=" + c.library, "HOLDFAST_CLOCK=" + c.file}
}

// WithClock lets a server take the time from c.
func WithClock(c *Clock) Option { return func(s *config) { s.clock = c } }
