package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// Exit codes. They are part of the interface; "run" also passes on those of its command.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitUnavailable = 69 // EX_UNAVAILABLE of sysexits.h
	exitLost        = 70
	exitNotAcquired = 75  // EX_TEMPFAIL
	exitCannotRun   = 126 // as shells have it
	exitNoCommand   = 127
	exitSignal      = 128 // plus the number of the signal
)

// exitError is an error with an exit code of its own. Without err nothing is left to say.
type exitError struct {
	code        int
	err         error
	interrupted bool // by SIGINT, of which shells want to know
	advised     bool // the text is ours, and has no secrets
}

func (e *exitError) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

func (e *exitError) Unwrap() error { return e.err }

// exitStatus is the error for the exit status of a command.
func exitStatus(code int) error {
	if code == exitOK {
		return nil
	}
	return &exitError{code: code}
}

// signalled is the error for what a signal has ended.
func signalled(sig os.Signal) error {
	return &exitError{code: exitSignal + signalNumber(sig), interrupted: sig == os.Interrupt}
}

// usage makes the error of a wrong call. What was typed may have a password in it.
func usage(format string, args ...any) error {
	for n, arg := range args {
		switch arg := arg.(type) {
		case display.Advice:
		case string:
			args[n] = display.HideTyped(arg)
		case error:
			args[n] = display.Advice(display.HideTyped(arg.Error()))
		}
	}
	return &exitError{code: exitUsage, err: fmt.Errorf(format+` (see "holdfast help")`, args...), advised: true}
}

// exitCode returns the exit code of an error.
func exitCode(err error) int {
	var own *exitError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &own):
		return own.code
	case errors.Is(err, holdfast.ErrInvalid):
		return exitUsage
	case errors.Is(err, holdfast.ErrLost):
		return exitLost
	case errors.Is(err, holdfast.ErrNotAcquired):
		return exitNotAcquired
	case errors.Is(err, holdfast.ErrUnavailable):
		return exitUnavailable
	}
	return exitFailed
}

// message is the text of an error for stderr.
func message(err error) string {
	if err == nil {
		return ""
	}
	text := strings.ReplaceAll(strings.TrimPrefix(err.Error(), "holdfast: "), "\nholdfast: ", "; ") // as errors.Join has them
	if errors.Is(err, holdfast.ErrInvalid) {
		return optionOrQuote.ReplaceAllStringFunc(text, asFlag)
	}
	return strings.ReplaceAll(text, "raise WithNodeTimeout)", "raise --node-timeout)")
}

// The library names its options, where the user has typed flags. What it quotes is the user's text.
var (
	optionOrQuote = regexp.MustCompile(`"(\\.|[^"])*"|(WithInspect, )?\w+(\([^)]*\))?`)
	flagOf        = map[string]string{
		"WithTTL": "--ttl", "WithLimit": "--limit", "Shared": "--shared", "EachTick": "--tick", "WithMinHold": "--min-hold",
		"WithLabels": "--label", "WithInspect, WithLabels": "--label", "WithAnnounce": "--announce", "WithLongestTTL": "--longest-ttl",
		"OnSchedule": "--cron", "WithInspect": "--label", "WithNodeTimeout": "--node-timeout",
	}
)

// asFlag turns "WithLimit(0)" into "--limit 0", and returns other words as they are.
func asFlag(word string) string {
	option, value, _ := strings.Cut(strings.TrimSuffix(word, ")"), "(")
	if flag, ok := flagOf[option]; ok {
		return strings.TrimSpace(flag + " " + value)
	}
	return word
}

func signalNumber(sig os.Signal) int {
	n, _ := sig.(syscall.Signal)
	return int(n)
}
