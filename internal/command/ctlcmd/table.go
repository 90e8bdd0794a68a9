package ctlcmd

import (
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

// tableWidth is the maximum width of tables and wrapped text, in columns.
const tableWidth = 100

// minWrapWidth is the minimum width of a column that can wrap.
const minWrapWidth = 8

const columnGap = "  "

// column describes a table column. The title is also the key in the JSON and YAML formats of -f.
type column struct {
	title string
	right bool // right-aligned
	wrap  bool // can wrap if the table is too wide
}

// table is a text table. Long cells are wrapped instead of truncated, so that names remain complete.
type table struct {
	cols []column
	rows [][]string
	// color, if set, returns the color of a cell. note, if set, returns text to print below a row.
	color func(row, col int) color
	note  func(row int) string
}

func (t table) render(w io.Writer) {
	widths := t.widths()
	for n, row := range append([][]string{titles(t.cols)}, t.rows...) {
		cells := make([][]string, len(row))
		for i, cell := range row {
			c := noColor
			if n == 0 {
				c = bold
			} else if t.color != nil {
				c = t.color(n-1, i)
			}
			for _, line := range wrapText(cell, widths[i]) {
				cells[i] = append(cells[i], paint(w, c, line))
			}
		}
		printRow(w, t.cols, widths, cells, "", columnGap, "")
		if n > 0 && t.note != nil && t.note(n-1) != "" {
			paragraph(w, "    ", t.note(n-1))
		}
	}
}

func titles(cols []column) []string {
	out := make([]string, len(cols))
	for i, c := range cols {
		out[i] = c.title
	}
	return out
}

// naturalWidths returns the width that each column needs without wrapping.
func naturalWidths(cols []column, rows [][]string) []int {
	widths := make([]int, len(cols))
	for i, c := range cols {
		widths[i] = textWidth(c.title)
		for _, row := range rows {
			widths[i] = max(widths[i], textWidth(row[i]))
		}
	}
	return widths
}

// widths returns the column widths, narrowing the widest wrappable column until the table fits.
func (t table) widths() []int {
	widths := naturalWidths(t.cols, t.rows)
	total := len(columnGap) * (len(t.cols) - 1)
	for _, width := range widths {
		total += width
	}
	for total > tableWidth {
		widest := -1
		for i, c := range t.cols {
			if c.wrap && widths[i] > minWrapWidth && (widest < 0 || widths[i] > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			break
		}
		widths[widest]--
		total--
	}
	return widths
}

// printRow prints cells side by side, each of which may have several lines.
func printRow(w io.Writer, cols []column, widths []int, cells [][]string, before, between, after string) {
	height := 1
	for _, lines := range cells {
		height = max(height, len(lines))
	}
	for n := range height {
		texts := make([]string, len(cells))
		for i, lines := range cells {
			if n < len(lines) {
				texts[i] = lines[n]
			}
			padding := strings.Repeat(" ", max(0, widths[i]-textWidth(texts[i])))
			if cols[i].right {
				texts[i] = padding + texts[i]
			} else {
				texts[i] += padding
			}
		}
		fmt.Fprintln(w, strings.TrimRight(before+strings.Join(texts, between)+after, " "))
	}
}

func textWidth(s string) int {
	width := 0
	for line := range strings.SplitSeq(s, "\n") {
		width = max(width, utf8.RuneCountInString(withoutColor(line)))
	}
	return width
}

// wrapText breaks text into lines of at most width runes. It breaks at a space or after punctuation if there is one in
// the last two thirds of the line.
func wrapText(s string, width int) []string {
	var lines []string
	for part := range strings.SplitSeq(s, "\n") {
		runes := []rune(part)
		for len(runes) > width && width > 0 {
			at := breakPoint(runes, width)
			lines = append(lines, strings.TrimRight(string(runes[:at]), " "))
			for runes = runes[at:]; len(runes) > 0 && runes[0] == ' '; {
				runes = runes[1:]
			}
		}
		lines = append(lines, string(runes))
	}
	return lines
}

func breakPoint(runes []rune, width int) int {
	if runes[width] == ' ' {
		return width
	}
	for _, separators := range []string{" ", "-._,:/@"} { // prefer spaces, to keep addresses and SQL intact
		for at := width; at > width/3; at-- {
			if strings.ContainsRune(separators, runes[at-1]) {
				return at
			}
		}
	}
	return width
}

// paragraph prints text wrapped to tableWidth, with prefix on the first line and a matching indent on the rest.
func paragraph(w io.Writer, prefix, text string) {
	for i, line := range wrapText(text, tableWidth-textWidth(prefix)) {
		if i == 1 {
			prefix = strings.Repeat(" ", textWidth(prefix))
		}
		fmt.Fprintln(w, strings.TrimRight(prefix+line, " "))
	}
}
