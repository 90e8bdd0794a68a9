package election

import (
	"fmt"
	"strings"
)

//go:generate go run ./genrules -o ../../docs/rules.md

// Stage says at which point of a decision a rule is asked.
type Stage string

// Stages of a decision, in order.
const (
	// StageRole: exactly one of these rules makes the plan, the first that applies.
	StageRole Stage = "role"
	// StageReconcile: each of these that applies adds its action to a steady plan.
	StageReconcile Stage = "reconcile"
	// StageSpace: asked by the clone job before the old data makes way; the first that applies decides.
	StageSpace Stage = "space"
	// StageRetired: asked every minute about retired data; the one that fits the volume decides.
	StageRetired Stage = "preserved"
	// StageGuard: what a person sees when the second opinion refuses a plan.
	StageGuard Stage = "guard"
)

// RuleDoc describes one rule for documents and tools.
type RuleDoc struct {
	ID    RuleID
	Doc   string
	Stage Stage
	// Steady: the reconcile rules add their actions to this rule's plan.
	Steady bool
}

// Rules lists all rules in the order in which they are asked.
func Rules() []RuleDoc {
	var all []RuleDoc
	for _, r := range roleRules {
		all = append(all, RuleDoc{ID: r.id, Doc: r.doc, Stage: StageRole, Steady: r.steady})
	}
	for _, r := range reconcileRules {
		all = append(all, RuleDoc{ID: r.id, Doc: r.doc, Stage: StageReconcile})
	}
	for _, r := range spaceRules() {
		all = append(all, RuleDoc{ID: r.id, Doc: r.doc, Stage: StageSpace})
	}
	for _, r := range retiredRules() {
		all = append(all, RuleDoc{ID: r.id, Doc: r.doc, Stage: StageRetired})
	}
	return append(all, RuleDoc{
		ID: ruleRefused, Stage: StageGuard,
		Doc: "The agent drops a plan, and everything stays as it is. Every plan is checked a second time, in other words, and this one would have endangered data. " +
			"This is a defect of pgha: please report it with the reason shown.",
	}, RuleDoc{
		ID: ruleNone, Stage: StageGuard,
		Doc: "The agent does nothing, because no role rule applied. This is a defect of pgha: please report it.",
	})
}

// RulesMarkdown is the text of docs/rules.md.
func RulesMarkdown() string {
	var b strings.Builder
	b.WriteString(rulesPreface)
	rules := Rules()
	for _, s := range []struct {
		stage       Stage
		title, text string
	}{
		{StageRole, "Role rules", "The first that applies makes the plan, and the others are not asked."},
		{StageReconcile, "Reconcile rules", "They are asked when the role rule is marked *steady*. Each that applies adds its action."},
		{StageSpace, "Space for a copy", "Asked by the clone job, with sizes in hand, right before the old data makes way. The first that applies decides."},
		{StageRetired, "Retired data", "Retired data is what a copy replaced, or what was kept of what a rewind gave up. It is looked through every minute. What is surplus is removed."},
		{StageGuard, "Defects", "Neither of these should ever be seen."},
	} {
		fmt.Fprintf(&b, "\n## %s\n\n%s\n\n| # | rule | meaning |\n|---|---|---|\n", s.title, s.text)
		n := 0
		for _, r := range rules {
			if r.Stage != s.stage {
				continue
			}
			n++
			steady := ""
			if r.Steady {
				steady = " *Steady.*"
			}
			fmt.Fprintf(&b, "| %d | `%s` | %s%s |\n", n, r.ID, strings.ReplaceAll(r.Doc, "|", `\|`), steady)
		}
	}
	return b.String()
}

const rulesPreface = `# Rules

Every decision of an agent carries the ID of the rule that made it: in the log (` + "`rule`" + `), in the
metric ` + "`pgha_decisions_total`" + `, in the REST API and in ` + "`pghactl why`" + `. The rules are asked from top to
bottom. *Hole 5* is a row of [safety.md](safety.md), *row D-49* one of [patroni.md](patroni.md), and
[ARCHITECTURE.md](ARCHITECTURE.md#words) explains words such as fencer, vote and freeze.
This file is generated from the code (` + "`make gen`" + `); do not edit it.
`
