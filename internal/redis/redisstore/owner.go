package redisstore

import (
	"context"
	"encoding"
	"sync/atomic"
	"unsafe"

	"github.com/holdfast-go/holdfast/internal/refusal"
)

// ownerArg is an owner value as a command's argument, which counts how often it
// is written to a connection. Package link and go-redis repeat commands and tell nobody,
// but go-redis asks an argument of this kind for its bytes each time. An acquisition is
// left to be repeated so, because it is idempotent; but a copy may run late.
type ownerArg struct {
	owner string
	sent  atomic.Int32
}

var _ encoding.BinaryMarshaler = (*ownerArg)(nil)

// MarshalBinary returns the bytes that are sent. They are only read, so the string's
// own are good.
func (a *ownerArg) MarshalBinary() ([]byte, error) {
	a.sent.Add(1)
	return unsafe.Slice(unsafe.StringData(a.owner), len(a.owner)), nil
}

// String is for hooks that print commands.
func (a *ownerArg) String() string { return a.owner }

// repeated reports whether the command went out more than once.
func (a *ownerArg) repeated() bool { return a.sent.Load() > 1 }

// refused takes back the only copy that was sent: the server has answered that it did
// not run it.
func (a *ownerArg) refused() { a.sent.CompareAndSwap(1, 0) }

// markUnsent marks the error of a command that has ended without ever being written.
func (a *ownerArg) markUnsent(ctx context.Context, err error) error {
	if err != nil && a.sent.Load() == 0 && ctx.Err() == nil && !refusal.IsFinal(err) {
		return refusal.Unsent(err)
	}
	return err
}
