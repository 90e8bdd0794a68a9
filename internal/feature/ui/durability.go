package ui

import (
	"slices"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
)

// durability states whether an automatic failover would lose commits now. The text is empty if there is no failover.
func durability(f *frame) notice {
	v := f.View
	has := func(code problem.Code) bool {
		return slices.ContainsFunc(v.Problems, func(p cluster.Problem) bool { return p.Code == code })
	}
	sync := f.Details[v.Leader].Sync
	switch {
	case v.StandbyOf, v.Bootstrap != "done" && !v.FromAgents:
		return notice{}
	case v.FromAgents:
		return notice{Tone: toneIdle, Text: "Whether a failover can lose commits is unknown without the consensus store."}
	case len(v.Members)+len(v.Missing) == 1:
		return notice{Tone: toneInfo, Text: "Commits are on one server only."}
	case v.Synchronous == "off":
		return notice{toneWarning, "A failover can lose commits.", "commits wait for no standby: synchronous_mode is off"}
	case has(problem.NoSyncStandby), len(v.SyncStandbys) == 0 && !v.Source.AwaitsFirstStandby():
		return notice{toneWarning, "New commits are lost if the primary is lost.", "no standby confirms them"}
	case has(problem.PatroniIgnoresQuorum):
		return notice{toneWarning, "A failover can lose commits.", "a member runs a Patroni without quorum commit"}
	case has(problem.ModuleNotLoaded):
		return notice{
			toneWarning, "A failover can lose some commits.",
			"without pgha's module, a canceled commit succeeds without a standby",
		}
	case sync != nil && sync.Lowered > 0:
		return notice{
			toneWarning, "A failover can lose some commits.",
			"synchronous_commit is lowered for the server, a database, a role or a subscription",
		}
	}
	n := notice{
		toneOK, "A failover loses no confirmed commit.",
		"if all standbys fail, commits continue on one copy, and can be lost",
	}
	if v.Source.Config.StrictSync() {
		n.Hint = "without a standby, commits block"
	}
	if q := v.QuorumConfig; q != nil {
		n.Hint = q.Describe() + "; " + n.Hint
	}
	return n
}

// durabilityChange returns a warning if a change of the dynamic configuration, in JSON, lets failovers lose commits.
func durabilityChange(before, after []byte) []notice {
	old, _, _ := config.ParseDynamic(before) // an invalid configuration protects nothing
	next, _, _ := config.ParseDynamic(after)
	switch {
	case old.SynchronousMode == config.SyncOff:
	case next.SynchronousMode == config.SyncOff:
		return []notice{{toneWarning, "After this change, a failover can lose commits.", "commits wait for no standby"}}
	case old.SynchronousModeStrict && !next.SynchronousModeStrict:
		return []notice{{
			toneWarning, "After this change, commits can be lost while no standby streams.",
			"they then continue on one copy instead of blocking",
		}}
	}
	return nil
}
