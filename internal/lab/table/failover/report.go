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
The worst lock counts. *Told first*: it was lost, and its holder was told before another got it. *Told later*: it had two
holders until one was told. *Not told*: nobody was told within a TTL.
`

// markdown returns a table of the cells in which not all locks were kept.
func markdown(rows []row, clients []table.Client) string {
	var b strings.Builder
	b.WriteString("| Topology | Event | Result | Clients |\n|---|---|---|---|\n")
	played, allKept := 0, 0
	for _, r := range rows {
		names := make(map[string][]string) // by result
		for _, client := range clients {
			switch c, ok := r.cells[client.Name]; {
			case !ok:
			case c.verdict() == kept && !c.stuck:
				allKept++
			default:
				names[c.result()] = append(names[c.result()], client.Name)
			}
		}
		played += len(r.cells)
		for _, result := range slices.Sorted(maps.Keys(names)) {
			fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", r.scene.topology.name, r.scene.eventName(), result, strings.Join(names[result], ", "))
		}
	}
	fmt.Fprintf(&b, "\nIn the other %d of %d combinations all locks were kept.", allKept, played)
	return b.String() + legend
}

func (c cell) result() string {
	switch {
	case c.stuck:
		return fmt.Sprintf("**%v, stuck**", c.verdict())
	case c.verdict() >= toldLater:
		return fmt.Sprintf("**%v**", c.verdict())
	}
	return c.verdict().String()
}
