//go:build unix

package drill

import (
	"encoding/xml"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/history"
)

// Measures of the picture, in its units.
const (
	width    = 1100
	left     = 130 // of the time line
	right    = width - 30
	laneTop  = 110
	laneStep = 90
	barHigh  = 26
	height   = laneTop + 2*laneStep + 60
)

// Shapes of SVG, as encoding/xml writes them.
type (
	picture struct {
		XMLName xml.Name `xml:"http://www.w3.org/2000/svg svg"`
		ViewBox string   `xml:"viewBox,attr"`
		Font    string   `xml:"font-family,attr"`
		Size    int      `xml:"font-size,attr"`
		Shapes  []any
	}
	rect struct {
		XMLName xml.Name `xml:"rect"`
		X       float64  `xml:"x,attr"`
		Y       float64  `xml:"y,attr"`
		Width   float64  `xml:"width,attr"`
		Height  float64  `xml:"height,attr"`
		Fill    string   `xml:"fill,attr"`
	}
	text struct {
		XMLName xml.Name `xml:"text"`
		X       float64  `xml:"x,attr"`
		Y       float64  `xml:"y,attr"`
		Fill    string   `xml:"fill,attr"`
		Anchor  string   `xml:"text-anchor,attr,omitempty"`
		Weight  string   `xml:"font-weight,attr,omitempty"`
		Text    string   `xml:",chardata"`
	}
)

// Colours.
const (
	ink    = "#222222"
	faint  = "#888888"
	grid   = "#dddddd"
	paper  = "#ffffff"
	during = "#fdebd0" // the fault
	waits  = "#cccccc"
	holds  = "#7fb3d5"
	stands = "#5d6d7e" // a process that does not run
	wrote  = "#1e8449"
	stale  = "#c0392b"
)

// chart is a trial being drawn.
type chart struct {
	o        *outcome
	from, to time.Duration
	told     bool // what a stale write is
	shapes   []any
}

// draw returns the time line of a trial as SVG.
func draw(o *outcome) ([]byte, error) {
	if o == nil || len(o.History) == 0 {
		return nil, fmt.Errorf("there is no trial to draw")
	}
	c := &chart{o: o, from: o.History[0].At, to: o.History[len(o.History)-1].At}
	c.rect(0, 0, width, height, paper)
	c.frame()
	for lane, role := range []string{"holder", "rival"} {
		c.lane(lane, role)
	}
	c.legend()
	p := picture{ViewBox: fmt.Sprintf("0 0 %d %d", width, height), Font: "sans-serif", Size: 14, Shapes: c.shapes}
	b, err := xml.MarshalIndent(p, "", " ")
	return append(b, '\n'), err
}

// x returns where a moment is.
func (c *chart) x(at time.Duration) float64 {
	share := float64(min(max(at, c.from), c.to)-c.from) / float64(c.to-c.from)
	return math.Round(10*(left+share*(right-left))) / 10
}

func (c *chart) rect(x, y, width, height float64, fill string) {
	c.shapes = append(c.shapes, rect{X: x, Y: y, Width: math.Round(10*width) / 10, Height: height, Fill: fill})
}

func (c *chart) text(x, y float64, fill, format string, args ...any) {
	c.shapes = append(c.shapes, text{X: x, Y: y, Fill: fill, Text: fmt.Sprintf(format, args...)})
}

// bar fills a time in a lane.
func (c *chart) bar(lane int, from, to time.Duration, high float64, fill string) {
	if to > from {
		y := laneTop + float64(lane*laneStep) + (barHigh-high)/2
		c.rect(c.x(from), y, max(c.x(to)-c.x(from), 1), high, fill)
	}
}

