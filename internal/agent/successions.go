package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storehistory"
	"github.com/pgha/pgha/internal/election"
)

const (
	// successionQueryTimeout limits one round of queries, and one delivery of a notice.
	successionQueryTimeout = 2 * time.Second
	// forgetPeerAfter is how long an agent queries a member that has left an external store. Its host may then be
	// reused.
	forgetPeerAfter = 24 * time.Hour
)

// successions maintains election.Store.History and PeerUnconfirmed (docs/development/proofs.md, hazard 29).
type successions struct {
	agent *Agent
	// forward starts a delivery of the notices before it is due.
	forward chan struct{}
	// seenAt is when each peer was last registered, or first missed. Only the decision loop uses it.
	seenAt map[string]election.Instant

	// The lock of the facts guards the other fields.

	// peers maps the names of the other members to their API URLs. The map is immutable.
	peers map[string]string
	// confirmed holds the peers that have reported to use this member's store since the agent started.
	confirmed map[string]bool
	saved     []byte // the content of the file
}

func newSuccessions(a *Agent) *successions {
	return &successions{
		agent: a, forward: make(chan struct{}, 1), seenAt: map[string]election.Instant{}, confirmed: map[string]bool{},
	}
}

// load restores the state of the previous agent process, unless it belongs to another cluster.
func (s *successions) load() error {
	var kept storehistory.Saved
	err := server.LoadState(s.agent.pg.Options().StateDir, storehistory.File, &kept)
	if err == nil && kept.Scope == s.agent.opt.Config.Scope {
		s.agent.facts.With(func(f *server.Facts) {
			s.peers, f.Known.History = kept.Peers, kept.History
			f.Known.PeerUnconfirmed = len(kept.Peers) > 0
		})
	}
	return err
}

func (s *successions) knownPeers() (peers map[string]string) {
	s.agent.facts.With(func(*server.Facts) { peers = s.peers })
	return peers
}

// nextPeers adds the registered members to the known ones, and drops those that have left the cluster. With the
// embedded etcd only a removal shows that, because an absent host keeps its vote.
func (s *successions) nextPeers(v *election.View, snapshot dcs.Snapshot) map[string]string {
	c, peers := &v.Store.Cluster, map[string]string{}
	for _, m := range c.Members {
		if m.IsPgha() && m.APIURL != "" {
			peers[m.Name], s.seenAt[m.Name] = m.APIURL, v.Now
		}
	}
	registered := slices.Collect(maps.Values(peers))
	// A recovery marks the lost members as removed, and they are needed for its notice.
	established := c.Leader.Present && v.Store.History.Last == v.CurrentStore()
	for name, apiURL := range s.knownPeers() {
		if _, listed := peers[name]; listed {
			continue
		}
		if s.seenAt[name] == 0 || !established {
			s.seenAt[name] = v.Now
		}
		expired := v.Now-s.seenAt[name] > forgetPeerAfter && len(s.agent.opt.Config.Pgha.Etcd.Seeds) == 0
		if renamed := slices.Contains(registered, apiURL); renamed || expired || established && removed(snapshot, name) {
			delete(s.seenAt, name)
			continue
		}
		peers[name] = apiURL
	}
	maps.DeleteFunc(peers, func(name, apiURL string) bool { return name == v.Self.Name || apiURL == v.Self.APIURL })
	return peers
}

// removed reports whether an operator has removed a member, or scaled it away.
func removed(snapshot dcs.Snapshot, name string) bool {
	names, _ := cluster.RemovedMembers.In(snapshot)
	expected, _ := cluster.ExpectedMembers.In(snapshot)
	same := cluster.SameMember(name)
	return slices.ContainsFunc(names, same) || len(expected) > 0 && !slices.ContainsFunc(expected, same)
}

// update replaces the history by the result of change, which runs under the lock of the facts. Its argument is v with
// the newest history.
func (s *successions) update(
	v *election.View, change func(*election.View) election.StoreHistory,
) (before, after election.StoreHistory) {
	s.agent.facts.With(func(f *server.Facts) {
		current := *v
		current.Store.History = f.Known.History
		before, after = f.Known.History, change(&current)
		f.Known.SetHistory(after)
	})
	return before, after
}

