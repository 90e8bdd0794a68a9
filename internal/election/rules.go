package election

import "slices"

// roleRules are evaluated from top to bottom, and the first that applies produces the plan. The order is significant:
// each rule may assume that no earlier rule applied.
//
//nolint:gochecknoglobals // a constant in all but name
var roleRules = slices.Concat(
	preconditionRules,  // facts are missing, a job runs, or the agent stops
	leaseRules,         // the store was superseded or rolled back, or the lease is lost
	revertRules,        // a standby keeps the version before a major upgrade
	upgradeRules,       // a major upgrade
	restoreRules,       // a point-in-time recovery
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
