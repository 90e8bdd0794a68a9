package ctlcmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/dustin/go-humanize"
	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/yamldoc"
)

// Output formats of -o.
const (
	formatTable = "table"
	formatJSON  = "json"
	formatYAML  = "yaml"
)

// Additional formats of -f, from patronictl (row L-09).
const (
	formatPretty = "pretty"
	formatTSV    = "tsv"
)

// structured reports whether the output is JSON or YAML, in which case standard output must contain nothing else.
func (a *app) structured() bool { return a.output != formatTable }

// encode writes a value as JSON or YAML. The YAML is derived from the JSON, so both have the same structure.
func encode(w io.Writer, format string, value any) error {
	text, err := encodeJSON(value, "  ")
	if err != nil {
		return err
	}
	if format == formatYAML {
		if text, err = jsonToYAML(text); err != nil {
			return err
		}
	}
	_, err = w.Write(text)
	return err
}

// print prints the result of a command: view with -o json or -o yaml, and otherwise what text writes, if it is not nil.
func (a *app) print(view any, text func(io.Writer)) error {
	if a.structured() {
		return encode(a.env.stdout, a.output, view)
	}
	if text != nil {
		text(a.env.colored(a.env.stdout))
	}
	return nil
}

// result is like print for a formatted line.
func (a *app) result(view any, format string, args ...any) error {
	if a.structured() {
		return a.print(view, nil)
	}
	_, err := fmt.Fprintf(a.env.stdout, format+"\n", args...)
	return err
}

// fields formats labels and values, one pair per line, and omits empty values. width is that of the labels.
func fields(width int, pairs [][2]string) string {
	var lines []string
	for _, pair := range pairs {
		if pair[1] != "" {
			lines = append(lines, fmt.Sprintf("%-*s%s", width, pair[0]+":", pair[1]))
		}
	}
	return strings.Join(lines, "\n")
}

func encodeJSON(value any, indent string) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", indent)
	if err := enc.Encode(value); err != nil {
		return nil, fmt.Errorf("could not encode the output: %w", err)
	}
	return b.Bytes(), nil
}

// jsonToYAML converts JSON to block-style YAML, preserving the field order and exact numbers.
func jsonToYAML(text []byte) ([]byte, error) {
	doc, err := yamldoc.FromJSON(text)
	if err != nil {
		return nil, fmt.Errorf("could not encode the output: %w", err)
	}
	return encodeYAML(doc)
}

func encodeYAML(value any) ([]byte, error) {
	var b bytes.Buffer
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := enc.Encode(value); err != nil {
		return nil, fmt.Errorf("could not encode YAML: %w", err)
	}
	if err := enc.Close(); err != nil {
		return nil, fmt.Errorf("could not encode YAML: %w", err)
	}
	return b.Bytes(), nil
}

// color is the parameter of an ANSI escape sequence. Color only repeats what the text states.
type color string

const (
	noColor color = ""
	bold    color = "1"
	red     color = "31"
	green   color = "32"
	yellow  color = "33"
)

// colorWriter marks a writer whose output may be colored.
type colorWriter struct{ io.Writer }

// colored returns w, which ends up on standard output, marked for color if that is a terminal and the user has not
// opted out (https://no-color.org).
func (e *env) colored(w io.Writer) io.Writer {
	if !e.stdoutTTY || !e.ui.policy().color || e.getenv("NO_COLOR") != "" || e.getenv("TERM") == "dumb" {
		return w
	}
	return colorWriter{w}
}

// paint returns text in the given color if w is marked for color.
func paint(w io.Writer, c color, text string) string {
	if _, ok := w.(colorWriter); !ok || c == noColor || text == "" {
		return text
	}
	return "\x1b[" + string(c) + "m" + text + "\x1b[0m"
}

func severityColor(s problem.Severity) color {
	switch s {
	case problem.Critical:
		return red
	case problem.Info:
		return noColor
	default:
		return yellow
	}
}

// withoutColor removes the escape sequences that paint adds.
func withoutColor(s string) string {
	for {
		before, rest, found := strings.Cut(s, "\x1b[")
		_, after, ended := strings.Cut(rest, "m")
		if !found || !ended {
			return s
		}
		s = before + after
	}
}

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

// progressLine displays the progress of a long operation. On a terminal it redraws one line. Otherwise it prints a new
// line periodically.
type progressLine struct {
	w   io.Writer
	tty bool
	now func() time.Time

	start, lastPrint time.Time
	firstDone        int64
	lastDone         int64
	drawn            bool
}

// plainProgressInterval is the time between progress lines when standard error is not a terminal.
const plainProgressInterval = 10 * time.Second

func newProgressLine(e *env) *progressLine {
	return &progressLine{w: e.stderr, tty: e.stderrTTY, now: e.now}
}

