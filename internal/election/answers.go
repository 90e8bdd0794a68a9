package election

import "fmt"

// What do the answers of other members mean? The agent, pghactl and the simulation fetch answers, and judge them here.

// CandidateAnswer is what a member says of itself at the moment when somebody wants it to lead.
type CandidateAnswer struct {
	Running    bool // its server answers
	Primary    bool
	NoFailover bool
	// WatchdogFailed is the word of a Patroni. A pgha member gives its reasons instead.
	WatchdogFailed bool
	// Why it would not lead if a switchover, or a failover by hand, named it; empty: it would.
	RefusesSwitchover, RefusesFailover string
}

// OwnAnswer is what this member answers. running says that its server answers.
// A request that names a member asks less of it than the race does (row H-192).
func OwnAnswer(v View, running bool) CandidateAnswer {
	refuses := func(leader string) string {
		v.Store.Cluster.Failover = FailoverRequest{Leader: leader, Candidate: v.Self.Name}
		return CannotLead(v)
	}
	return CandidateAnswer{
		Running: running, Primary: v.Local.Role == RolePrimary, NoFailover: v.Self.Tags.NoFailover,
		RefusesSwitchover: refuses(v.Store.Cluster.Leader.Name), RefusesFailover: refuses(""),
	}
}

// Refusal says why the member would not take the leader key; empty: it would. byHand: a failover asks, which may lose commits.
func (a CandidateAnswer) Refusal(byHand bool) string {
	switch {
	case a.NoFailover:
		return "it is tagged nofailover"
	case a.WatchdogFailed:
		return "its watchdog does not work: repair the device, or set watchdog.mode to automatic"
	case byHand:
		return a.RefusesFailover
	}
	return a.RefusesSwitchover
}

// JudgeCandidate returns nil if a member may be handed the leader key, by its own answer.
// The error says that it is no running standby, or gives its Refusal.
func JudgeCandidate(name string, a CandidateAnswer, byHand bool) error {
	if !a.Running || a.Primary {
		return fmt.Errorf("candidate %s is no running standby", name)
	}
	if why := a.Refusal(byHand); why != "" {
		return fmt.Errorf("candidate %s cannot lead: %s", name, why)
	}
	return nil
}

// PromiseAnswer is what came of asking one member for a promise.
type PromiseAnswer struct {
	Promised bool
	Words    string // why it refuses
	Err      error  // why it did not answer
}

// MissingPromise names the first member of a failsafe set that did not promise, and says why; empty: all did.
// The member that asks, self, needs no promise of its own.
func MissingPromise(self string, set []FailsafeMember, answers map[string]PromiseAnswer) string {
	for _, m := range set {
		switch got, heard := answers[m.Name]; {
		case m.Name == self:
		case !heard:
			return m.Name + " does not answer"
		case got.Err != nil:
			return m.Name + " does not answer: " + got.Err.Error()
		case !got.Promised:
			return m.Name + " refuses: " + got.Words
		}
	}
	return ""
}
