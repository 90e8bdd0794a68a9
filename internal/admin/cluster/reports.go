package cluster

import (
	"slices"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// Report is a member's response to GET /pgha/why.
type Report struct {
	Member    string
	Error     string               // why the request failed; empty on success
	Now       *restapi.CurrentRule // the plan in effect; nil if there is none
	Decisions []Decision           // newest first
	// NoResponse is true if Error is a timeout or a failure to connect, as opposed to a refusal or a TLS error.
	NoResponse bool
	Cluster    *restapi.KnownCluster // nil for a Patroni member
	// Status is the response to GET /patroni. It is requested only if the store is unavailable.
	Status client.PeerStatus
}

// AddReports merges the members' reports into v.Problems. It attaches each member's latest decision to its first
// warning or critical problem. If there is no leader, every member gets a problem that shows why it is not promoted.
// A problem that a member reports is added unless the store already shows one with the same code.
func (v *View) AddReports(reports []Report) {
	stored := slices.Clone(v.Problems)
	for _, r := range reports {
		i := slices.IndexFunc(v.Problems, func(p Problem) bool {
			return p.Member == r.Member && p.Severity != problem.Info
		})
		if i < 0 && v.Leader == "" && (len(r.Decisions) > 0 || r.Error != "") {
			i = len(v.Problems)
			v.Problems = append(v.Problems,
				Problem{Member: r.Member, Problem: problem.New(problem.NotPromoting, "is not being promoted")})
		}
		if i >= 0 {
			v.Problems[i] = r.explain(v.Problems[i])
		}
		if r.Now == nil {
			continue
		}
		decisionShown := i >= 0 && v.Problems[i].Decision != nil
		for _, p := range r.Now.Problems {
			if !hasCode(stored, r.Member, p.Code) && !(p.Code == problem.DecisionBlocked && decisionShown) {
				v.Problems = append(v.Problems, Problem{Problem: p, Member: r.Member})
			}
		}
		for i := range v.Members {
			if m := &v.Members[i]; r.Now.NoWrites && m.Name == r.Member {
				m.State = "takes no writes"
			}
		}
	}
}

func (r Report) explain(p Problem) Problem {
	switch {
	case r.Error != "":
		p.Summary += "; its agent does not respond: " + r.Error
	case len(r.Decisions) > 0:
		p.Decision = &r.Decisions[0]
	}
	return p
}

// hasCode reports whether problems has one with this code, for member or for the cluster as a whole.
func hasCode(problems []Problem, member string, code problem.Code) bool {
	return slices.ContainsFunc(problems,
		func(p Problem) bool { return p.Code == code && (p.Member == "" || p.Member == member) })
}

// ProblemsOf returns the problems that one member exports: those that the store shows for it and for the cluster, and
// those in reported with any other code. The leader also gets those of members that have no working agent to export
// them.
func ProblemsOf(c *State, member string, reported []problem.Problem) []problem.Problem {
	var out []problem.Problem
	stored := append(Problems(c), InvalidKeyProblems(c)...)
	for _, p := range stored {
		noAgent := p.Code == problem.MemberMissing || p.Code == problem.AgentCannotStart
		if p.Member == "" || p.Member == member || noAgent && c.Leader.Name == member {
			out = append(out, p.Problem)
		}
	}
	for _, p := range reported {
		if !hasCode(stored, member, p.Code) {
			out = append(out, p)
		}
	}
	return out
}
