// Package peer queries the other members: probes before a failover, failsafe promises, and heartbeats to the leader.
package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/problem"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// ProbeTimeout is how long one round of questions may take: an answer that never comes costs this
// much and no more. Where members are far apart, which the silence then says, it is a third of that.
const ProbeTimeout = 300 * time.Millisecond

// patroniTime is that of a round that decides whether a Patroni that led last is dead: the others of its kind wait as long
// for it (row H-024). Whether its lease is over is found out meanwhile.
const patroniTime = 2 * time.Second

// errMoved is the answer of somebody else at the address that a member had.
var errMoved = errors.New("another member answers at its address")

// Peers are the other members, as this one asks them.
type Peers struct {
	*agentproblem.Tracker
	Client    Requester
	Heartbeat LeaderHeartbeat
	Scope     string
	// View is what this member knows, silentLeader the one that it lost sight of; empty: none.
	View         func() *election.View
	SilentLeader func() string
	// FailsafeCall asks for promises, promised is told who gave one.
	FailsafeCall func(v *election.View, round uint64) client.FailsafeCall
	Promised     func([]client.FailsafeAnswer)
	// ShutDown is told that the own server has shut down, and another member is about to lead.
	ShutDown func()

	mu sync.Mutex
	// rogue is the vacancy of which it was told that the Patroni that led last still takes writes.
	rogue election.Instant
	// soon is what members said last that could lead soon.
	soon member.SoonSaid
}

var _ member.Peers = (*Peers)(nil)

// Requester puts questions to other members (internal/restapi/client).
type Requester interface {
	Peer(ctx context.Context, apiURL string) (client.PeerStatus, error)
	ProbeAll(ctx context.Context, targets []client.Target, timeout time.Duration) []client.Probe
	FailsafeAll(ctx context.Context, targets []client.Target, call client.FailsafeCall, timeout time.Duration) []client.FailsafeAnswer
	CaughtUp(ctx context.Context, apiURL string, lsn election.LSN, wait time.Duration) (received election.LSN, ok bool, err error)
}

// Probe asks the others in parallel. The leader that was just found silent is left out: waiting for it once more would only cost the whole
// time allowed. The loop of a Patroni that led last may hang while its server takes writes.
func (p *Peers) Probe(ctx context.Context, others []election.Member) []election.Probe {
	v := p.View()
	limit, present, gap := max(ProbeTimeout, v.Policy.Sync.Silence/3), v.Store.Cluster.Members, v.Store.Vacancy
	if gap.Patroni != "" {
		limit = patroniTime
	}
	var targets []client.Target
	var gone election.Member // a Patroni whose keys are gone
	silent := p.SilentLeader()
	for _, m := range others {
		if m.Name != silent && m.APIURL != "" {
			targets = append(targets, client.Target{Name: m.Name, APIURL: m.APIURL})
		}
	}
	here := func(name string) bool {
		return slices.ContainsFunc(present, func(m election.Member) bool { return m.Name == name })
	}
	if i := slices.IndexFunc(others, func(m election.Member) bool { return m.Name == gap.Patroni }); i >= 0 && !here(gap.Patroni) {
		gone = others[i]
	}
	var answers []election.Probe
	probes := p.Client.ProbeAll(ctx, targets, limit)
	for _, got := range probes {
		if name := got.Target.Name; !here(name) && name != gone.Name && (got.Status.Name != name || got.Status.Scope != p.Scope) {
			got.Err = errors.Join(got.Err, errMoved)
		}
		answers = append(answers, probeOf(got))
	}
	p.mu.Lock()
	if p.soon == nil {
		p.soon = member.SoonSaid{}
	}
	p.soon.Keep(p.Clock(), answers, func(i int) bool { return probes[i].Err == nil })
	led, _ := election.Probes{Answers: answers}.Answer(gone.Name)
	tell := led.Answered && led.Role == election.RolePrimary && p.rogue != gap.Since
	if tell {
		p.rogue = gap.Since
	}
	p.mu.Unlock()
	if tell {
		p.ReportEvent("patroni.writes_on", problem.New(problem.PatroniPrimaryNotFenced,
			"Patroni on %s has lost its lease, but its server still accepts writes, so no other member can be promoted",
			gone.Name).
			WithRemedy("if this persists, stop Patroni and PostgreSQL there (%s)", gone.APIURL))
	}
	return answers
}

