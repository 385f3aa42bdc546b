// Package tests tests package holdfast through its public API. The files kit*_test.go have the helpers.
package tests

import (
	"flag"
	"testing"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	redistest.RunChild(map[string]func(){
		"holder": childHolder,
		"killed": childKilled,
		"fips":   childFIPS,
		"job":    childJob,

		"service": childService,

		"waiter":  childWaiter,
		"waiters": childWaiters,
	})
	_ = flag.Set("test.parallel", "16") // the flag exists; these tests wait more than they work
	leaktest.Main(m)
}
