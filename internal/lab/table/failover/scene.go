package main

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/lab/table"
)

const (
	patience = time.Minute // for what must happen, also on a busy machine

	warmUp   = 4 * time.Second         // a Locker is wary during its first grace period, which would hide faults
	lagTime  = 1200 * time.Millisecond // for which the primary takes writes that its successor will lack
	downTime = time.Second             // of a restart
)

type event string

const (
	planned         event = "planned failover"
	crash           event = "crash with lag"
	restart         event = "restart without data"
	restartNewcomer event = "restart, a process starts"
)

// scene is one row of the table.
type scene struct {
	topology topology
	event    event
	noGrace  bool
}

// control shows that a fleet notices lost locks.
var control = scene{topology: oneServer, event: restart, noGrace: true}

func allScenes() []scene {
	var scenes []scene
	for _, top := range topologies {
		for _, e := range top.events {
			scenes = append(scenes, scene{topology: top, event: e})
		}
	}
	return scenes
}

func (s scene) eventName() string {
	if s.noGrace {
		return "control: " + string(s.event) + ", `WithGrace(0)`"
	}
	return string(s.event)
}

func (s scene) String() string { return s.topology.name + ", " + s.eventName() }

// playAll plays the scenes, up to parallel at once, and returns their rows in order.
func playAll(ctx context.Context, scenes []scene, clients []table.Client, parallel int) []row {
	rows := make([]row, len(scenes))
	running := make(chan struct{}, parallel)
	var wg sync.WaitGroup
	for i, s := range slices.Backward(scenes) { // the slow ones are at the end
		running <- struct{}{}
		wg.Go(func() {
			defer func() { <-running }()
			rows[i].scene = s
			rows[i].err = harness.Run(ctx, func(t testing.TB) { rows[i].cells = s.play(t, clients) })
		})
	}
	wg.Wait()
	return rows
}

// play runs one fleet for each client through the scene, all on the same servers.
func (s scene) play(t testing.TB, clients []table.Client) map[string]cell {
	clients = slices.DeleteFunc(slices.Clone(clients), func(c table.Client) bool {
		return !slices.Contains(c.Topologies, s.topology.kind)
	})
	if len(clients) == 0 {
		return nil
	}
	harness.Must(t, t.Context().Err())
	var opts []holdfast.Option
	if s.noGrace {
		opts = append(opts, holdfast.WithGrace(0))
	}
	stage := s.topology.start(t)
	final := stage.primary
	if s.event == planned || s.event == crash {
		final = stage.replicas[0]
	}
	fleets := make([]*fleet, len(clients))
	for i, c := range clients {
		fleets[i] = newFleet(t, c, stage.target, final, opts)
	}
	all := func(do func(*fleet)) {
		for _, f := range fleets {
			do(f)
		}
	}

	if s.event != restartNewcomer {
		all((*fleet).startRivals)
	}
	sleep(t.Context(), warmUp)
	all((*fleet).startTaking)
	switch s.event {
	case planned:
		stage.failOver()
	case crash:
		stage.crash(t)
	case restart:
		stage.restart(t, func() {})
	case restartNewcomer:
		stage.restart(t, func() { all((*fleet).startRivals) })
	}

	all((*fleet).endEvent)
	cells := make(map[string]cell)
	deadline := time.Now().Add(tellLimit)
	all(func(f *fleet) { cells[f.client.Name] = f.finish(t, deadline) })
	return cells
}

// sleep reports whether d has passed before ctx was canceled.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
