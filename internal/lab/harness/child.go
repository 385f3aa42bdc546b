package harness

import (
	"bytes"
	"context"
	"encoding/gob"
	"encoding/hex"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// reportLine is how many bytes of a report go into one line, whose length redistest limits.
const reportLine = 1 << 16

// Child is a process that exchanges values with its parent, by Input and Report. Only exported fields travel.
type Child struct {
	*redistest.Process

	t     testing.TB
	input *gob.Encoder
}

// Start starts a child as redistest.Child does, and sends it a first value. It is killed when t's context ends.
func Start(t testing.TB, name string, input any, env ...string) *Child {
	p := redistest.Child(t, name, env...)
	context.AfterFunc(t.Context(), p.Kill)
	c := &Child{p, t, gob.NewEncoder(p.Stdin)}
	c.Send(input)
	return c
}

// Send sends a value to the child.
func (c *Child) Send(v any) { Must(c.t, c.input.Encode(v)) }

// Receive reads the child's next report into v. It fails if the child ends, or is silent for limit.
func (c *Child) Receive(v any, limit time.Duration) {
	var text bytes.Buffer
	for line := c.ReadLine(limit); line != ""; line = c.ReadLine(limit) {
		text.WriteString(line)
	}
	Must(c.t, gob.NewDecoder(hex.NewDecoder(&text)).Decode(v))
}

var fromParent = gob.NewDecoder(os.Stdin)

// Input, in a child, waits for the parent's next value and reads it into v.
func Input(v any) error { return fromParent.Decode(v) }

// Report, in a child, sends a value to the parent: in lines of hexadecimal digits, and an empty one.
func Report(v any) error {
	var b bytes.Buffer
	if err := gob.NewEncoder(&b).Encode(v); err != nil {
		return err
	}
	for part := range slices.Chunk(b.Bytes(), reportLine) {
		fmt.Fprintf(os.Stdout, "%x\n", part) // a broken pipe fails the last line too
	}
	_, err := fmt.Fprintln(os.Stdout)
	return err
}
