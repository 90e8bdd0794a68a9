package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// Report is an agent's response to GET /pgha/why, or the reason why there is none. Its JSON form is documented output
// of pghactl.
type Report struct {
	Member    string `json:"member"`
	Role      string `json:"role"`
	State     string `json:"state"`
	Reachable bool   `json:"reachable"`
	Error     string `json:"error,omitempty"`
	// Explanation is empty for a Patroni member. Unlike in the response, the newest decision comes first.
	restapi.Explanation

	Reach      Reach                 `json:"-"`
	Hint       string                `json:"-"` // the remedy for Error, if any
	Cluster    *restapi.KnownCluster `json:"-"`
	Deployment restapi.Deployment    `json:"-"`
	// Status is the response to GET /patroni. It is requested only without the store, or if the member is not Steady.
	Status restapi.Status `json:"-"`
}

// Steady reports whether the member is in the settled state of its role, with nothing to wait for.
func (r Report) Steady() bool { return strings.HasSuffix(r.Now.Rule, ".steady") }

func (r Report) reports(code problem.Code) bool {
	return slices.ContainsFunc(r.Now.Problems, func(p problem.Problem) bool { return p.Code == code })
}

// RecentDecisions is how many entries of each agent's journal Diagnose uses.
const RecentDecisions = 4

// beforeProbe returns r with the decision that the current probe has interrupted, if any. A waiting candidate repeats
// its probes, and while a host is down, they take most of its time.
func (r Report) beforeProbe() Report {
	for i, earlier := range r.Decisions {
		if r.Now.Rule == ruleProbe && strings.HasPrefix(earlier.Rule, "race.") && earlier.Rule != ruleProbe {
			r.Now.Rule, r.Now.Reason = earlier.Rule, earlier.Reason
			r.Decisions = r.Decisions[i:]
		}
	}
	return r
}

// decision returns the member's current decision, or nil if it is steady or unknown.
func (r Report) decision() *restapi.Decision {
	if r.Now.Rule == "" || r.Steady() {
		return nil
	}
	now := restapi.Decision{Rule: r.Now.Rule}
	if len(r.Decisions) > 0 && r.Decisions[0].Rule == now.Rule { // the journal also has events
		now = r.Decisions[0]
	}
	now.Reason = r.Now.Reason
	return &now
}

func (o Observation) report(member string) Report {
	i := slices.IndexFunc(o.Reports, func(r Report) bool { return r.Member == member })
	if i < 0 {
		return Report{}
	}
	return o.Reports[i]
}

// inReports adds the problems that the agents report, and completes those of the store with what the agents are doing.
func (d *diagnosis) inReports() {
	v := d.view
	stored := slices.Clone(v.Problems)
	for _, r := range d.Reports {
		for _, p := range r.Now.Problems {
			if !hasProblem(stored, r.Member, p) {
				d.add(r.Member, p)
			}
		}
	}
	for i := range v.Problems {
		p := &v.Problems[i]
		switch r := d.report(p.Member); p.Code {
		case problem.MemberBusy, problem.PostgresStopped, problem.NotStreaming:
			d.addProgress(p, r)
		case problem.BootstrapRunning:
			p.Summary += describeProgress(d.report(d.State.Initialize.Runner).Status.Pgha.Job)
		case problem.PostgresStartFailed:
			p.Decision = r.decision()
		case problem.PrimaryWithoutLeaderKey:
			if v.Pause {
				p.Decision = r.decision()
			}
		case problem.DecisionBlocked:
			if now := r.decision(); now != nil && now.Change != "" {
				p.Effect = "the agent waits for: " + now.Change
			}
		default:
		}
	}
	for i, m := range v.Members {
		if r := d.report(m.Name); r.Now.NoWrites {
			v.Members[i].State = "takes no writes"
		} else if r.Status.Pgha.Job.Kind == election.JobRewind {
			v.Members[i].State = "rewinding" // Patroni has no such state to publish
		}
	}
}

