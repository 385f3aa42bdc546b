package storetest

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// MatchesTable checks that l refuses exactly what a column of the table in stores.md, which is at path, says.
func MatchesTable(t *testing.T, path, column string, l *holdfast.Locker) {
	ctx, k := t.Context(), Acquire(t, l, "table")
	with := func(opts ...holdfast.Option) error {
		return l.Do(ctx, "table:option", context.Cause, append(opts, holdfast.WithWait(0))...)
	}
	_, inspectErr := l.Inspect(ctx, k.Key())
	_, listErr := Listed(ctx, l, "table*")
	_, deadlocksErr := l.Deadlocks(ctx)
	_, diagnoseErr := l.Diagnose(ctx)
	results := map[string]error{
		"Inspect": inspectErr, "List": listErr, "Deadlocks": deadlocksErr, "Diagnose": diagnoseErr,
		"Break":              l.Break(ctx, "table:free", k.Owner()),
		"Detach":             k.Detach(),
		"WithInspect":        with(holdfast.WithInspect()),
		"WithLabels":         with(holdfast.WithLabels(map[string]string{"a": "b"})),
		"WithDeadlockBreak":  with(holdfast.WithDeadlockBreak()),
		"WithReplicas":       with(holdfast.WithReplicas(1, time.Millisecond)),
		"WithFencing":        with(holdfast.WithFencing()),
		"WithMaxWaiters":     with(holdfast.WithMaxWaiters(1)),
		"WithLimit":          with(holdfast.WithLimit(2)),
		"WithPlaces":         with(holdfast.WithLimit(2), holdfast.WithPlaces(2)),
		"Shared":             with(holdfast.Shared()),
		"fencing.ClockFloor": with(holdfast.WithFencing(fencing.ClockFloor)),
		"WithMinHold":        with(holdfast.WithMinHold(time.Millisecond)),
	}
	var refused []string
	for name, err := range results {
		if errors.Is(err, holdfast.ErrInvalid) {
			refused = append(refused, name)
		}
	}
	yes, no := readColumn(t, path, column)
	require.ElementsMatch(t, no, refused)
	for _, name := range yes {
		require.Contains(t, results, name, "the table promises what is not tried here")
	}
}

var codeSpan = regexp.MustCompile("`([^`]+)`")

// readColumn returns the names that a column calls supported, and unsupported.
func readColumn(t *testing.T, path, column string) (yes, no []string) {
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	namesIn := func(cell string) (names []string) {
		for _, match := range codeSpan.FindAllStringSubmatch(cell, -1) {
			names = append(names, match[1])
		}
		return names
	}
	at := -1
	for line := range strings.Lines(string(page)) {
		switch cells := strings.Split(line, "|"); {
		case at < 0:
			at = slices.Index(cells, " "+column+" ")
		case len(cells) <= at:
			return yes, no
		case cells[at] == " yes ":
			yes = append(yes, namesIn(cells[1])...)
		case cells[at] == " no ":
			no = append(no, namesIn(cells[1])...)
		case cells[1] == " Also unsupported ":
			no = append(no, namesIn(cells[at])...)
		}
	}
	t.Fatalf("%s has no column %q", path, column)
	return nil, nil
}
