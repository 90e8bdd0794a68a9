package repo

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	compatibilityRows = "test/repo/testdata/patroni-compatibility.md"
	differencesPage   = "docs/reference/patroni-compatibility.md"
)

// citedRows returns the IDs of the compatibility rows that text cites. It expands ranges such as "X-01 to X-09".
func citedRows(text string) (ids []string) {
	text = regexp.MustCompile(`\n\s*(//|#)?\s*`).ReplaceAllString(text, " ")
	citation := regexp.MustCompile(`\b(CP|[CDHKLR])-(\d{2,3})\b(?: to (?:CP|[CDHKLR])-(\d{2,3})\b)?`)
	for _, m := range citation.FindAllStringSubmatch(text, -1) {
		first, _ := strconv.Atoi(m[2])
		last, _ := strconv.Atoi(cmp.Or(m[3], m[2]))
		for n := first; n <= last; n++ {
			ids = append(ids, fmt.Sprintf("%s-%0*d", m[1], len(m[2]), n))
		}
	}
	return ids
}

// minorDifferences returns the section "Minor differences" of compatibilityRows.
func minorDifferences(t *testing.T) string {
	t.Helper()
	_, text, found := strings.Cut(string(read(t, compatibilityRows)), "\n## Minor differences\n")
	text, _, more := strings.Cut(text, "\n## ")
	if !found || !more {
		t.Fatalf(`%s has no section "Minor differences"`, compatibilityRows)
	}
	return text
}

// rowStatuses returns the status column of compatibilityRows, keyed by row ID.
func rowStatuses(t *testing.T) map[string]string {
	t.Helper()
	rows := make(map[string]string)
	row := regexp.MustCompile(`(?m)^\| ([A-Z]+-\d+) \|.*\| (.*) \|$`)
	for _, m := range row.FindAllStringSubmatch(string(read(t, compatibilityRows)), -1) {
		if _, duplicate := rows[m[1]]; duplicate {
			t.Errorf("%s: duplicate row %s", compatibilityRows, m[1])
		}
		rows[m[1]] = m[2]
	}
	return rows
}

// A row is cited in differencesPage or as a minor difference if and only if it is not supported in full.
// TestDocs_MentionedFilesAndTestsExist checks the test names in the rows.
func TestCompatibility_StatusMatchesDifferences(t *testing.T) {
	cited := citedRows(string(read(t, differencesPage)) + minorDifferences(t))
	valid := regexp.MustCompile("^(supported(: `(Test\\w+|\\w+\\.txtar)`)?|differs: .+|not supported)$")
	for id, status := range rowStatuses(t) {
		if !valid.MatchString(status) {
			t.Errorf(`row %s: status is %q, want "supported", "supported: TEST", "differs: HOW" or "not supported"`,
				id, status)
		}
		switch supported, listed := strings.HasPrefix(status, "supported"), slices.Contains(cited, id); {
		case supported && listed:
			t.Errorf("row %s is supported but is listed among the differences", id)
		case !supported && !listed:
			t.Errorf("row %s has the status %q but is missing from the differences", id, status)
		}
	}
}

func TestCompatibility_SummaryMatchesRows(t *testing.T) {
	want := map[string][4]int{} // by section letter or "Total": rows, supported, differs, not supported
	for id, status := range rowStatuses(t) {
		kind, _, _ := strings.Cut(status, ":")
		for _, section := range []string{id[:1], "Total"} {
			n := want[section]
			n[0]++
			n[1+slices.Index([]string{"supported", "differs", "not supported"}, kind)]++
			want[section] = n
		}
	}
	summary := regexp.MustCompile(`(?m)^\| (Total|\w)(?:: .*)? \| (\d+) \| (\d+) \| (\d+) \| (\d+) \|$`)
	for _, m := range summary.FindAllStringSubmatch(string(read(t, compatibilityRows)), -1) {
		var got [4]int
		for i := range got {
			got[i], _ = strconv.Atoi(m[i+2])
		}
		if got != want[m[1]] {
			t.Errorf("%s: the summary for %s is %v, want %v", compatibilityRows, m[1], got, want[m[1]])
		}
		delete(want, m[1])
	}
	if len(want) > 0 {
		t.Errorf("%s: the summary is missing %v", compatibilityRows, want)
	}
}

func TestCompatibility_ListsRejectedFlags(t *testing.T) {
	text := string(read(t, differencesPage))
	for _, path := range files(t, func(path string) bool { return isCode(path) && strings.HasPrefix(path, "internal/command/ctlcmd/") }) {
		code := string(read(t, path))
		for _, m := range regexp.MustCompile(`MarkHidden\("([a-z-]+)"\)`).FindAllStringSubmatch(code, -1) {
			isAlias := regexp.MustCompile(`"` + m[1] + `", .*"same as --`).MatchString(code)
			if !isAlias && !strings.Contains(text, "`--"+m[1]+"`") {
				t.Errorf("%s hides the flag --%s, but %s does not list it as rejected", path, m[1], differencesPage)
			}
		}
	}
}

func TestCompatibility_CitedRowsExist(t *testing.T) {
	rows := rowStatuses(t)
	for _, path := range files(t, regexp.MustCompile(`\.(go|md|sh|ya?ml)$`).MatchString) {
		for _, id := range citedRows(string(read(t, path))) {
			if _, ok := rows[id]; !ok {
				t.Errorf("%s cites row %s, which is not in %s", path, id, compatibilityRows)
			}
		}
	}
}