// addProgress turns the problem of a member that is out of service into MemberBusy if its agent or its server is working
// on that. Otherwise it adds the agent's decision.
func (d *diagnosis) addProgress(p *Problem, r Report) {
	job := r.Status.Pgha.Job
	activity := map[election.JobKind]string{
		election.JobClone:   "is being cloned",
		election.JobRewind:  "is being rewound to the leader's timeline",
		election.JobRestore: "is being restored to a point in time",
		election.JobUpgrade: "is converting its data to a new major version",
		election.JobReuse:   "is reusing its files for the new major version",
		election.JobStart:   "is starting PostgreSQL and replaying WAL",
	}[job.Kind]
	switch {
	case activity != "":
		activity += describeProgress(job)
	case r.reports(problem.DecisionBlocked) && !slices.Contains(electionRules(), r.Now.Rule):
		p.Decision = r.decision()
		if p.Code != problem.NotStreaming && !d.view.Pause {
			p.Problem = problem.New(problem.PostgresStartFailed, "PostgreSQL cannot be started").
				WithSeverity(p.Severity).WithRemedy("fix this cause; the agent then continues")
		}
		return
	case job.Kind == election.JobCompare && p.Code != problem.NotStreaming:
		activity = "is comparing its WAL with the leader's" + describeProgress(job)
	case r.Status.Pgha.ReplayingWAL:
		activity = "is replaying its own WAL before it streams"
		if lag, ok := d.State.Lag(r.Status.Xlog.Replayed); ok {
			activity += ": at most " + humanize.IBytes(lag) + " left"
		}
	default:
		if p.Code != problem.MemberBusy && job.Kind == "" {
			p.Decision = r.decision()
		}
		return
	}
	p.Problem = problem.New(problem.MemberBusy, "%s", activity).WithSeverity(p.Severity)
}

// describeProgress returns a suffix such as " (b): 45% of 3.0 GiB at 50 MiB/s, about 34s left", or "" without a job.
func describeProgress(job restapi.Job) (text string) {
	if detail := cmp.Or(job.Step, job.Detail); detail != "" {
		text = " (" + detail + ")"
	}
	size := func(bytes int64) string { return humanize.IBytes(uint64(max(0, bytes))) }
	elapsed := roughly(time.Duration(job.AgeMS) * time.Millisecond)
	switch {
	case job.Kind == "":
		return ""
	case job.Rate > 0 && job.Done < job.Total:
		left := time.Duration(float64(job.Total-job.Done) / job.Rate * float64(time.Second))
		return fmt.Sprintf("%s: %d%% of %s at %s/s, about %s left",
			text, 100*job.Done/job.Total, size(job.Total), size(int64(job.Rate)), roughly(left))
	case job.Done > 0:
		return fmt.Sprintf("%s: %s in %s", text, size(job.Done), elapsed)
	default:
		return fmt.Sprintf("%s: %s so far", text, elapsed)
	}
}

// hasProblem reports whether the store already shows p, for member or for the cluster as a whole.
func hasProblem(stored []Problem, member string, p problem.Problem) bool {
	return slices.ContainsFunc(stored, func(s Problem) bool {
		sameSubject := s.Code == p.Code && s.Service == p.Service && s.Key == p.Key
		return sameSubject && !s.probed && (s.Member == "" || s.Member == member)
	})
}

// ProblemsOf returns the problems that one member exports: those that the store shows for it and for the cluster, and
// those in reported with any other code. The leader also gets those of members that have no working agent to export
// them.
func ProblemsOf(c *State, member string, reported []problem.Problem) []problem.Problem {
	var out []problem.Problem
	stored := Problems(c)
	for _, p := range stored {
		noAgent := p.Code == problem.MemberMissing || p.Service == problem.Agent
		if p.Member == "" || p.Member == member {
			out = append(out, p.Problem)
		} else if noAgent && c.Leader.Name == member {
			out = append(out, p.About(p.Service, p.Member))
		}
	}
	for _, p := range reported {
		if !hasProblem(stored, member, p) {
			out = append(out, p)
		}
	}
	return out
}
