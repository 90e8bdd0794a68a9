package doctor

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
)

// Run requests the facts of all members in parallel and examines them. timeout limits the time without progress. state
// may come from admin.Client.Discover.
func Run(ctx context.Context, c *admin.Client, state *cluster.State, timeout time.Duration) Report {
	var status *cluster.View
	var wg sync.WaitGroup
	wg.Go(func() { status = c.Inspect(ctx, state) })
	responses := parallel.Map(state.Members, func(m cluster.Member) Response {
		ctx := c.UnlessLost(ctx, state, m)
		r := Response{Member: m.Name, SentAt: c.Now()}
		facts, err := memberFacts(ctx, c, m, timeout)
		r.Facts, r.ReceivedAt = facts, c.Now()
		if err != nil {
			r.Error, r.Hint = err.Error(), errhint.Of(err)
		} else if state.WithoutStore() { // the name may be an address
			r.Member = facts.Member
		}
		return r
	})
	wg.Wait()
	return Examine(status, responses)
}

func memberFacts(ctx context.Context, c *admin.Client, m cluster.Member, timeout time.Duration) (*Facts, error) {
	if !m.IsPgha() {
		return nil, errhint.With(errors.New("it runs Patroni"), "run this command again after migrating the member")
	}
	// The agent applies timeout itself, so the request may last as long as the agent responds to others.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for wait.Sleep(ctx, timeout/5) {
			if _, err := admin.Get[struct{}](ctx, c, m, timeout, "/pgha/status"); errors.Is(err, context.DeadlineExceeded) {
				cancel(err)
			}
		}
	}()
	// The agent gets less time, so that a partial result still arrives.
	facts, err := admin.Get[Facts](ctx, c, m, MaxTimeout, Path+"?timeout="+(timeout*4/5).String())
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, err
	}
	return &facts, nil
}

// Response is the result of requesting the facts of one member.
type Response struct {
	Member string
	// Facts is nil if the request failed. Error then gives the cause, and Hint may give a remedy.
	Facts       *Facts
	Error, Hint string
	// SentAt and ReceivedAt bound the request, on the caller's clock.
	SentAt, ReceivedAt time.Time
}

// Report is the result of an examination. Its JSON form is documented output of pghactl.
type Report struct {
	Cluster string `json:"cluster"`
	// Checked lists the members that returned their facts.
	Checked []string `json:"checked"`
	// Findings has the current problems and the doctor's own findings, most urgent first.
	Findings []cluster.Problem `json:"findings"`
	// Failures has one forecast for each member. It is empty while there is no leader.
	Failures []Failure `json:"failures"`
}

// Count returns the number of findings with a severity.
func (r Report) Count(severity problem.Severity) (n int) {
	for _, f := range r.Findings {
		if f.Severity == severity {
			n++
		}
	}
	return n
}

// examination collects the findings for one cluster.
type examination struct {
	scope string
	// members holds the available facts, those of the leader first.
	members  []*Facts
	findings []cluster.Problem
}

func (e *examination) add(member string, p problem.Problem) {
	e.findings = append(e.findings, cluster.Problem{Member: member, Problem: p})
}

// Examine compares the members' responses. The report begins with the incidents of status, and omits the findings that
// are their symptoms.
func Examine(status *cluster.View, responses []Response) Report {
	e := &examination{scope: status.Cluster, findings: append([]cluster.Problem{}, status.Incidents...)}
	report := Report{Cluster: status.Cluster, Checked: []string{}}
	for _, r := range responses {
		switch {
		case r.Facts == nil:
			continue
		case r.Facts.leads():
			e.members = slices.Insert(e.members, 0, r.Facts)
		default:
			e.members = append(e.members, r.Facts)
		}
		report.Checked = append(report.Checked, r.Member)
	}
	e.checkResponses(responses)
	e.checkEtcd()
	e.checkClocks(responses)
	for _, f := range e.members {
		e.checkHost(f)
		e.checkFencer(f)
		e.checkSlots(f)
		if f.Postgres != nil {
			e.checkPostgres(f.Member, f.Postgres)
			e.checkSizes(f)
			e.checkCollations(f.Member, f.Postgres)
		}
	}
	e.checkBackups()
	e.checkDefaults()
	report.Failures = forecast(responses, e.etcdMembers())
	e.checkFailures(report.Failures)
	e.findings = slices.DeleteFunc(e.findings, status.Explains)
	slices.SortStableFunc(e.findings, func(a, b cluster.Problem) int {
		return cmp.Compare(a.Severity.Rank(), b.Severity.Rank())
	})
	report.Findings = e.findings
	return report
}

func (f *Facts) leads() bool { return f.View != nil && f.View.LeaderLease.Held() }

// checkResponses reports what could not be examined, so that a short report is not mistaken for a healthy cluster.
func (e *examination) checkResponses(responses []Response) {
	for _, r := range responses {
		if r.Facts == nil {
			p := Codes().New(CheckFailed, "could not check this member: %s", r.Error).About(problem.Agent, r.Member).
				WithRemedy("%s", cmp.Or(r.Hint, "check its agent with pghactl why "+e.scope+" "+r.Member))
			if len(e.members) == 0 {
				p.Severity = problem.Critical
			}
			e.add(r.Member, p)
			continue
		}
		for _, subject := range slices.Sorted(maps.Keys(r.Facts.Errors)) {
			e.checkFailed(r.Member, subject, r.Facts.Errors[subject])
		}
	}
}

func (e *examination) checkFailed(member, subject, cause string) {
	e.add(member, Codes().New(CheckFailed, "could not check %s: %s", subject, strings.ReplaceAll(cause, "\n", "; ")).
		WithRemedy("fix the cause; after a timeout, run pghactl doctor %s --timeout 30s", e.scope))
}

// checkFailures reports the members whose failure would stop all writes until an operator acts.
func (e *examination) checkFailures(failures []Failure) {
	for _, f := range failures {
		if f.Outcome == Outage {
			e.add(f.Member,
				Codes().New(SinglePointOfFailure, "if this member failed, writes would stop until an operator acts").
					WithRemedy("%s", f.remedy))
		}
	}
}
