package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Severities of a problem.
const (
	SeverityError   = "error"   // writes are refused, or data is at risk
	SeverityWarning = "warning" // works, but without its reserve
	SeverityNotice  = "notice"  // somebody should know
)

// Problem is one thing that is not as it should be, and what to do about it.
type Problem struct {
	Severity string    `json:"severity"`
	Member   string    `json:"member,omitempty"`
	What     string    `json:"what"`
	Remedy   string    `json:"remedy,omitempty"`
	Decision *Decision `json:"decision,omitempty"`
}

// Decision is one entry of a member's history of decisions: which rule, why, and what would have
// to be different for another one.
type Decision struct {
	At      time.Time `json:"at"`
	Rule    string    `json:"rule"`
	Reason  string    `json:"reason"`
	Change  string    `json:"change,omitempty"`
	Actions []string  `json:"actions,omitempty"`
	Result  string    `json:"result,omitempty"`
}

// Problems looks at the stored state alone. What each member itself says about it (its last
// decision) is added by View.AddReports.
func Problems(c *State) []Problem {
	f := &finder{State: c}
	f.inCluster()
	f.inSync()
	f.inVotes()
	f.absent()
	for _, m := range c.Members {
		f.inMember(m)
	}
	return f.found
}

// finder collects the problems of a cluster.
type finder struct {
	*State
	found []Problem
}

func (f *finder) add(severity, member, what, remedy string) {
	f.found = append(f.found, Problem{Severity: severity, Member: member, What: what, Remedy: remedy})
}

func (f *finder) inCluster() {
	switch init := f.Initialize; {
	case init.State == election.BootstrapNever && len(election.HoldersOfData(f.Cluster, "")) > 0:
		f.add(SeverityError, "", "etcd knows of no cluster, and members have the data of one: etcd's own data were lost",
			"start whoever led last, or if it is gone for good: pghactl failover "+f.Scope+" --candidate M")
	case init.State == election.BootstrapNever:
		f.add(SeverityError, "", "the cluster was never bootstrapped", "start an agent whose configuration has a bootstrap section")
	case init.State == election.BootstrapRunning && init.RunnerEver && init.Runner == "":
		f.add(SeverityError, "", "the bootstrap was begun but the member that did it is gone",
			"another member with a bootstrap section takes over by itself; otherwise start that member again")
	case init.State == election.BootstrapRunning:
		f.add(SeverityWarning, "", "the first member is being bootstrapped", "wait for it, or look at the agents' logs")
	case init.State == election.BootstrapDone && !f.Leader.Present:
		f.add(SeverityError, "", "there is no leader: nobody accepts writes", "see what each member waits for with: pghactl why "+f.Scope)
	}
	if _, ok := f.LeadingMember(); f.Leader.Present && !ok {
		f.add(SeverityError, f.Leader.Name, "holds the leader key but publishes nothing about itself",
			"look at the agent's log on that machine; the key expires by itself if the agent is dead")
	}
	if err := f.Config.refused; err != nil {
		f.add(SeverityWarning, "", "the agents refuse the stored dynamic configuration and keep what they had: "+err.Error(), "correct it with: pghactl edit-config "+f.Scope)
	}
	if f.Config.Pause {
		f.add(SeverityNotice, "", "maintenance mode is on: no automatic failover", "end it with: pghactl resume "+f.Scope)
	}
}

// GarbledKeys are about keys that somebody else than an agent wrote. The leader's own key is the only one
// without which nobody writes.
func GarbledKeys(c *State, base string) []Problem {
	var out []Problem
	for _, g := range dcs.FindGarbled(c.Snapshot) {
		p := Problem{
			Severity: SeverityWarning, What: "in the consensus store, " + g.String(),
			Remedy: "agents read it as an empty one, and the leader writes what it needs anew; if it stays: etcdctl del " + base + g.Key,
		}
		switch g.Key {
		case dcs.KeyConfig:
			continue // said by its own rules
		case dcs.KeyLeader:
			p.Severity, p.Remedy = SeverityError, "nobody leads while it stands, and it never expires. The agents delete it, unless the cluster is paused; else: etcdctl del "+base+g.Key
		}
		out = append(out, p)
	}
	return out
}

func (f *finder) inSync() {
	if old := f.IgnoringQuorum(); f.Config.SyncMode == config.SyncQuorum.String() && len(old) > 0 {
		f.add(SeverityWarning, old[0], "runs a Patroni that reads quorum commit as off: if it leads, commits are acknowledged that no standby has",
			"pghactl edit-config "+f.Scope+" -s synchronous_mode=true")
	}
	if f.Config.SyncMode == "" || !f.Leader.Present || f.hasVoters() {
		return
	}
	severity, what := SeverityWarning, "synchronous mode is on but there is no synchronous standby: a failover may lose commits"
	if f.Config.syncStrict {
		severity, what = SeverityError, "strict synchronous mode is on and there is no synchronous standby: commits wait"
	}
	f.add(severity, "", what, "bring a standby without the nosync tag to streaming")
}