// saveWork updates the history from v, and returns the work that saves it, or nil if it is saved.
func (s *successions) saveWork(v *election.View) task.Work {
	a := s.agent
	snapshot := a.facts.StoreSnapshot()
	if v.Store.Seen && (snapshot.Revision != v.Store.Revision || snapshot.ClusterID != v.Store.Cluster.ClusterID) {
		return nil // the newer snapshot has woken the decision loop
	}
	peers := s.nextPeers(v, snapshot)
	published, _ := storehistory.NoticesKey.In(snapshot)
	var notice election.Notice
	var due bool
	_, history := s.update(v, func(v *election.View) election.StoreHistory {
		v.Store.History = election.WithPublishedNotices(v, published)
		next := election.NextStoreHistory(v, len(peers) == 0)
		notice, due = election.NewNotice(v, next, slices.Collect(maps.Values(peers)))
		return next
	})
	if due {
		history = s.issue(v, notice)
	}
	var saved []byte
	a.facts.With(func(*server.Facts) { s.peers, saved = peers, s.saved })
	if a.opt.AvoidStore != nil {
		for _, clusterID := range history.Left() {
			a.opt.AvoidStore(clusterID)
		}
	}
	content, err := json.Marshal(storehistory.Saved{Scope: a.opt.Config.Scope, History: history, Peers: peers})
	if err != nil || !v.Store.Seen && len(history.Successions) == 0 || bytes.Equal(content, saved) {
		return nil
	}
	return func(context.Context) error {
		err := a.pg.SaveState(storehistory.File, content)
		if err == nil {
			a.facts.With(func(*server.Facts) { s.saved = content })
		}
		return err
	}
}

// peersToQuery returns the peers that may be in another store, or have found one. There are none in a healthy cluster.
func peersToQuery(v *election.View, peers map[string]string) map[string]string {
	if _, known := v.Successor(); known {
		return nil
	}
	peers = maps.Clone(peers)
	maps.DeleteFunc(peers, func(name, _ string) bool {
		m, registered := v.Store.Cluster.Member(name)
		superseded := slices.Contains(strings.Split(m.Degraded, ","), string(problem.StoreSuperseded))
		return registered && (v.MembersSettled() || !m.IsPgha()) && !superseded
	})
	return peers
}

// queryWork returns a round of queries for the successions that other members know, or nil if none is needed.
func (s *successions) queryWork(v *election.View) task.Work {
	peers := peersToQuery(v, s.knownPeers())
	if len(peers) == 0 || s.agent.opt.Peers == nil {
		return nil
	}
	return func(ctx context.Context) error {
		var queries sync.WaitGroup
		for name, apiURL := range peers {
			queries.Go(func() { s.query(ctx, name, apiURL) })
		}
		queries.Wait()
		return nil
	}
}

// query learns the successions that a member knows. It ignores failures, because an absent member is reported elsewhere.
func (s *successions) query(ctx context.Context, name, apiURL string) {
	a := s.agent
	got, err := a.opt.Peers.Successions(ctx, apiURL)
	if e, ok := errors.AsType[*client.Error](err); ok && (e.Kind == client.KindTLS || e.Kind == client.KindForbidden) {
		// The member may have new credentials, and be unable to connect to this host.
		notice, _ := a.opt.Peers.ExchangeNotices(ctx, apiURL, api.NoticeExchange{Store: a.view().Store.History.Last})
		s.receive(ctx, notice)
	}
	if err != nil || got.Name != name || got.Scope != a.opt.Config.Scope {
		return
	}
	changed := false
	a.facts.With(func(f *server.Facts) {
		before := f.Known
		f.Known.History = before.History.Learn(got.Successions)
		if got.Store != (election.StoreID{}) && got.Store == before.History.Last {
			s.confirmed[name] = true
			unconfirmed := func(name string) bool { return !s.confirmed[name] }
			f.Known.PeerUnconfirmed = slices.ContainsFunc(slices.Collect(maps.Keys(s.peers)), unconfirmed)
		}
		changed = !slices.Equal(before.History.Successions, f.Known.History.Successions) ||
			before.PeerUnconfirmed != f.Known.PeerUnconfirmed
	})
	if changed {
		a.wake()
	}
}
