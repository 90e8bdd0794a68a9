package sim

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// This file implements member.Peers and member.Reporter.

// SendHeartbeat probes the leader. Its agent holds the request until the next one is due.
func (s adapter) SendHeartbeat(ctx context.Context, to election.Member, h member.Heartbeat) election.HeartbeatResult {
	n := s.w.node(to.Name)
	result := s.w.heartbeatResult(s.n, n, h.Interval)
	if result == election.HeartbeatAgent && h.Echo != 0 && h.Echo <= n.agent.now() {
		if h.Confirms || s.w.bug(BugLate503) {
			n.agent.RecordVoterHeartbeat(s.n.name, h.Revision, h.Echo)
			s.w.checks.health(n)
		}
		s.Sleep(ctx, max(0, h.Echo+h.Interval-n.agent.now()))
		result = s.w.heartbeatResult(s.n, n, h.Interval)
	}
	switch result {
	case election.HeartbeatAgent:
		s.RecordHeartbeat(h.Revision, n.agent.now())
	case election.HeartbeatServer:
		s.RecordHeartbeat(h.Revision, 0)
	case election.HeartbeatMissed:
		s.Sleep(ctx, h.Interval)
	case election.HeartbeatRefused:
	}
	return result
}

// heartbeatResult returns the outcome of a heartbeat at this instant. to may be nil.
func (w *World) heartbeatResult(from, to *node, bound time.Duration) election.HeartbeatResult {
	switch {
	case to != nil && w.refusesHeartbeat(from, to):
		return election.HeartbeatRefused
	case to == nil || !w.respondsToHeartbeat(from, to, bound):
		return election.HeartbeatMissed
	case to.agent == nil || !to.agent.alive || to.agent.halted():
		return election.HeartbeatServer
	case to.agent.resigned:
		return election.HeartbeatRefused
	}
	return election.HeartbeatAgent
}

// refusesHeartbeat reports whether the connections to both the agent and the server of a node are refused.
func (w *World) refusesHeartbeat(from, to *node) bool {
	if !w.net.both(from.index, to.index) {
		return w.cfg.Firewalls
	}
	agentRuns := to.agent != nil && to.agent.alive
	return w.cfg.Refusals && to.power && !agentRuns && !to.pg.running()
}

// respondsToHeartbeat reports whether the agent or the server of a node responds within the time limit.
func (w *World) respondsToHeartbeat(from, to *node, bound time.Duration) bool {
	if !to.power || to.frozen > 0 || !w.net.both(from.index, to.index) || w.cfg.Loss > 0 && w.chance(2*w.cfg.Loss) ||
		w.net.delay(from.index, to.index)+w.net.delay(to.index, from.index) > bound {
		return false
	}
	return to.agent != nil && to.agent.alive && !to.agent.halted() || to.pg.running() && !to.pg.halted()
}

// rpc sends a request to the agent of n and reports whether it responded.
func (n *node) rpc(t *task, timeout time.Duration, serve func(b *agent, reply func())) bool {
	return responded == n.w.net.request(t, n.index, timeout, func(reply func(outcome)) {
		if b := n.agent; b != nil && b.alive {
			b.run(func() { serve(b, func() { reply(responded) }) })
		} else if n.power {
			reply(refused)
		}
	})
}

// requestAll queries the named members concurrently, until all have responded or the timeout expires. It returns the
// responses by name.
func requestAll[T any](ctx context.Context, s adapter, names []string, timeout time.Duration,
	query func(t *task, b *agent, name string) T,
) map[string]T {
	responses, open := map[string]T{}, 0
	for _, name := range names {
		n := s.w.node(name)
		if n == nil || n == s.n {
			continue
		}
		open++
		s.spawn(func(t *task) {
			var got T
			if n.rpc(t, timeout, func(b *agent, reply func()) {
				b.spawn(func(t *task) {
					got = query(t, b, name)
					reply()
				})
			}) {
				responses[name] = got
			}
			open--
		})
	}
	for limit := s.now() + timeout; open > 0 && s.now() < limit; {
		s.Sleep(ctx, min(20*time.Millisecond, limit-s.now()))
	}
	return responses
}

func (s adapter) Probe(ctx context.Context, others []election.Member) (probes []election.Probe) {
	var names []string
	for _, m := range others {
		if m.APIURL != "" {
			names = append(names, m.Name)
		}
	}
	vacantSince := s.Known.Vacancy.Since
	responses := requestAll(ctx, s, names, probeTime, func(t *task, b *agent, name string) election.Probe {
		t.sleep(b.w.tail(time.Millisecond, 50*time.Millisecond))
		b.ObserveNow(b.ctx())
		s.n.probedLSN[b.n] = b.n.disk.end()
		return b.probed(name)
	})
	for _, m := range others {
		pr := responses[m.Name]
		pr.Name = m.Name
		probes = append(probes, pr)
	}
	s.soon.Update(vacantSince, probes, func(i int) bool {
		_, ok := responses[probes[i].Name]
		return ok
	})
	slices.SortFunc(probes, func(x, y election.Probe) int { return cmp.Compare(x.Name, y.Name) })
	return probes
}

