package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
)

// panel is one figure in the chart, with a bar for each library.
type panel struct {
	workload    string
	figure      figure
	title, unit string
}

// panels also has the figures in which holdfast is not the best.
var panels = []panel{
	{"one", figCycleMean, "One goroutine", "µs to acquire and release; less is better"},
	{"many", figRate, "64 goroutines, 64 keys", "locks a second; more is better"},
	{"held", figSentRate, "Renewing 10,000 locks", "commands a second; less is better"},
	{"service", figWaitP99, "A service; pollers retry every 10 ms", "ms of waiting, p99; less is better"},
	{"rivals", figRate, "16 goroutines, one key, no work", "locks a second; more is better"},
	{"wake", figGapP50, "Waking another process", "ms after the release, p50; less is better"},
}

var chartSubjects = []string{"holdfast", "redislock", "redsync", "rueidislock"}

// The layout of the chart, in pixels.
const (
	chartColumns = 3
	chartPadding = 20
	panelWidth   = 290
	panelHeight  = 150
	nameWidth    = 76
	longestBar   = 140
	barPitch     = 22
)

// chart draws the medians of the panels that were measured, as SVG. It has its own background, so that it can be
// read on a dark page.
func (t *table) chart() string {
	var body strings.Builder
	drawn := 0
	for _, p := range panels {
		i := slices.IndexFunc(t.blocks, func(b *block) bool { return b.id == p.workload })
		if i < 0 {
			continue
		}
		x, y := chartPadding+drawn%chartColumns*panelWidth, chartPadding+drawn/chartColumns*panelHeight
		fmt.Fprintf(&body, "<g transform=\"translate(%d %d)\">\n", x, y)
		p.draw(&body, t.blocks[i])
		body.WriteString("</g>\n")
		drawn++
	}
	rows := (drawn + chartColumns - 1) / chartColumns
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]d %[2]d" width="%[1]d" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328">
<title>holdfast beside other lock libraries</title>
<rect width="100%%" height="100%%" rx="8" fill="#fff"/>
%[3]s</svg>
`, chartColumns*panelWidth+chartPadding, rows*panelHeight+chartPadding, body.String())
}

// draw draws bars on a linear scale that begins at zero. A peer that was also measured with fast polling is shown with it.
func (p panel) draw(out *strings.Builder, b *block) {
	fmt.Fprintf(out, "<text y=\"12\" font-weight=\"bold\">%s</text>\n", html.EscapeString(p.title))
	fmt.Fprintf(out, "<text y=\"30\" font-size=\"12\" fill=\"#59636e\">%s</text>\n", html.EscapeString(p.unit))
	medians, greatest := map[string]float64{}, 0.0
	for _, subject := range chartSubjects {
		shown := subject
		if d, err := find(b.subjects, subject+fastPolling); err == nil {
			shown = d.name
		}
		if values := slices.DeleteFunc(b.values(shown, p.figure), math.IsNaN); len(values) > 0 {
			medians[subject] = median(values)
			greatest = max(greatest, medians[subject])
		}
	}
	for i, subject := range chartSubjects {
		value, measured := medians[subject]
		label, width, color := "not measured", 0.0, "#afb8c1"
		if measured {
			label = number(value)
		}
		if value > 0 {
			width = max(1, longestBar*value/greatest)
		}
		if subject == "holdfast" {
			color = "#0969da"
		}
		top := 42 + i*barPitch
		fmt.Fprintf(out, `<text y="%d">%s</text><rect x="%d" y="%d" width="%.1f" height="15" fill="%s"/><text x="%.1f" y="%[1]d">%[8]s</text>`+"\n",
			top+12, subject, nameWidth, top, width, color, nameWidth+width+6, label)
	}
}
