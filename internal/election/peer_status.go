package election

import (
	"fmt"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file evaluates responses from other members. The agent, pghactl and the simulator fetch them.

// CandidateStatus is the status that a member reports when it is proposed as the leader.
type CandidateStatus struct {
	Running    bool // its server responds
	Primary    bool
	NoFailover bool
	// WatchdogFailed is reported by Patroni. A pgha member reports the reasons below instead.
	WatchdogFailed bool
	// The reasons why the member would refuse a switchover or a manual failover; empty if it would accept.
	RefusesSwitchover, RefusesFailover string
}

// LocalCandidateStatus returns the status that this member reports. running is true if its server responds. A request
// that names a member imposes fewer conditions than the leader race (row H-192).
func LocalCandidateStatus(v View, running bool) CandidateStatus {
	refuses := func(leader string) string {
		v.Store.Cluster.Failover = FailoverRequest{Leader: leader, Candidate: v.Self.Name}
		return CannotLead(v)
	}
	return CandidateStatus{
		Running: running, Primary: v.Local.Role == pgstate.RolePrimary, NoFailover: v.Self.Tags.NoFailover,
		RefusesSwitchover: refuses(v.Store.Cluster.Leader.Name), RefusesFailover: refuses(""),
	}
}

// Refusal returns the reason why the member would not acquire the leader key, or "". manual selects a manual failover,
// which may lose commits.
func (a CandidateStatus) Refusal(manual bool) string {
	switch {
	case a.NoFailover:
		return "it is tagged nofailover"
	case a.WatchdogFailed:
		return "its watchdog is not working; repair the device, or set watchdog.mode to automatic"
	case manual:
		return a.RefusesFailover
	}
	return a.RefusesSwitchover
}

// CheckCandidate returns an error if, according to its own status, the member is not a running standby or refuses to
// lead.
func CheckCandidate(name string, a CandidateStatus, manual bool) error {
	if !a.Running || a.Primary {
		return fmt.Errorf("candidate %s is not a running standby", name)
	}
	if why := a.Refusal(manual); why != "" {
		return fmt.Errorf("candidate %s cannot lead: %s", name, why)
	}
	return nil
}

// PromiseResponse is the result of requesting a promise from one member.
type PromiseResponse struct {
	Promised bool
	Reason   string // why the member refused
	Err      error  // why the request failed
}

// MissingPromise describes the first member of a failsafe set that did not promise, or returns "" if all did. The
// requesting member, self, is skipped.
func MissingPromise(self string, set []FailsafeMember, responses map[string]PromiseResponse) string {
	for _, m := range set {
		switch got, ok := responses[m.Name]; {
		case m.Name == self:
		case !ok:
			return m.Name + " is not responding"
		case got.Err != nil:
			return m.Name + " is not responding: " + got.Err.Error()
		case !got.Promised:
			return m.Name + " refused: " + got.Reason
		}
	}
	return ""
}
