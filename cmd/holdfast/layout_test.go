package main

import (
	"testing"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A call that waited for a silent address would take a minute, or fail after the library's own limit.
func TestSilentAddressesOfCluster(t *testing.T) {
	t.Parallel()
	url := " --url redis+cluster://" + redistest.StartCluster(t, 1).Nodes[0].Addr()
	for range 9 { // go-redis asks them in random order
		url += "," + silentAddr(t)
	}
	expect(t, words("inspect k --timeout 1m"+url), 0)
	expect(t, words("ls * --timeout 1m"+url), 0)
	runInChild(t, "k --cron @daily"+url+" -- true")
}