func (f *finder) inMember(m Member) {
	if m.CannotStart != "" {
		f.add(SeverityWarning, m.Name, "its agent cannot start: "+m.CannotStart, "mend that on its machine; the agent tries again by itself")
		return
	}
	leads := f.IsLeader(m)
	if !leads && IsPrimaryRole(m.Role) && m.State == election.StateRunning {
		remedy := "look at its agent at once; it should have been stopped"
		if f.Config.Pause {
			remedy = fmt.Sprintf("the end of the pause may stop it, and what is written there is lost then: pghactl why %s says how to keep it", m.Name)
		}
		f.add(SeverityError, m.Name, "says that it is a primary, without holding the leader key", remedy)
	}
	if what, remedy := stateProblem(f.State, m); what != "" {
		severity := SeverityWarning
		if leads {
			severity = SeverityError
		}
		f.add(severity, m.Name, what, remedy)
	} else if what, remedy := replicationProblem(f.State, m); what != "" && !leads {
		f.add(SeverityWarning, m.Name, what, remedy)
	}
	if m.PendingRestart {
		what := "needs a restart for changed settings"
		if len(m.PendingReason) > 0 {
			what += ": " + PendingReasons(m.PendingReason, 0, ", ")
		}
		f.add(SeverityNotice, m.Name, what, fmt.Sprintf("pghactl restart %s %s --pending", f.Scope, m.Name))
	}
}

// absent finds members that the cluster counts on but that publish nothing (any more).
func (f *finder) absent() {
	expected := map[string]string{}
	for _, m := range f.Failsafe {
		expected[m.Name] = "is known to the cluster"
	}
	if f.Config.SyncMode != "" {
		for _, name := range f.syncStandbys() {
			expected[name] = "is a synchronous standby"
		}
	}
	for _, name := range slices.Sorted(maps.Keys(expected)) {
		if _, ok := f.Find(name); !ok && name != f.Leader.Name {
			f.add(SeverityWarning, name, expected[name]+" but publishes nothing",
				"its agent is stopped or cut off from the consensus store: look at that machine")
		}
	}
}

// IsPrimaryRole says whether a published role is that of a primary; an old Patroni calls it master.
func IsPrimaryRole(role string) bool { return role == "primary" || role == "master" }

// stateProblem explains a server that does not run.
func stateProblem(c *State, m Member) (what, remedy string) {
	switch m.State {
	case election.StateRunning:
		return "", ""
	case election.StateCreating:
		return "is being copied from another member", fmt.Sprintf("watch it with: pghactl reinit %s %s --wait-only", c.Scope, m.Name)
	case election.StateStarting, election.StateRestarting:
		return fmt.Sprintf("PostgreSQL is %s", m.State), "wait; crash recovery may take minutes"
	case election.StateStopped, election.StateCrashed:
		if c.Config.Pause {
			return fmt.Sprintf("PostgreSQL does not run (%s), and no agent starts it: the cluster is paused", m.State),
				fmt.Sprintf("pghactl resume %s", c.Scope)
		}
		if m.State == election.StateStopped {
			return "PostgreSQL is stopped", "the agent starts it unless it was stopped on purpose"
		}
		return "PostgreSQL ended without a shutdown", "the agent starts it again, or says why not: pghactl why; PostgreSQL's log says what happened"
	case election.StateStopping:
		return "PostgreSQL is stopping", "wait; a clean end may take a while"
	case election.StateStartFailed, election.StateInitFailed, election.StateRestoreFailed:
		return fmt.Sprintf("PostgreSQL does not run (%s)", m.State),
			fmt.Sprintf("mend that, and it starts by itself. Only if the data is beyond repair: pghactl reinit %s %s", c.Scope, m.Name)
	case "", election.StateUnknown:
		return "its state is not known", "look at the agent's log"
	default:
		return fmt.Sprintf("PostgreSQL is in the state %q", m.State), "look at the agent's log"
	}
}

// replicationProblem explains a standby that runs but could not take over.
func replicationProblem(c *State, m Member) (what, remedy string) {
	lead, haveLeader := c.LeadingMember()
	switch {
	case !haveLeader || IsPrimaryRole(m.Role):
		return "", ""
	case m.Timeline != 0 && lead.Timeline != 0 && m.Timeline < lead.Timeline && m.ReplicationState != "streaming":
		return fmt.Sprintf("is on timeline %d while the leader is on %d, and does not stream", m.Timeline, lead.Timeline),
			fmt.Sprintf("if it does not come back by itself: pghactl reinit %s %s", c.Scope, m.Name)
	case m.ReplicationState == "" && m.IsPgha():
		return "does not receive from the leader", "see its last decisions, and its log"
	}
	if lag, ok := c.Lag(m.Received()); ok && lag > c.Config.maximumLag && c.Config.SyncMode == "" {
		return fmt.Sprintf("is %s behind, more than maximum_lag_on_failover (%s): it cannot take over",
			humanize.IBytes(lag), humanize.IBytes(c.Config.maximumLag)), "check its network and disk"
	}
	return "", ""
}

// PendingReasons writes the reasons of a pending restart as "name: old->new" (row L-14). Text
// longer than limit is hidden; zero is no limit.
func PendingReasons(reasons map[string]dcs.ParameterChange, limit int, sep string) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(reasons)) {
		r := reasons[name]
		text := fmt.Sprintf("%s: %s->%s", name, r.OldValue, r.NewValue)
		if limit > 0 && len(text) > limit {
			text = fmt.Sprintf("%s: [hidden - too long]", name)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, sep)
}
