package doctor

import (
	"fmt"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// checkDefaults reports the cluster settings that protect less than those of a cluster from pgha-agent init.
// checkSizes covers its PostgreSQL parameters.
func (e *examination) checkDefaults() {
	if len(e.members) == 0 || !e.members[0].leads() {
		return
	}
	report := func(setting, current, standard, effect string) {
		e.add("", Codes().New(BelowDefaults, "%s is %s, and new clusters have %s: %s", setting, current, standard, effect).
			WithRemedy("pghactl edit-config %s -s %s=%s", e.scope, setting, standard))
	}
	policy := e.members[0].View.Policy
	// Without quorum failover, a longer lease also lengthens every failover.
	votes := policy.Sync.Mode != election.SyncOff && !policy.Sync.TimeOnly && !policy.StandbyCluster
	if ttl := config.DefaultDynamic().TTL; votes && policy.TTL < ttl {
		report("ttl", fmt.Sprint(policy.TTL.Seconds()), fmt.Sprint(ttl.Seconds()),
			"a shorter outage of the whole network stops the primary")
	}
	if !policy.FailsafeMode {
		report("failsafe_mode", "false", "true", "an outage of the consensus store stops the primary")
	}
	// With fewer, the loss of one standby would block commits in strict mode.
	eligible := 0
	for _, f := range e.members {
		if f.View != nil && !f.View.Self.Tags.NoSync && !f.View.Self.Tags.NoStream {
			eligible++
		}
	}
	if eligible < 3 || policy.StandbyCluster {
		return
	}
	switch {
	case policy.Sync.Mode == election.SyncOff:
		report("synchronous_mode", "false", "quorum", "a failover waits for the lease and can lose commits")
	case !policy.Sync.Strict:
		report("synchronous_mode_strict", "false", "true", "commits continue unprotected when no standby is left")
	}
}
