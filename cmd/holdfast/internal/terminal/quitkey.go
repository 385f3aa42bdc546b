package terminal

import (
	"io"
	"os"
	"sync"

	"golang.org/x/term"
)

// What a terminal in raw mode sends in place of signals.
const (
	keyInterrupt = 0x03 // Ctrl-C
	keySuspend   = 0x1a // Ctrl-Z
	keyQuit      = 0x1c // Ctrl-backslash
)

// QuitOnKey calls quit when q is pressed, if stdin is a terminal and this process is in its foreground. The terminal is
// in raw mode until restore is called.
func QuitOnKey(stdin io.Reader, quit func()) (restore func()) {
	f, ok := stdin.(*os.File)
	if !ok {
		return func() {}
	}
	t := &rawTerminal{file: f}
	if t.enter() {
		go t.readKeys(quit) // ends with a key that quits, or with the process
	}
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.leave()
	}
}

type rawTerminal struct {
	file *os.File

	mu     sync.Mutex
	before *term.State // nil: it is not in raw mode
}

// enter turns raw mode on, and reports whether it could.
func (t *rawTerminal) enter() bool {
	if inForeground(t.file) {
		t.before, _ = term.MakeRaw(int(t.file.Fd())) // nil after an error
	}
	return t.before != nil
}

func (t *rawTerminal) leave() {
	if t.before != nil {
		_ = term.Restore(int(t.file.Fd()), t.before) // fails only if the terminal is gone
		t.before = nil
	}
}

func (t *rawTerminal) readKeys(quit func()) {
	for key := make([]byte, 1); ; { // what is typed after q is for the shell
		_, err := io.ReadFull(t.file, key)
		if err != nil {
			return
		}
		switch key[0] {
		case 'q', 'Q', keyInterrupt, keyQuit:
			quit()
			return
		case keySuspend:
			if !t.suspend() {
				return
			}
		}
	}
}

// suspend does what Ctrl-Z does, and reports whether the terminal is in raw mode again afterwards.
func (t *rawTerminal) suspend() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.before == nil {
		return false
	}
	t.leave()
	suspendJob()
	return t.enter()
}

// AsTerminal returns w if it is a terminal, else nil.
func AsTerminal(w io.Writer) *os.File {
	if f, ok := w.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return f
	}
	return nil
}
