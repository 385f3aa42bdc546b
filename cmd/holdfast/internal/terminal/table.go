// Package terminal lays out tables by the columns that they take on a terminal, and reads the key that quits.
package terminal

import (
	"io"
	"math"
	"strings"
	"unicode"

	"golang.org/x/text/width"
)

const (
	// Between is the number of columns between cells.
	Between = 2

	// maxCell is how far one cell moves the next ones of all rows. Those of its own row come behind a
	// longer one.
	maxCell = 60

	// MinCell is the number of columns that Narrow leaves.
	MinCell = 6
)

// Columns is how many columns of a terminal a text takes.
func Columns(text string) (n int) {
	for _, r := range text {
		n += columnsOf(r)
	}
	return n
}

func columnsOf(r rune) int {
	const firstJoined, lastJoined = 0x1160, 0x11ff // vowels and ends of Korean syllables
	if unicode.In(r, unicode.Mn, unicode.Me) || firstJoined <= r && r <= lastJoined {
		return 0
	}
	switch width.LookupRune(r).Kind() {
	case width.EastAsianWide, width.EastAsianFullwidth:
		return 2
	}
	return 1
}

// Cut returns what of a text is in so many columns.
func Cut(text string, most int) string {
	for n, r := range text {
		if most -= columnsOf(r); most < 0 {
			return text[:n]
		}
	}
	return text
}

// Elide leaves out the middle of a text that takes more columns than these. Keys often differ at their ends.
func Elide(text string, most int) string {
	all := Columns(text)
	if all <= most {
		return text
	}
	const dots = "..."
	head := (most - len(dots) + 1) / 2
	tail := most - len(dots) - head
	from := len(text)
	for n, r := range text {
		if all <= tail {
			from = n
			break
		}
		all -= columnsOf(r)
	}
	return Cut(text, head) + dots + text[from:]
}

// Table writes rows below each other. The first is the heading.
func Table(w io.Writer, rows [][]string) error {
	var b strings.Builder
	for _, line := range Align(rows) {
		b.WriteString(line + "\n")
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// Align pads the cells of rows to columns.
func Align(rows [][]string) (lines []string) {
	widths := widthsOf(rows, maxCell)
	for _, row := range rows {
		var b strings.Builder
		for n, cell := range row {
			b.WriteString(cell)
			if n < len(row)-1 {
				b.WriteString(strings.Repeat(" ", max(0, widths[n]-Columns(cell))+Between))
			}
		}
		lines = append(lines, b.String())
	}
	return lines
}

// widthsOf returns the columns of the widest cells, without those that are above most.
func widthsOf(rows [][]string, most int) (widths []int) {
	for _, row := range rows {
		for n, cell := range row {
			if n == len(widths) {
				widths = append(widths, 0)
			}
			if wide := Columns(cell); wide <= most {
				widths[n] = max(widths[n], wide)
			}
		}
	}
	return widths
}

// Narrow shortens cells of the first columns, the widest first, until the rows fit into a width.
func Narrow(rows [][]string, first, most int) {
	widths := widthsOf(rows, math.MaxInt)
	total := Between * (len(widths) - 1)
	for _, wide := range widths {
		total += wide
	}
	for ; total > most; total-- {
		widest := 0
		for n := range widths[:first] {
			if widths[n] > widths[widest] {
				widest = n
			}
		}
		if widths[widest] <= MinCell {
			break
		}
		widths[widest]--
	}
	for _, row := range rows {
		for n := range row[:first] {
			row[n] = Elide(row[n], widths[n])
		}
	}
}
