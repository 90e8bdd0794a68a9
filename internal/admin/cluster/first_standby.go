package cluster

import "time"

// The estimate of a clone assumes a gigabit network and disks that keep up with it.
const (
	assumedCloneRate = 100 << 20 // bytes per second
	// standbyStartTime covers the stop of the old server, the leader's checkpoint, the start and the first confirmation.
	standbyStartTime = 5 * time.Second
)

// CloneTime estimates how long a member takes to stream again if it must first copy this many bytes.
func CloneTime(bytes int64) time.Duration {
	return standbyStartTime + time.Duration(bytes/assumedCloneRate)*time.Second
}

// AwaitsFirstStandby reports whether strict mode blocks all commits because the leader has published no standby yet.
func (c *State) AwaitsFirstStandby() bool {
	return c.Config.StrictSync() && c.Sync.Waiver == "" && !c.hasVoters()
}

// UntilFirstStandby describes the commits of a new primary whose standbys must all be rebuilt, as after a restore. d is
// the expected duration, or zero if it is unknown. The result is "" for an asynchronous cluster and a single server.
func (c *State) UntilFirstStandby(d time.Duration) string {
	estimate := ""
	if d > 0 {
		estimate = ", roughly " + d.Round(time.Second).String()
	}
	switch {
	case c.Config.StrictSync():
		return "writes wait for the first standby" + estimate + "; pghactl allow-unprotected ends that wait"
	case c.Config.SyncMode != "" && len(c.Members) > 1:
		return "commits have one copy until the first standby streams" + estimate + ", because strict mode is off"
	}
	return ""
}
