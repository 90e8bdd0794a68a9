package admin

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Blocker returns the first critical problem, which blocks a change.
func Blocker(findings []problem.Problem) (problem.Problem, bool) {
	for _, p := range findings {
		if p.Severity == problem.Critical {
			return p, true
		}
	}
	return problem.Problem{}, false
}

// ConfigChange is a proposed change of the dynamic configuration (the /config key).
type ConfigChange struct {
	Before, After []byte // JSON; Before may be empty or invalid
	Cluster       election.Cluster
	// InEffect is the configuration that the agents currently use. If it is nil, it is derived from Before.
	InEffect *config.Dynamic
	// Strict also rejects a changed setting that agents would ignore or replace with a usable one. The REST API and
	// patronictl mode accept it, as Patroni does.
	Strict bool
}

// ValidateConfig checks a change of the dynamic configuration. It is the only validator for /config: pghactl, the
// REST API and pgha.declared all use it. It performs no I/O.
//
// A critical problem blocks the change. A mistake in a setting that the change leaves as it is is a warning, so that an
// operator can change one setting during an incident without fixing all others first.
func ValidateConfig(change ConfigChange) []problem.Problem {
	v := validator{cluster: change.Cluster}
	// A configuration that another program has made too large can still be edited.
	if err := config.CheckLimits(change.After); err != nil && config.CheckLimits(change.Before) == nil {
		v.add(problem.Critical, "", err.Error(), "")
		return v.findings
	}
	v.before, _ = ParseConfig(change.Before) // an invalid document counts as empty
	v.after, _ = ParseConfig(change.After)   // ParseDynamic reports the error below
	current := config.DefaultDynamic()
	if change.InEffect != nil {
		current = *change.InEffect
	} else if d, _, err := config.ParseDynamic(change.Before); err == nil {
		current = d
	}
	next, _, err := config.ParseDynamic(change.After)
	if err == nil {
		if path, reason := config.Refusal(change.Before, change.After); reason != "" {
			v.add(problem.Critical, path, reason, "")
		}
		v.checkDemotion(current.StandbyCluster, next.StandbyCluster)
	}
	// Only the stores that keep one document have eras.
	if err := config.CheckDocumentStoreTTL(v.after); err != nil && change.Cluster.Era != 0 {
		v.add(problem.Critical, "ttl", fmt.Sprintf("ttl: %v: %v", v.after["ttl"], err), "")
	}
	if err != nil {
		v.addParseError(err)
		return v.findings
	}
	v.checkPatroniTTL(current.TTL, next.TTL)
	v.checkPatroniQuorum(current.SynchronousMode, next.SynchronousMode)
	old := config.Ineffective(change.Before)
	for _, p := range config.Ineffective(change.After) {
		if slices.ContainsFunc(v.findings, func(f problem.Problem) bool { return f.Summary == p.Error() }) {
			continue // Refusal has reported it
		}
		blocks := change.Strict && !slices.Contains(old, p)
		if blocks {
			p.Instead = ""
		}
		v.findings = append(v.findings, overridable(blocks, p.Path, p.Error()))
	}
	return v.findings
}

type validator struct {
	cluster       election.Cluster
	before, after map[string]any
	findings      []problem.Problem
}

func (v *validator) add(severity problem.Severity, setting, summary, remedy string) {
	v.findings = append(v.findings, finding(severity, setting, summary, remedy))
}

// finding returns a problem of a proposed configuration.
func finding(severity problem.Severity, setting, summary, remedy string) problem.Problem {
	return problem.Problem{
		Code: problem.DynamicConfigRejected, Severity: severity, Setting: setting, Summary: summary, Remedy: remedy,
	}
}

// overridable returns a finding about a setting that agents would ignore or replace with a usable one.
func overridable(blocks bool, setting, summary string) problem.Problem {
	p := finding(criticalIf(blocks), setting, summary, "")
	p.Code = problem.DynamicConfigInvalidKey
	return p
}

// addParseError reports a document that agents would reject as a whole. Writing it would have no effect, so it is an
// error even if the invalid setting was there before.
func (v *validator) addParseError(err error) {
	problems, ok := errors.AsType[config.Problems](err)
	if !ok {
		v.add(problem.Critical, "", err.Error(), "")
	}
	for _, p := range problems {
		hint := ""
		if key, _, _ := strings.Cut(p.Path, "."); reflect.DeepEqual(v.before[key], v.after[key]) {
			hint = "agents reject the whole configuration until this is fixed, so fix it in the same edit"
		}
		v.add(problem.Critical, p.Path, p.Error(), hint)
	}
}

// checkDemotion rejects a new standby_cluster section while there is no primary, because only a running primary can
// verify that the remote cluster has all of its WAL.
func (v *validator) checkDemotion(current, next *config.StandbyCluster) {
	leader, _ := v.cluster.Member(v.cluster.Leader.Name)
	// A standby leader counts too: its section may have lost its source.
	hasPrimary := v.cluster.Leader.Present &&
		(cluster.IsPrimaryRole(leader.Role) || leader.Role == api.RoleStandbyLeader)
	if next == nil || current != nil || next.DiscardTimeline != 0 || hasPrimary {
		return
	}
	v.add(problem.Critical, "standby_cluster",
		"standby_cluster: there is no primary to verify that the remote cluster has all commits",
		"wait for a primary, or discard the commits that only this cluster has: "+
			"pghactl demote-cluster --give-up-commits")
}

// checkPatroniTTL rejects a ttl below Patroni's minimum in a mixed cluster (docs/development/proofs.md, hazard 18). A ttl
// that was already that short may stay.
func (v *validator) checkPatroniTTL(current, next time.Duration) {
	names := v.memberNames(func(m election.Member) bool { return !m.IsPgha() })
	if next >= election.PatroniTTL || names == "" {
		return
	}
	minimum := int(election.PatroniTTL.Seconds())
	v.add(criticalIf(next != current), "ttl",
		fmt.Sprintf("ttl: %d is below the minimum of %d for members that run Patroni (%s)",
			int(next.Seconds()), minimum, names),
		fmt.Sprintf("migrate those members to pgha first, or set ttl to %d", minimum))
}

// checkPatroniQuorum rejects quorum commit while a member would treat it as asynchronous replication.
func (v *validator) checkPatroniQuorum(current, next config.SyncMode) {
	names := v.memberNames(dcs.IgnoresQuorum)
	if next != config.SyncQuorum || names == "" {
		return
	}
	v.add(criticalIf(next != current), "synchronous_mode",
		"synchronous_mode: quorum is not supported by members that run Patroni older than 4.0 ("+names+")",
		"migrate those members to pgha first, or set synchronous_mode: true")
}

func criticalIf(blocks bool) problem.Severity {
	if blocks {
		return problem.Critical
	}
	return problem.Warning
}

func (v *validator) memberNames(match func(election.Member) bool) string {
	var names []string
	for _, m := range v.cluster.Members {
		if match(m) {
			names = append(names, m.Name)
		}
	}
	return strings.Join(names, ", ")
}

// formatValue returns value as JSON, which is also valid YAML.
func formatValue(value any) string {
	text, _ := json.Marshal(value) // falls back to Go syntax
	return cmp.Or(string(text), fmt.Sprint(value))
}
