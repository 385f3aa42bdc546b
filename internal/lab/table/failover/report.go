package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-go/holdfast/internal/lab/table"
)

// row is the result of a scene.
type row struct {
	scene scene
	cells map[string]cell // by the name of the client
	err   error           // why the scene could not be played
}

// check returns an error if the row shows what not even a busy machine excuses.
func (r row) check() error {
	if r.err != nil {
		return fmt.Errorf("%v: %w", r.scene, r.err)
	}
	forbidden := notTold
	if r.scene.noGrace {
		forbidden = kept
	}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(r.cells)) {
		if r.cells[name].verdict() == forbidden {
			errs = append(errs, fmt.Errorf("%v, %s: %v", r.scene, name, forbidden))
		}
	}
	return errors.Join(errs...)
}

func (r row) details() string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(r.cells)) {
		c := r.cells[name]
		fmt.Fprintf(&b, "%v, %s:", r.scene, name)
		for v, n := range c.locks {
			if n > 0 {
				fmt.Fprintf(&b, " %d %v;", n, verdict(v))
			}
		}
		if c.stuck {
			b.WriteString(" a process has not reached the new primary;")
		}
		if c.loss != nil {
			fmt.Fprintf(&b, " %v", c.loss)
		}
		b.WriteString("\n")
	}
	return b.String()
}

const legend = `
Each cell shows the worst lock. *Kept*: its holder noticed nothing. *Told first*: it was lost, and its holder was told before
another got it. *Told later*: it had two holders until one was told. *Not told*: nobody was told within a TTL.
`

// markdown returns the table. A cell is empty where the client does not support the topology.
func markdown(rows []row, clients []table.Client) string {
	var b strings.Builder
	b.WriteString("| Topology | Event |")
	for _, c := range clients {
		fmt.Fprintf(&b, " %s |", c.Name)
	}
	b.WriteString("\n|" + strings.Repeat("---|", 2+len(clients)) + "\n")
	for _, r := range rows {
		if len(r.cells) == 0 {
			continue
		}
		fmt.Fprintf(&b, "| %s | %s |", r.scene.topology.name, r.scene.eventName())
		for _, client := range clients {
			switch c, ok := r.cells[client.Name]; {
			case !ok:
				b.WriteString(" |")
			case c.stuck:
				fmt.Fprintf(&b, " **%v, stuck** |", c.verdict())
			case c.verdict() >= toldLater:
				fmt.Fprintf(&b, " **%v** |", c.verdict())
			default:
				fmt.Fprintf(&b, " %v |", c.verdict())
			}
		}
		b.WriteString("\n")
	}
	return b.String() + legend
}