// probed returns this agent's response to a probe for the member with the given name.
func (a *agent) probed(name string) election.Probe {
	var v election.View
	a.View(&v)
	pr := election.Probe{
		Name: name, Responded: a.Responding, Lost: election.LostLeader(v),
		WatchdogFailed: election.CannotLead(v) != "", Pending: election.PendingCandidacy(v),
	}
	if l := &v.Local; a.Responding {
		pr.NoFailover, pr.Priority = a.n.tags.NoFailover, a.n.tags.FailoverPriority
		pr.Role, pr.Timeline, pr.LSN, pr.Streaming = l.Role, l.Timeline, l.LSN, l.Streaming
	}
	return pr
}

// RequestPromises requests a promise from each member. A renamed member does not promise under its previous name.
func (s adapter) RequestPromises(ctx context.Context, v *election.View, _ uint64, members []election.FailsafeMember,
	timeout time.Duration,
) string {
	var names []string
	for _, m := range members {
		names = append(names, m.Name)
	}
	responses := requestAll(ctx, s, names, timeout, func(_ *task, b *agent, name string) election.PromiseResponse {
		why := "the member has a different name"
		if b.n.name == name {
			_, why = b.Promise(b.ctx(), s.n.name, b.now(), max(v.LeaderLease.TTL, v.Policy.TTL))
		}
		return election.PromiseResponse{Promised: why == "", Reason: why}
	})
	if why := election.MissingPromise(s.n.name, members, responses); why != "" {
		return why
	}
	if s.w.bug(BugFailsafeSetReplaced) { // evaluate the round against the set that was queried, not the current one
		s.Known.Cluster.Failsafe = append(slices.Clip(members), election.FailsafeMember{Name: s.n.name, APIURL: s.n.api})
		s.Promises.Last.Unsettled, s.Promises.Last.UnsettledEmpty = nil, false
	}
	return ""
}

// Candidate checks a candidate against its agent's last observation.
func (s adapter) Candidate(_ context.Context, m election.Member, manual bool) error {
	var status election.CandidateStatus
	if n := s.w.node(m.Name); n == nil || !n.rpc(s.w.running, 4*probeTime, func(b *agent, reply func()) {
		var v election.View
		b.View(&v)
		status = election.LocalCandidateStatus(v, b.Responsive())
		reply()
	}) {
		return errNot("the candidate does not respond")
	}
	return election.CheckCandidate(m.Name, status, manual)
}

// Replayed returns the replay position of a standby. It takes no time, because the requests before and after it already
// expose the handover to network faults.
func (s adapter) Replayed(_ context.Context, m election.Member) (pgstate.LSN, error) {
	n := s.w.node(m.Name)
	if n == nil || n.pg.state != srvStandby {
		return 0, errNot("the candidate is not a running standby")
	}
	return n.pg.replayed, nil
}

// CaughtUp waits until the candidate reports that it has received WAL up to end.
func (s adapter) CaughtUp(ctx context.Context, m election.Member, end pgstate.LSN) error {
	n := s.w.node(m.Name)
	switch {
	case s.w.bug(BugHandOverEarly):
		return nil
	case n == nil:
		return errNot("no such member")
	case s.Stopping() && s.w.bug(BugReleaseEarly):
		s.w.checks.released(s.n, n)
		return nil
	}
	for limit := s.now() + caughtUpTimeout; s.now() < limit; {
		got := pgstate.LSN(0)
		if n.rpc(s.w.running, time.Second, func(_ *agent, reply func()) {
			if n.pg.state == srvStandby {
				got = n.pg.receivedLSN()
			}
			reply()
		}) && got >= end {
			s.w.checks.released(s.n, n)
			return nil
		}
		if !s.Sleep(ctx, 5*time.Millisecond) {
			break
		}
	}
	return errNot("the candidate did not receive the shutdown checkpoint")
}

func (s adapter) Result(what string)         { s.tracef("%s", what) }
func (s adapter) Happened(_, what string)    { s.tracef("%s", what) }
func (s adapter) Refused(why string)         { s.tracef("refused: %s", why) }
func (s adapter) Reply(uint64, string)       {}
func (s adapter) Publish()                   {}
func (s adapter) JobAdvances(int64)          {}
func (s adapter) JobStarts(job election.Job) { s.tracef("job %s begins", job.Kind) }
func (s adapter) JobEnds(job election.Job, _ pgstate.Role, _ time.Duration, err error) {
	s.tracef("job %s ends: %v", job.Kind, err)
}
