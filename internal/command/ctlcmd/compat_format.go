package ctlcmd

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file implements the output formats of patronictl's -f option (rows L-09, L-13 to L-15), which scripts parse.

// compatCell is a table cell: nil, a string, a number or a map. JSON and YAML omit empty cells.
type compatCell any

// compatFormat returns the format of patronictl to use if -f has the given value, or "" for pgha's own output.
func (a *app) compatFormat(flag string) string {
	if flag == "" && !a.structured() {
		return a.env.ui.policy().defaultFormat
	}
	return flag
}

func printCompat(w io.Writer, views []*cluster.View, opt listOptions) error {
	var all []keyedRow
	for i, v := range views {
		switch cols, rows := compatRows(v, opt, false); opt.format {
		case formatPretty:
			printPretty(w, v, opt)
		case formatTSV:
			printTSV(w, cols, rows, i == 0)
		default:
			all = append(all, keyedRows(cols, rows)...)
		}
	}
	if opt.format == formatPretty || opt.format == formatTSV {
		return nil
	}
	return encodeRows(w, opt.format, all)
}

// compatRows returns the columns and rows of row L-13. The pretty format has the cluster name in its title and two
// columns named Lag. The other formats have a Cluster column and distinct names for the two lags.
func compatRows(v *cluster.View, opt listOptions, pretty bool) ([]column, [][]compatCell) {
	receiveLag, replayLag := "Receive Lag", "Replay Lag"
	var cols []column
	if pretty {
		receiveLag, replayLag = "Lag", "Lag"
	} else {
		cols = append(cols, column{title: "Cluster"})
	}
	cols = append(cols, column{title: "Member"}, column{title: "Host"}, column{title: "Role"},
		column{title: "State"}, column{title: "TL", right: true}, column{title: "Receive LSN", right: true},
		column{title: receiveLag, right: true},
		column{title: "Replay LSN", right: true}, column{title: replayLag, right: true})
	var extras []string
	for _, title := range []string{"Pending restart", "Pending restart reason", "Scheduled restart", "Tags"} {
		has := func(m api.MemberStatus) bool { return extraCells(m, pretty)[title] != nil }
		if opt.extended || slices.ContainsFunc(v.Members, has) {
			extras, cols = append(extras, title), append(cols, column{title: title})
		}
	}
	var rows [][]compatCell
	for _, row := range orderMembers(v, opt.tree) {
		m := row.MemberStatus
		var cells []compatCell
		if !pretty {
			cells = append(cells, v.Cluster)
		}
		var timeline compatCell
		if m.Timeline != 0 {
			timeline = uint64(m.Timeline)
		}
		cells = append(cells, row.indent+m.Name, hostCell(v, m), titleRole(m.Role), m.State, timeline,
			lsnCell(v, m, m.ReceiveLSN), mebibytes(m.ReceiveLag), lsnCell(v, m, m.ReplayLSN), mebibytes(m.ReplayLag))
		for _, title := range extras {
			cells = append(cells, extraCells(m, pretty)[title])
		}
		rows = append(rows, cells)
	}
	return cols, rows
}

// extraCells returns the cells of m in the columns that appear only with -e or if a member has a value, by title.
func extraCells(m api.MemberStatus, pretty bool) map[string]compatCell {
	cells := map[string]compatCell{}
	if m.PendingRestart {
		cells["Pending restart"] = "*"
	}
	if len(m.PendingReason) > 0 {
		longest := 0
		if pretty {
			longest = 50
		}
		cells["Pending restart reason"] = cluster.PendingReasons(m.PendingReason, longest, "\n")
	}
	if m.ScheduledRestart != nil {
		cells["Scheduled restart"] = scheduledCell(m)
	}
	if len(m.Tags) > 0 {
		cells["Tags"] = m.Tags
		if text, err := yaml.Marshal(m.Tags); pretty && err == nil {
			cells["Tags"] = strings.TrimSpace(string(text))
		}
	}
	return cells
}

func lsnCell(v *cluster.View, m api.MemberStatus, lsn string) compatCell {
	switch {
	case m.Name == v.Leader:
		return nil
	case lsn == "" || lsn == pgstate.LSN(0).String():
		return "unknown"
	default:
		return lsn
	}
}

func mebibytes(lag *uint64) compatCell {
	if lag == nil {
		return nil
	}
	return (*lag + 1<<19) >> 20
}