func probeOf(p client.Probe) election.Probe {
	out := election.Probe{Name: p.Target.Name, Answered: p.Reachable()}
	if p.Err == nil {
		out.Soon = p.Status.Pgha.Soon
	}
	s := p.Status
	if !out.Answered {
		if p.Err == nil && s.Pgha.Version == "" && s.State == election.StateStopped && (s.Role == "demoted" || s.Role == restapi.RoleReplica) {
			out.Role = election.RoleStandby
		}
		return out
	}
	out.Timeline, out.WatchdogFailed = s.Timeline, s.WatchdogFailed
	tags := dcs.DecodeTags(s.Tags)
	out.NoFailover, out.Priority = tags.NoFailover, tags.FailoverPriority
	if s.Role == "primary" {
		out.Role, out.LSN = election.RolePrimary, s.Location
	} else {
		out.Role, out.LSN = election.RoleStandby, max(s.Received, s.Replayed)
		if s.Pgha.ReadingLog {
			out.LSN = 0 // not known yet
		}
	}
	out.Streaming = s.ReplicationState == "streaming"
	out.Lost = s.Pgha.LostLeader
	return out
}

// caughtUpPatience is how long a leader that has shut down waits for its successor to have everything.
const caughtUpPatience = 5 * time.Second

// Candidate refuses before anything is touched if the candidate does not answer, or would not lead.
func (p *Peers) Candidate(ctx context.Context, m election.Member, byHand bool) error {
	ctx, cancel := context.WithTimeout(ctx, 4*ProbeTimeout)
	defer cancel()
	s, err := p.Client.Peer(ctx, m.APIURL)
	if err != nil {
		return fmt.Errorf("candidate %s does not answer: %w", m.Name, err)
	}
	return election.JudgeCandidate(m.Name, s.AsCandidate(), byHand)
}

// CaughtUp asks a Patroni again and again; a pgha member answers when it is there. The own server has shut down.
func (p *Peers) CaughtUp(ctx context.Context, m election.Member, end election.LSN) error {
	p.ShutDown()
	if m.IsPgha() {
		got, ok, err := p.Client.CaughtUp(ctx, m.APIURL, end, caughtUpPatience)
		if err != nil {
			return fmt.Errorf("candidate %s: %w", m.Name, err)
		}
		if !ok {
			return fmt.Errorf("candidate %s received WAL up to %s only, the shutdown checkpoint ends at %s", m.Name, got, end)
		}
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, caughtUpPatience)
	defer cancel()
	for {
		s, err := p.Client.Peer(ctx, m.APIURL)
		if err == nil && max(s.Received, s.Replayed) >= end {
			return nil
		}
		if !host.Sleep(ctx, 50*time.Millisecond) {
			return fmt.Errorf("candidate %s did not receive the shutdown checkpoint: %w", m.Name, errors.Join(err, ctx.Err()))
		}
	}
}

// AskPromises puts one round to the members of the failsafe set.
func (p *Peers) AskPromises(ctx context.Context, v *election.View, round uint64, members []election.FailsafeMember, patience time.Duration) string {
	var targets []client.Target
	for _, m := range members {
		if m.Name != v.Self.Name {
			targets = append(targets, client.Target{Name: m.Name, APIURL: m.APIURL})
		}
	}
	answers := p.Client.FailsafeAll(ctx, targets, p.FailsafeCall(v, round), patience)
	p.Promised(answers)
	heard := map[string]election.PromiseAnswer{}
	for _, got := range answers {
		heard[got.Name] = election.PromiseAnswer{Promised: got.Accepted, Words: got.Text, Err: got.Err}
	}
	return election.MissingPromise(v.Self.Name, members, heard)
}
