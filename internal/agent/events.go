package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

var _ history.Server = (*Agent)(nil)

// RoleChanges returns the tracker that observes this member's decisions.
func (a *Agent) RoleChanges() *history.Tracker { return a.roleChanges }

// Promotion implements history.Server.
func (a *Agent) Promotion() (timeline pgstate.Timeline, lastCommit time.Time, held bool) {
	a.facts.With(func(f *server.Facts) {
		timeline = f.Local.Timeline
		lastCommit = f.Observation.ReplayTime
		held = f.Leader().Held()
	})
	return timeline, lastCommit, held
}

// NextObservation implements history.Server.
func (a *Agent) NextObservation() <-chan struct{} { return a.server.NextObservation() }

// Sample implements history.Server.
func (a *Agent) Sample() history.Sample {
	s := history.Sample{Now: a.Now(), Wall: time.Now(), Rejecting: a.Has(server.SourceWrites)}
	leads := a.LeaderUntil() != 0
	a.facts.With(func(f *server.Facts) {
		l, o := &f.Local, &f.Observation
		s.ObservedAt, s.Interval = l.At, max(time.Second, f.ObservationInterval(s.Now))
		s.Down = f.Doing != "" || l.Role == pgstate.RoleStandby ||
			l.Server == election.ServerDown || l.Server == election.ServerDying || l.Server == election.ServerStarting
		s.Up = !s.Down && f.Responding && (leads || f.Policy.Pause)
		s.Started, s.Checkpointer = o.StartTime, o.CheckpointerPID
		s.LastCommit, s.StandbyWait = o.ReplayTime, o.StandbyWait
		s.Rejecting = s.Rejecting || f.RefusesSessions()
		if c := o.Commits; c != nil && c.WAL && len(c.Blocked) > 0 {
			s.WALWait = c.Flush
		}
	})
	var v election.View
	a.m.View(&v)
	if election.ReportsStall(&v) {
		s.Stall = v.Local.Stall
	}
	s.Busy = v.Job.Kind != election.JobNone
	return s
}

// observeEvents logs the changes of the cluster that concern every member.
func (a *Agent) observeEvents(v *election.View, p *election.Plan) {
	if lost := a.roleChanges.Observe(v, p); lost != "" {
		a.Log.Warn("leader lost: its key in the consensus store has expired or was deleted", zap.String("leader", lost))
	}
	switch paused := v.Policy.Pause; {
	case paused && !a.wasPaused:
		a.Log.Info("cluster paused: automatic failover is off")
	case !paused && a.wasPaused:
		a.Log.Info("cluster resumed: automatic failover is on")
	}
	a.wasPaused = v.Policy.Pause
}

const ruleFailsafe election.RuleID = "leader.failsafe"

// explainFailsafe returns the plan to report. The failsafe rule applies only when a round of promises is due, but the
// primary also depends on failsafe mode between the rounds.
func explainFailsafe(v *election.View, p election.Plan) election.Plan {
	round, own := v.Failsafe, v.LeaderLease
	if p.Rule != "leader.steady" || !round.InFlight && round.DoneAt <= own.Sent {
		return p
	}
	p.Rule = ruleFailsafe
	p.Problem = true
	p.Change = "a response from the consensus store"
	p.Reason = fmt.Sprintf("the consensus store has not responded for %s; failsafe mode keeps this member the primary "+
		"while all other members respond", (v.Now - own.Sent).Round(time.Second))
	if round.Refused != "" {
		p.Reason += "; the last attempt failed, so a demotion is imminent: " + round.Refused
	}
	return p
}

const (
	// successionsFile holds savedSuccessions, in the state directory.
	successionsFile = "successions.json"
	// successionQueryTimeout limits one round of queries.
	successionQueryTimeout = 2 * time.Second
	// forgetPeerAfter is how long an agent queries a member that has left the store. Its host may then be reused.
	forgetPeerAfter = 24 * time.Hour
)

// savedSuccessions is the durable state with which a member detects that its cluster has continued in another store
// (docs/concepts/safety.md, hazard 29).
type savedSuccessions struct {
	Scope   string                `json:"scope"`
	History election.StoreHistory `json:"history"`
	// Peers maps the names of present and former members to their API URLs. Only these addresses are queried, so a
	// copy of the cluster on other hosts has no effect.
	Peers map[string]string `json:"peers"`
}

