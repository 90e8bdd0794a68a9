package election

import (
	"fmt"
	"strings"
)

//go:generate go run ./genrules -o ../../docs/rules.md

// Stage is the point of a decision at which a rule is evaluated.
type Stage string

// Decision stages, in order.
const (
	// StageRole rules produce the plan; only the first that applies is used.
	StageRole Stage = "role"
	// StageReconcile rules each add an action to a steady plan.
	StageReconcile Stage = "reconcile"
	// StageSpace rules are evaluated by the clone job before it replaces the old data; the first that applies decides.
	StageSpace Stage = "space"
	// StagePreserved rules are evaluated every minute; the one that matches the state of the volume decides.
	StagePreserved Stage = "preserved"
	// StageGuard rules are reported when the guard rejects a plan or no rule applies.
	StageGuard Stage = "guard"
)

// RuleDoc describes one rule for documentation and tools.
type RuleDoc struct {
	ID    RuleID
	Doc   string
	Stage Stage
	// Steady is true if the reconcile rules add their actions to this rule's plan.
	Steady bool
}

// Rules returns all rules in evaluation order.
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
	for _, r := range preservedRules() {
		all = append(all, RuleDoc{ID: r.id, Doc: r.doc, Stage: StagePreserved})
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

// RulesMarkdown returns the content of docs/reference/rules.md.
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
		{StagePreserved, "Retired data", "Retired data is what a copy replaced, or what was kept of what a rewind gave up. It is looked through every minute. What is surplus is removed."},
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