// update displays new values. A total of zero means unknown. If rate is zero, it is computed from earlier updates.
func (p *progressLine) update(label string, done, total int64, rate float64) {
	now := p.now()
	if p.start.IsZero() || done < p.lastDone { // started or restarted
		p.start, p.firstDone = now, done
	}
	p.lastDone = done
	if elapsed := now.Sub(p.start).Seconds(); rate <= 0 && elapsed > 0 {
		rate = float64(done-p.firstDone) / elapsed
	}
	text := progressText(label, done, total, rate)
	if p.tty {
		fmt.Fprint(safetext.Unfiltered(p.w), "\r\x1b[K"+safetext.Line(text))
		p.drawn = true
		return
	}
	if p.lastPrint.IsZero() || now.Sub(p.lastPrint) >= plainProgressInterval {
		fmt.Fprintln(p.w, text)
		p.lastPrint = now
	}
}

// end erases the line, so that later output starts in the first column.
func (p *progressLine) end() {
	if p.drawn {
		fmt.Fprint(safetext.Unfiltered(p.w), "\r\x1b[K")
		p.drawn = false
	}
}

const barWidth = 20

// progressText formats a progress bar, percentage, byte count, rate and estimated remaining time.
func progressText(label string, done, total int64, rate float64) string {
	var b strings.Builder
	b.WriteString(label)
	done = max(done, 0)
	if total > 0 {
		share := min(1, float64(done)/float64(total))
		filled := int(share * barWidth)
		fmt.Fprintf(&b, " [%s%s] %3.0f%%  %s of %s", strings.Repeat("#", filled), strings.Repeat(".", barWidth-filled),
			share*100, humanize.IBytes(uint64(done)), humanize.IBytes(uint64(total)))
	} else if done > 0 {
		fmt.Fprintf(&b, "  %s", humanize.IBytes(uint64(done)))
	}
	if rate >= 1 {
		fmt.Fprintf(&b, "  %s/s", humanize.IBytes(uint64(rate)))
		if left := float64(total - done); total > 0 && left > 0 {
			fmt.Fprintf(&b, "  ETA %s", roundDuration(time.Duration(left/rate*float64(time.Second))))
		}
	}
	return b.String()
}

// roundDuration rounds d to a precision that suits its magnitude.
func roundDuration(d time.Duration) time.Duration {
	switch {
	case d >= time.Hour:
		return d.Round(time.Minute)
	case d >= time.Second:
		return d.Round(time.Second)
	default:
		return d.Round(time.Millisecond)
	}
}

func roundSeconds(s float64) time.Duration {
	return roundDuration(time.Duration(s * float64(time.Second)))
}

// showElapsed displays the elapsed time of a step until stop is called. It prints only to a terminal.
func showElapsed(e *env, step string) (stop func()) {
	if !e.stderrTTY {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	start, line := e.now(), newProgressLine(e)
	go func() {
		defer close(done)
		defer line.end()
		for {
			line.update(fmt.Sprintf("%s: %s", step, roundDuration(e.now().Sub(start))), 0, 0, 0)
			if e.sleep(ctx, 200*time.Millisecond) != nil {
				return
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// eventPrinter displays the events of admin operations.
type eventPrinter struct {
	app        *app
	line       *progressLine // nil unless progress is being displayed
	stopTicker func()        // nil unless the elapsed time is being displayed
}

func (p *eventPrinter) print(event admin.Event) {
	switch event.Kind {
	case admin.EventNotice:
		p.app.env.infof("%s", event.Message)
	case admin.EventStepStarted:
		p.stopTicker = showElapsed(p.app.env, event.Message)
	case admin.EventProgress:
		if p.line == nil {
			p.line = newProgressLine(p.app.env)
		}
		p.line.update(event.Message, event.Done, event.Total, event.Rate)
	case admin.EventStepFinished:
		if p.stopTicker != nil {
			p.stopTicker()
		}
		if p.line != nil {
			p.line.end()
		}
		p.line, p.stopTicker = nil, nil
	case admin.EventResult:
		p.app.printResult(event.Result)
	}
}

// printResult prints one member's result as a line of text. With -o json or -o yaml, finishResults prints it instead.
func (a *app) printResult(r admin.MemberResult) {
	if a.structured() {
		return
	}
	fmt.Fprintln(a.env.stdout, a.env.ui.resultLine(r))
}

// finishResults prints the results as JSON or YAML if requested, and returns an error if any member failed.
func (a *app) finishResults(action string, results []admin.MemberResult) error {
	if err := a.print(map[string]any{"results": append([]admin.MemberResult{}, results...)}, nil); err != nil {
		return err
	}
	var failed []string
	hint := ""
	for _, r := range results {
		if errors.Is(r.Err, context.Canceled) {
			return fmt.Errorf("stopped waiting for member %s", r.Member)
		}
		if !r.OK {
			failed, hint = append(failed, r.Member), cmp.Or(hint, errhint.Of(r.Err))
		}
	}
	if len(failed) == 0 || a.env.ui.policy().memberFailureSucceeds {
		return nil
	}
	return errhint.With(fmt.Errorf("%s failed on %s", action, strings.Join(failed, ", ")),
		"%s", cmp.Or(hint, "for details, run: pghactl why "+strings.Join(failed, " ")))
}
