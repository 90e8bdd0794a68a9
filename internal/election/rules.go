package election

import (
	"fmt"
	"slices"
	"strings"
)

// roleRules are evaluated from top to bottom, and the first that applies produces the plan. The order is significant:
// each rule may assume that no earlier rule applied.
var roleRules = slices.Concat(
	preconditionRules,  // facts are missing, a job runs, or the agent stops
	leaseRules,         // the store was superseded or rolled back, or the lease is lost
	revertRules,        // a standby keeps the version before a major upgrade
	upgradeRules,       // a major upgrade
	restoreRules,       // a point-in-time recovery
	requestRules,       // a request for a leader change was not carried out in time
	pauseRules,         // the cluster is paused
	shutdownRules,      // the server will never accept connections
	leaderRules,        // this member leads
	switchoverRules,    // this member leads, and is asked to hand over
	standbyLeaderRules, // this member leads a standby cluster
	freezeRules,        // this synchronous standby has lost the leader
	followerRules,      // another member leads
	bootstrapRules,     // the cluster is not initialized
	raceRules,          // nobody leads
)

//go:generate go run ./genrules -o ../../docs/reference/rules.md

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
	// StageArchive rules are evaluated every second while WAL is waiting to be archived.
	StageArchive Stage = "archive"
	// StageBackups rules are evaluated after each physical backup, and when the retention changes.
	StageBackups Stage = "backups"
	// StageDumps rules are evaluated after each logical dump.
	StageDumps Stage = "dumps"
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
	all = append(all, RuleDoc{ID: ruleDropWAL, Doc: ruleDropWALDoc, Stage: StageArchive},
		RuleDoc{ID: ruleGiveUpWAL, Doc: ruleGiveUpWALDoc, Stage: StageArchive},
		RuleDoc{ID: ruleExpireBackups, Doc: ruleExpireBackupsDoc, Stage: StageBackups},
		RuleDoc{ID: ruleExpireDumps, Doc: ruleExpireDumpsDoc, Stage: StageDumps})
	return append(all, RuleDoc{
		ID: ruleRefused, Stage: StageGuard,
		Doc: "The guard, an independent check of every plan, rejected a plan that would have endangered data. The " +
			"agent changes nothing. This is a bug in pgha; please report it with the reason shown.",
	}, RuleDoc{
		ID: ruleNone, Stage: StageGuard,
		Doc: "No role rule applied, so the agent takes no action. This is a bug in pgha; please report it.",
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
		{StageRole, "Role rules", "The first rule that applies produces the plan. Later rules are not evaluated."},
		{StageReconcile, "Reconcile rules", "These rules are evaluated when the role rule is marked *steady*. Each " +
			"rule that applies adds its action."},
		{
			StageSpace, "Disk space for a clone",
			"The clone job evaluates these rules, with measured sizes, just before it " +
				"replaces the old data. The first rule that applies decides.",
		},
		{
			StagePreserved, "Preserved data",
			"Preserved data is a data directory that a clone replaced, or diverged WAL " +
				"saved before a rewind. The agent checks it every minute and removes the surplus.",
		},
		{
			StageArchive, "Unarchived WAL",
			"The agent evaluates this rule every second while WAL is waiting to be archived.",
		},
		{StageBackups, "Backups", "The leader evaluates this rule after each backup, and when the retention changes."},
		{StageDumps, "Logical dumps", "`pgha-dump` evaluates this rule after each dump."},
		{StageGuard, "Bugs", "These rules should never appear."},
	} {
		fmt.Fprintf(&b, "\n## %s\n\n%s\n\n| Rule | Meaning |\n|---|---|\n", s.title, s.text)
		for _, r := range rules {
			if r.Stage != s.stage {
				continue
			}
			steady := ""
			if r.Steady {
				steady = " *Steady.*"
			}
			doc := strings.ReplaceAll(withoutRow(r.Doc), "|", `\|`)
			fmt.Fprintf(&b, "| `%s` | %s%s |\n", r.ID, doc, steady)
		}
	}
	return b.String()
}

// withoutRow removes a citation of a compatibility row from doc. The rows are test data, not documentation.
func withoutRow(doc string) string {
	before, citation, _ := strings.Cut(doc, " (row ")
	_, after, _ := strings.Cut(citation, ")")
	return before + after
}

const rulesPreface = "# Rules\n\n" +
	"Every decision of an agent carries the ID of the rule that produced it. The ID appears in the log (`rule`), in the\n" +
	"metric `pgha_decisions_total`, in the REST API and in `pghactl why`. Rules are evaluated from top to bottom.\n\n" +
	"References such as *hazard 5* point to [Proofs and hazards](../development/proofs.md).\n" +
	"The [glossary](../concepts/glossary.md) defines terms such as fencer, vote and freeze.\n\n" +
	"This page is generated from the code by `make gen`. Do not edit it.\n"