// frame draws the title, the fault and the seconds.
func (c *chart) frame() {
	f := faultOf(c.o.Fault)
	fencing := "without fencing"
	if c.o.Fenced {
		fencing = "with fencing"
	}
	c.shapes = append(c.shapes, text{X: 20, Y: 30, Fill: ink, Weight: "bold", Text: fmt.Sprintf("%s, %s: %s", setupOf(*c.o), fencing, f.text)})
	c.text(20, 50, faint, "%s", c.o.Trial)
	bottom := float64(laneTop + 2*laneStep - 20)
	c.rect(c.x(c.o.From), laneTop-30, max(c.x(c.o.To)-c.x(c.o.From), 2), bottom-laneTop+30, during)
	c.text(c.x(c.o.From)+4, laneTop-14, ink, "the fault")
	step := time.Second
	for (c.to-c.from)/step > 15 {
		step *= 5
	}
	for at := c.o.From - (c.o.From-c.from)/step*step; at <= c.to; at += step {
		c.rect(c.x(at), laneTop-30, 1, bottom-laneTop+34, grid)
		c.shapes = append(c.shapes, text{X: c.x(at), Y: bottom + 20, Fill: faint, Anchor: "middle", Text: fmt.Sprintf("%.0f s", (at - c.o.From).Seconds())})
	}
}

// lane draws what one process did.
func (c *chart) lane(lane int, role string) {
	y := laneTop + float64(lane*laneStep)
	c.text(20, y+18, ink, "%s", map[string]string{"holder": "first holder", "rival": "second"}[role])
	asked, got, sure := c.to, time.Duration(0), time.Duration(0)
	for _, e := range c.o.History {
		switch {
		case e.Process != role:
		case e.What == "acquire" && e.Stage == "invoke":
			asked = min(asked, e.At)
		case e.What == "acquire" && e.Stage == "ok":
			got, sure = e.At, e.At
		case e.What == "check" && e.Stage == "ok", e.What == "release" && e.Stage == "ok":
			sure = e.At
		}
	}
	if got == 0 {
		c.bar(lane, asked, c.to, 6, waits)
		return
	}
	c.bar(lane, asked, got, 6, waits)
	c.bar(lane, got, sure, barHigh, holds)
	if role == "holder" {
		for _, g := range c.o.Gaps {
			if g.To-g.From > (c.to-c.from)/100 { // shorter ones could not be seen
				c.bar(lane, g.From, g.To, 10, stands)
			}
		}
	}
	for _, e := range c.o.History {
		if e.Process == role && e.What == "update" && e.Stage != "invoke" {
			c.write(y, e)
		}
	}
}

// write draws a write at its outcome.
func (c *chart) write(y float64, e history.Event) {
	x := c.x(e.At)
	switch {
	case e.Stage != "ok":
		c.mark(x, y, "a stale write, refused")
	case e.Process == "holder" && c.o.newerThan(e.At):
		c.mark(x, y, "a stale write, accepted")
	default:
		c.rect(x-0.75, y-4, 1.5, barHigh+8, wrote)
	}
}

// mark draws a stale write, with words beside it where there is room.
func (c *chart) mark(x, y float64, words string) {
	c.rect(x-1.5, y-8, 3, barHigh+16, stale)
	if c.told {
		return
	}
	c.told = true
	t := text{X: x + 5, Y: y + barHigh + 16, Fill: stale, Text: words}
	if x > width*3/4 {
		t.X, t.Anchor = x-5, "end"
	}
	c.shapes = append(c.shapes, t)
}

// newerThan reports whether the rival had written before a moment.
func (o *outcome) newerThan(at time.Duration) bool {
	return slices.ContainsFunc(o.History, func(e history.Event) bool {
		return e.Process == "rival" && e.What == "update" && e.Stage == "ok" && e.At < at
	})
}

func (c *chart) legend() {
	x, y := float64(left), float64(height-20)
	for _, entry := range []struct{ fill, text string }{
		{waits, "waits"}, {holds, "believes to hold the lock"}, {stands, "does not run"}, {wrote, "writes"}, {stale, "a stale write"},
	} {
		c.rect(x, y-11, 12, 12, entry.fill)
		c.text(x+18, y, ink, "%s", entry.text)
		x += 60 + 7*float64(len(entry.text))
	}
}