func cellText(cell compatCell) string {
	switch c := cell.(type) {
	case nil:
		return ""
	case map[string]any:
		return strings.ReplaceAll(tagsFlow(c), "\n", " ")
	default:
		return fmt.Sprint(c)
	}
}

func tagsFlow(tags map[string]any) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(tags)) {
		parts = append(parts, fmt.Sprintf("%s: %v", name, tags[name]))
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// drawBox prints a table with borders, and with the title in the top border.
func drawBox(w io.Writer, title string, cols []column, texts [][]string) {
	widths := naturalWidths(cols, texts)
	dashes := make([]string, len(widths))
	for i, width := range widths {
		dashes[i] = strings.Repeat("-", width+2)
	}
	rule := "+" + strings.Join(dashes, "+") + "+"
	printLine := func(row []string) {
		cells := make([][]string, len(row))
		for i, cell := range row {
			cells[i] = strings.Split(cell, "\n")
		}
		printRow(w, cols, widths, cells, "| ", " | ", " |")
	}
	fmt.Fprintln(w, titledRule(rule, title))
	printLine(titles(cols))
	fmt.Fprintln(w, rule)
	for _, row := range texts {
		printLine(row)
	}
	fmt.Fprintln(w, rule)
}

func cellTexts(rows [][]compatCell, format func(compatCell) string) [][]string {
	texts := make([][]string, len(rows))
	for i, row := range rows {
		for _, cell := range row {
			texts[i] = append(texts[i], format(cell))
		}
	}
	return texts
}

// titledRule overlays the title on the top border, extending the border if necessary.
func titledRule(rule, title string) string {
	runes, text := []rune(rule), []rune("+"+title)
	if len(text) >= len(runes) {
		return string(text) + "+"
	}
	return string(text) + string(runes[len(text):])
}

func printPretty(w io.Writer, v *cluster.View, opt listOptions) {
	cols, rows := compatRows(v, opt, true)
	drawBox(w, fmt.Sprintf(" Cluster: %s (%s) ", v.Cluster, v.Identity()), cols, cellTexts(rows, cellText))
	if v.Pause {
		fmt.Fprintln(w, " Maintenance mode: on")
	}
	if s := v.Switchover; s != nil {
		fmt.Fprintf(w, " Switchover scheduled at: %s\n", s.At.Format("2006-01-02T15:04:05-07:00"))
		if s.From != "" {
			fmt.Fprintf(w, "                    from: %s\n", s.From)
		}
		if s.To != "" {
			fmt.Fprintf(w, "                      to: %s\n", s.To)
		}
	}
}

func printTSV(w io.Writer, cols []column, rows [][]compatCell, header bool) {
	if header {
		fmt.Fprintln(w, strings.Join(titles(cols), "\t"))
	}
	for _, row := range cellTexts(rows, cellText) {
		for i, cell := range row {
			row[i] = strings.NewReplacer("\t", " ", "\n", " ").Replace(cell)
		}
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
}

// keyedRow is a row as an object whose keys are the column headings, in column order.
type keyedRow []keyedCell

type keyedCell struct {
	title string
	value compatCell
}

// keyedRows converts rows to objects, omitting empty cells.
func keyedRows(cols []column, rows [][]compatCell) (out []keyedRow) {
	for _, row := range rows {
		var object keyedRow
		for i, cell := range row {
			if cell != nil && cell != "" {
				object = append(object, keyedCell{cols[i].title, cell})
			}
		}
		out = append(out, object)
	}
	return out
}

// encodeRows writes rows as YAML or as JSON. Like patronictl, it writes JSON on a single line, because some scripts
// parse only the last line of the output.
func encodeRows(w io.Writer, format string, rows []keyedRow) error {
	if format == formatYAML {
		objects := []map[string]any{}
		for _, row := range rows {
			object := map[string]any{}
			for _, c := range row {
				object[c.title] = c.value
			}
			objects = append(objects, object)
		}
		return encode(w, format, objects)
	}
	var objects []string
	for _, row := range rows {
		var fields []string
		for _, c := range row {
			title, err := encodeJSON(c.title, "")
			value, err2 := encodeJSON(c.value, "")
			if err := errors.Join(err, err2); err != nil {
				return err
			}
			fields = append(fields, fmt.Sprintf("%s: %s", bytes.TrimSpace(title), bytes.TrimSpace(value)))
		}
		objects = append(objects, "{"+strings.Join(fields, ", ")+"}")
	}
	_, err := fmt.Fprintf(w, "[%s]\n", strings.Join(objects, ", "))
	return err
}
