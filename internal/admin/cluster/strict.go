package cluster

import (
	"slices"

	"github.com/pgha/pgha/internal/election"
)

// DescribeWaiver returns the reason for commits without a standby as a phrase, such as "after the restore".
func DescribeWaiver(w election.Waiver) string {
	switch w {
	case "":
		return "because none was available"
	case election.WaiverRequest:
		return "after pghactl allow-unprotected"
	case election.WaiverRevert:
		return "after the revert of the upgrade"
	default:
		return "after the " + string(w)
	}
}

// BlockWarning returns a warning if stopping the given members leaves a strict cluster without a standby that can
// confirm commits, and otherwise "".
func (c *State) BlockWarning(members ...Member) string {
	stopsLast := false
	for _, m := range c.Members {
		if c.IsLeader(m) || m.ReplicationState != "streaming" || m.Member.Tags.NoSync {
			continue
		}
		if !slices.ContainsFunc(members, func(o Member) bool { return o.Name == m.Name }) {
			return ""
		}
		stopsLast = true
	}
	if !stopsLast || !c.Config.StrictSync() {
		return ""
	}
	return "commits will block until a standby is back, or until you run pghactl allow-unprotected"
}