// successions maintains election.Store.History. Only the decision loop uses its fields.
type successions struct {
	agent *Agent

	peers  map[string]string
	seenAt map[string]election.Instant // when each peer was last registered, or first missed
	// saved is the content of the file. It is guarded by the lock of the facts.
	saved []byte
}

// load restores the state of the previous agent process, unless it belongs to another cluster.
func (s *successions) load() error {
	var kept savedSuccessions
	err := server.LoadState(s.agent.pg.Options().StateDir, successionsFile, &kept)
	if err == nil && kept.Scope == s.agent.opt.Config.Scope {
		maps.Copy(s.peers, kept.Peers)
		s.agent.facts.With(func(f *server.Facts) { f.Known.History = kept.History })
	}
	return err
}

// notePeers records the addresses of the registered members, and forgets those that have long been absent.
func (s *successions) notePeers(v *election.View) {
	for _, m := range v.Store.Cluster.Members {
		if m.IsPgha() && m.APIURL != "" {
			s.peers[m.Name], s.seenAt[m.Name] = m.APIURL, v.Now
		}
	}
	for name, apiURL := range s.peers {
		if s.seenAt[name] == 0 || !v.Store.Cluster.Leader.Present {
			s.seenAt[name] = v.Now
		}
		if name == v.Self.Name || apiURL == v.Self.APIURL || v.Now-s.seenAt[name] > forgetPeerAfter {
			delete(s.peers, name)
			delete(s.seenAt, name)
		}
	}
}

// saveWork updates the history from v, and returns the work that saves it, or nil if it is saved.
func (s *successions) saveWork(v *election.View) task.Work {
	a := s.agent
	s.notePeers(v)
	var history election.StoreHistory
	var saved []byte
	a.facts.With(func(f *server.Facts) {
		current := *v
		current.Store.History = f.Known.History // a query may have finished since
		f.Known.History = election.NextStoreHistory(&current, len(s.peers) == 0)
		history, saved = f.Known.History, s.saved
	})
	for _, left := range history.Successions {
		if a.opt.AvoidStore != nil && left.From.ClusterID != history.Last.ClusterID {
			a.opt.AvoidStore(left.From.ClusterID)
		}
	}
	content, err := json.Marshal(savedSuccessions{a.opt.Config.Scope, history, s.peers})
	if err != nil || !v.Store.Seen && len(history.Successions) == 0 || bytes.Equal(content, saved) {
		return nil
	}
	return func(context.Context) error {
		err := a.pg.SaveState(successionsFile, content)
		if err == nil {
			a.facts.With(func(*server.Facts) { s.saved = content })
		}
		return err
	}
}

// peersToQuery returns the peers that may be in another store, or have found one. There are none in a healthy cluster.
// A member key proves nothing for a while after an outage, because the store restarts all leases.
func peersToQuery(v *election.View, peers map[string]string) map[string]string {
	if _, known := v.Successor(); known {
		return nil
	}
	settled := v.Store.Seen && v.Now-max(v.Store.SeenAt, v.Store.FailingAt) > 2*v.Policy.TTL
	peers = maps.Clone(peers)
	maps.DeleteFunc(peers, func(name, _ string) bool {
		m, registered := v.Store.Cluster.Member(name)
		superseded := slices.Contains(strings.Split(m.Degraded, ","), string(problem.StoreSuperseded))
		return registered && (settled || !m.IsPgha()) && !superseded
	})
	return peers
}

// queryWork returns a round of queries for the successions that other members know, or nil if none is needed.
func (s *successions) queryWork(v *election.View) task.Work {
	a, peers := s.agent, peersToQuery(v, s.peers)
	if len(peers) == 0 || a.opt.Peers == nil {
		return nil
	}
	return func(ctx context.Context) error {
		var queries sync.WaitGroup
		for name, apiURL := range peers {
			queries.Go(func() {
				got, err := a.opt.Peers.Successions(ctx, apiURL)
				if err != nil || got.Name != name || got.Scope != a.opt.Config.Scope {
					return // an absent member is reported elsewhere
				}
				learned := false
				a.facts.With(func(f *server.Facts) {
					before := f.Known.History
					f.Known.History = before.Learn(got.Successions)
					learned = !slices.Equal(before.Successions, f.Known.History.Successions)
				})
				if learned {
					a.wake()
				}
			})
		}
		queries.Wait()
		return nil
	}
}
