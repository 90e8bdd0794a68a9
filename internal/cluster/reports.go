package cluster

import (
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/restapi"
)

// Report is what one member says of itself when it is asked why.
type Report struct {
	Member    string
	Error     string               // why it did not answer; empty: it did
	Now       *restapi.CurrentRule // the plan in force; nil: it has none
	Decisions []Decision           // newest first
}

// AddReports adds a member's last decision to its first problem that is more than a notice. Without a leader, every member
// says why it does not take over. What the members themselves find wrong is added, too.
func (v *View) AddReports(reports []Report) {
	byMember, told := map[string]Report{}, map[string]bool{}
	for _, r := range reports {
		byMember[r.Member] = r
	}
	for i, p := range v.Problems {
		if r, ok := byMember[p.Member]; ok && p.Severity != SeverityNotice && !told[p.Member] {
			told[p.Member], v.Problems[i] = true, r.explain(p)
		}
	}
	for _, r := range reports {
		if v.Leader == "" && !told[r.Member] && (len(r.Decisions) > 0 || r.Error != "") {
			v.Problems = append(v.Problems, r.explain(Problem{Severity: SeverityWarning, Member: r.Member, What: "does not take over"}))
		}
		if r.Now != nil {
			v.addOwnWords(r.Member, r.Now)
		}
	}
}

func (r Report) explain(p Problem) Problem {
	switch {
	case r.Error != "":
		p.What += "; its agent does not answer: " + r.Error
	case len(r.Decisions) > 0:
		p.Decision = &r.Decisions[0]
	}
	return p
}

// addOwnWords adds what a member itself finds wrong and nothing has said yet.
func (v *View) addOwnWords(member string, now *restapi.CurrentRule) {
	for i := range v.Members {
		if m := &v.Members[i]; now.NoWrites && m.Name == member {
			m.State = "takes no writes"
		}
	}
	for _, what := range now.Problems {
		said := slices.ContainsFunc(v.Problems, func(p Problem) bool {
			return (p.Member == "" || p.Member == member) && (strings.Contains(p.What, what) || p.Decision != nil && p.Decision.Reason == what)
		})
		if !said {
			v.Problems = append(v.Problems, Problem{Severity: SeverityWarning, Member: member, What: what})
		}
	}
}
