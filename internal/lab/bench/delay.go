package main

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/harness"
)

const (
	chunkSize  = 16 << 10
	chunkQueue = 256 // chunks under way in one direction
)

// startDelayProxy puts target a round trip away, until the end of t, and returns its own address. Requests
// arrive so much later, and nothing waits for anything else. Replies pass at once, because an idle Go process
// cannot sleep for half a millisecond. A faultproxy.Proxy would spend the measured processors on parsing.
func startDelayProxy(t testing.TB, target string, roundTrip time.Duration) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	closeAtEnd := func(c io.Closer) { context.AfterFunc(t.Context(), func() { _ = c.Close() }) }
	closeAtEnd(listener)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { // ended by the end of the listener
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", target)
			if err != nil {
				_ = in.Close() // as a server that is not there would
				continue
			}
			closeAtEnd(in)
			closeAtEnd(out)
			queue := make(chan chunk, chunkQueue)
			running.Go(func() { readChunks(in, queue, roundTrip) }) // each of the three ends the next
			running.Go(func() { writeChunks(out, queue) })
			running.Go(func() { _, _ = io.Copy(in, out); _ = in.Close() })
		}
	})
	return listener.Addr().String()
}

type chunk struct {
	data []byte
	due  time.Time
}

func readChunks(from net.Conn, queue chan<- chunk, delay time.Duration) {
	defer close(queue)
	data := make([]byte, chunkSize)
	for {
		n, err := from.Read(data)
		if err != nil {
			return
		}
		queue <- chunk{slices.Clone(data[:n]), time.Now().Add(delay)}
	}
}

func writeChunks(to net.Conn, queue <-chan chunk) {
	for c := range queue {
		time.Sleep(time.Until(c.due))
		_, _ = to.Write(c.data) // the other direction notices a broken connection
	}
	_ = to.Close()
}
