package kube

import (
	"slices"
	"time"
)

// standbyRestartWait is how long the leader's pod waits for the standbys' pending restarts. The limit matters if those
// are blocked by something that the new pod would fix.
const standbyRestartWait = 3 * time.Minute

// RestartPermit coordinates the replacement of pods with the agent's automatic restarts of PostgreSQL.
type RestartPermit interface {
	// Allow sets whether a member may be restarted, and whether the leader may switch over for a restart. It reports
	// whether such a step is running.
	Allow(restart, switchover bool) (busy bool)
}

// WithRestarts makes the controller and the automatic restarts take turns, and returns k.
func (k *Controller) WithRestarts(permit RestartPermit) *Controller {
	k.restarts = permit
	return k
}

// restartsGoFirst reports whether the replacement of the pod next has to wait for a restart.
//
// Outdated standbys are replaced first, because a new pod has the new parameters. Those that started before the
// parameters arrived are then restarted. The leader's pod goes last, so that one handover applies both changes.
func (k *Controller) restartsGoFirst(next string, members []Member) bool {
	if k.restarts == nil {
		return false
	}
	othersCurrent := k.set.current && !slices.ContainsFunc(k.set.pods, func(p pod) bool {
		return p.missingOrTerminating() || p.outdated() && p.Metadata.Name != k.self
	})
	leaderWaits := next == k.self &&
		slices.ContainsFunc(members, func(m Member) bool { return m.AwaitsRestart && !m.IsLeader })
	if !leaderWaits {
		k.waitingForRestarts = time.Time{}
	} else if k.waitingForRestarts.IsZero() {
		k.waitingForRestarts = time.Now()
	}
	leaderWaits = leaderWaits && time.Since(k.waitingForRestarts) < standbyRestartWait
	busy := k.restarts.Allow(othersCurrent && (next == "" || leaderWaits),
		!slices.ContainsFunc(k.set.pods, pod.outdated))
	return busy || leaderWaits
}

// forbidRestarts applies while the state of the pods is unknown.
func (k *Controller) forbidRestarts() {
	if k.restarts != nil {
		k.restarts.Allow(false, false)
	}
}
