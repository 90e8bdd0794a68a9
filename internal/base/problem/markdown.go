package problem

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

//go:generate go run ./gendoc -o ../../../docs/reference/problems.md

const referenceIntro = `# Problems

<!-- Generated from internal/base/problem by "go generate". Do not edit. -->

A problem is a condition that needs an operator's attention. ` + "`pghactl list`" + ` shows the problems of a cluster, each
with its severity and code. Codes are stable, so alerts and scripts can rely on them. Summaries and remedies may change.

| Severity | Meaning |
|---|---|
| critical | Writes fail, or data is at risk. Act now. |
| warning | The cluster works, but with less redundancy or not as configured. |
| info | Expected or temporary. No action may be needed. |

The table gives the usual severity of each code. Some depend on the member's role, as their sections explain.
Each agent exports the current problems as the metric ` + "`pgha_problem{code,severity}`" + `.

| Code | Severity | Problem |
|---|---|---|
`

// Markdown returns the reference page for c, sorted by code. Each code is a heading, and therefore an anchor.
func (c Catalog) Markdown() string {
	sorted := slices.SortedFunc(slices.Values(c), func(a, b Definition) int { return cmp.Compare(a.Code, b.Code) })
	var b strings.Builder
	b.WriteString(referenceIntro)
	for _, d := range sorted {
		fmt.Fprintf(&b, "| [`%s`](#%[1]s) | %s | %s |\n", d.Code, d.Severity, d.Title)
	}
	for _, d := range sorted {
		fmt.Fprintf(&b,
			"\n## %s\n\n**%s** (%s)\n\n%s\n\n**Action:** %s\n", d.Code, d.Title, d.Severity, d.Explanation, d.Action)
	}
	return b.String()
}
