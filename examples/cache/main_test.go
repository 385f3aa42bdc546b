package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	redistest.RunChild(map[string]func(){"replica": replica})
	leaktest.Main(m)
}

// replica builds the report, if it is its turn, when it has read a line.
func replica() {
	err := run(func(context.Context) (string, error) {
		fmt.Println("building")
		var report string
		_, err := fmt.Fscanln(os.Stdin, &report)
		return report, err
	}, holdfast.WithTTL(time.Hour))
	if err != nil {
		log.Fatal(err)
	}
}

func TestEmbedded(t *testing.T) {
	t.Setenv("REDIS_URL", "")
	require.NoError(t, run(func(context.Context) (string, error) { return "report", nil }))
}

func TestThreeProcesses(t *testing.T) {
	for _, firstDies := range []bool{false, true} {
		t.Run(fmt.Sprint("first dies: ", firstDies), func(t *testing.T) {
			server := redistest.Start(t)
			start := func() *redistest.Process {
				return redistest.Child(t, "replica", "REDIS_URL=redis://"+server.Addr())
			}
			first := start()
			require.Equal(t, "building", first.ReadLine(time.Minute))
			others := []*redistest.Process{start(), start()}
			redistest.Eventually(t, time.Minute, "one waiter of each other process", func() bool {
				return server.Admin().ZCard(t.Context(), "{fill:report}:queue").Val() == 2
			})
			for _, p := range others {
				_, err := fmt.Fprintln(p.Stdin, "second")
				require.NoError(t, err)
			}
			want, builds := `1000 callers got "first"`, 0
			if firstDies {
				first.Kill()
				require.NoError(t, server.Admin().PExpire(t.Context(), "fill:report", time.Millisecond).Err()) // in place of an hour
				want, builds = `1000 callers got "second"`, 1
			} else {
				_, err := fmt.Fprintln(first.Stdin, "first")
				require.NoError(t, err)
				require.Equal(t, want, first.ReadLine(time.Minute))
			}
			for _, p := range others {
				line := p.ReadLine(time.Minute)
				if line == "building" {
					builds--
					line = p.ReadLine(time.Minute)
				}
				require.Equal(t, want, line)
			}
			require.Zero(t, builds)
		})
	}
}
