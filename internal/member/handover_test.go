package member

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// switchingLeader returns the View of a, which leads b and c in quorum mode and is about to hand over to b.
func switchingLeader() election.View {
	now := time.Hour
	v := election.View{
		Now: now, Wall: time.Now(), Self: election.Self{Name: "a"},
		Policy: election.Policy{
			TTL: 10 * time.Second, Margin: time.Second, LoopWait: 3 * time.Second, MaximumLag: 1 << 20,
			Sync: election.SyncPolicy{Mode: election.SyncQuorum, Nodes: 1},
		},
		LeaderLease: election.LeaderLease{Revision: 50, Lease: 10, Sent: now, TTL: 10 * time.Second},
		Lease:       10,
		Fencer:      election.Fencer{Alive: true, Armed: true, Arm: 1, Until: now + 9*time.Second},
		Local: election.Local{
			Data: election.DataCluster, SystemID: "7", At: now, Server: election.ServerRunning, Role: pgstate.RolePrimary,
			PromotedCheckpoint: pgstate.Yes, Timeline: 1, LSN: 100, DataID: "data-a",
		},
		Store: election.Store{Seen: true, FreshAt: now, Cluster: election.Cluster{
			Revision:    100,
			Leader:      election.Leader{Present: true, Name: "a", ModRevision: 50, Lease: 10},
			Initialize:  election.Initialize{State: election.BootstrapDone, SystemID: "7", ModRevision: 5},
			LeaderEpoch: election.LeaderEpoch{Epoch: 1, Holder: "a", NextTimeline: 1, Lease: 10, ModRevision: 50},
			Failover:    election.FailoverRequest{Leader: "a", Candidate: "b", ModRevision: 90},
			Offers:      []election.Offer{{Name: "b", Lease: 11, For: 50, ModRevision: 92}},
			Sync:        setOfB(55),
		}},
	}
	for i, name := range []string{"a", "b", "c"} {
		v.Store.Cluster.Members = append(v.Store.Cluster.Members, election.Member{
			Name: name, APIURL: "http://" + name, State: election.StateRunning, PghaVersion: "test", DataID: "data-" + name,
			Lease: election.LeaseID(10 + i),
		})
		if name != "a" {
			v.Local.Walsenders = append(v.Local.Walsenders, election.Walsender{Name: name, State: "streaming", LSN: 100})
		}
	}
	return v
}

func setOfB(revision int64, more ...string) election.SyncState {
	set := election.VoterSet{Wait: 1, Quorum: 1 + len(more)}
	for _, name := range append([]string{"b"}, more...) {
		set.Voters = append(set.Voters, pgstate.Voter{Name: name, Data: "data-" + name})
	}
	return election.SyncState{
		Leader: "a", Standbys: set.Names(), ModRevision: revision,
		QuorumConfig: &election.QuorumConfig{Epoch: 1, LeaderData: "data-a", Sets: []election.VoterSet{set}},
	}
}

// A change of the synchronous set during the checkpoint before a switchover is no reason to refuse the switchover.
func TestHandOver_SurvivesSyncSetChange(t *testing.T) {
	before := switchingLeader()
	act, ok := election.Decide(before).Actions[0].(election.HandOver)
	if !ok {
		t.Fatalf("the rules do not hand over: %+v", election.Decide(before))
	}
	scheduled := func(v *election.View) { v.Store.Cluster.Failover.ScheduledAt = before.Wall }
	for name, c := range map[string]struct {
		both, with func(*election.View)
		refused    string // empty if the handover proceeds
		waits      bool   // the refusal is transient
	}{
		"nothing changed":          {},
		"another set with b in it": {with: func(v *election.View) { v.Store.Cluster.Sync = setOfB(101, "c") }},
		"a long checkpoint before a scheduled switchover": {both: scheduled, with: func(v *election.View) {
			v.Store.Cluster.Sync, v.Wall = setOfB(101, "c"), v.Wall.Add(time.Minute)
		}},
		"a set without b": {with: func(v *election.View) {
			v.Store.Cluster.Sync = setOfB(101)
			set := &v.Store.Cluster.Sync.QuorumConfig.Sets[0]
			set.Voters[0] = pgstate.Voter{Name: "c", Data: "data-c"}
			v.Store.Cluster.Sync.Standbys = set.Names()
		}, refused: "b is not a synchronous standby", waits: true},
		"the request withdrawn": {with: func(v *election.View) { v.Store.Cluster.Failover = election.FailoverRequest{ModRevision: 101} }, refused: "cancelled"},
		"another offer":         {with: func(v *election.View) { v.Store.Cluster.Offers = nil }, refused: "offer"},
		"another leader epoch":  {with: func(v *election.View) { v.Store.Cluster.LeaderEpoch.ModRevision = 101 }, refused: "leader key"},
	} {
		was, now := switchingLeader(), switchingLeader()
		for _, f := range []func(*election.View){c.both, c.with} {
			if f != nil {
				f(&now)
			}
		}
		if c.both != nil {
			c.both(&was)
		}
		now.Job = election.Job{Kind: election.JobHandOver}
		next, err := handOverNow(&was, &now, act)
		switch {
		case c.refused == "" && err != nil:
			t.Errorf("%s: refused: %v", name, err)
		case c.refused == "" && (next.Candidate != "b" || next.OfferRevision != 92 || next.Sync == nil):
			t.Errorf("%s: proceeds with %+v", name, next)
		case c.refused != "" && (err == nil || !strings.Contains(err.Error(), c.refused) || errors.Is(err, errTransient) != c.waits):
			t.Errorf("%s: %v", name, err)
		}
	}
}

// fakeCandidate is the candidate of a switchover.
type fakeCandidate struct {
	Peers
	refuses, lacks error
	// lag returns its replay lag. If it is nil, there is none.
	lag func() (pgstate.LSN, error)
}

func (h fakeCandidate) Replayed(context.Context, election.Member) (pgstate.LSN, error) {
	if h.lag == nil {
		return flushedLSN, nil
	}
	lag, err := h.lag()
	return flushedLSN - lag, err
}

func (h fakeCandidate) Candidate(context.Context, election.Member, bool) error { return h.refuses }

func (h fakeCandidate) CaughtUp(context.Context, election.Member, pgstate.LSN) error { return h.lacks }

// withSwitchover returns the leader a, whose primary is running, and the handover to b that was requested.
func withSwitchover(t *testing.T) (*Member, *machine, election.HandOver) {
	t.Helper()
	m, p := withServer(t)
	lead(t, m, "a")
	m.facts.Local.Server, m.facts.Local.Role = election.ServerRunning, pgstate.RolePrimary
	its, err := m.store.impl.Grant(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	write(t, m, dcs.PutMember("b", its.ID, dcs.EncodeMember(dcs.MemberData{Member: election.Member{State: election.StateRunning, PghaVersion: "1"}})),
		dcs.PutOffer(election.Offer{Name: "b", Lease: its.ID, For: m.facts.Leadership.Revision}),
		dcs.WriteFailover(election.FailoverRequest{Leader: "a", Candidate: "b"}))
	offer, _ := m.facts.Known.Cluster.Offer("b")
	return m, p, election.HandOver{Candidate: "b", OfferRevision: offer.ModRevision}
}

// The poolers are paused (hold) and the server is stopped only after the candidate has caught up.
func TestHandOver_WaitsForCandidateBeforeHold(t *testing.T) {
	const refused = "prepare checkpoint refused"
	for name, c := range map[string]struct {
		lag      func(m *Member, elapsed time.Duration) (pgstate.LSN, error)
		did, err string
	}{
		"the lag shrinks": {
			lag: func(_ *Member, elapsed time.Duration) (pgstate.LSN, error) {
				return pgstate.LSN(max(0, 30-elapsed/time.Second)) << 22, nil
			},
			did: "prepare checkpoint checkpoint hold clean end",
		},
		"the lag stays": {
			lag: func(*Member, time.Duration) (pgstate.LSN, error) { return 200 << 20, nil },
			did: refused, err: "b is not catching up: its replay lag of 200.0 MiB has not decreased",
		},
		"one measurement fails": {
			lag: func(_ *Member, elapsed time.Duration) (pgstate.LSN, error) {
				return 0, map[bool]error{true: errBroken}[elapsed == 0]
			},
			did: "prepare checkpoint hold clean end",
		},
		"the candidate stops responding": {
			lag: func(*Member, time.Duration) (pgstate.LSN, error) { return 0, errBroken },
			did: refused, err: "could not measure the replay lag of b",
		},
		"the agent stops": {
			lag: func(m *Member, _ time.Duration) (pgstate.LSN, error) {
				m.locked(func() { m.facts.stopping = true })
				return 200 << 20, nil
			},
			did: refused, err: "the agent is shutting down",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p, act := withSwitchover(t)
			began := time.Now()
			m.peers.impl = fakeCandidate{lag: func() (pgstate.LSN, error) { return c.lag(m, time.Since(began)) }}
			m.SetStopHooks(recordedHooks{machine: p})
			err := held(m, m.stopper.handOver)(t.Context(), m.latest(), act)
			if p.calls() != c.did || (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
				t.Errorf("%s: did %q and returned %v, want %q and %q", name, p.calls(), err, c.did, c.err)
			}
		})
	}
}

// The leader key either moves to a candidate that has all WAL or stays in place. No server runs in between.
func TestHandOver_Outcomes(t *testing.T) {
	for name, c := range map[string]struct {
		fakeCandidate fakeCandidate
		fails         string
		ignored       []string
		faults        memory.Faults // applies for one second
		slow          time.Duration // duration of the checkpoint, and of the shutdown
		did           string        // empty if the server keeps running
		leader        string
	}{
		"success":                               {did: "checkpoint clean", leader: "b"},
		"a slow checkpoint and a slow shutdown": {slow: 5 * time.Minute, did: "checkpoint checkpoint checkpoint clean", leader: "b"},
		"the candidate refuses":                 {fakeCandidate: fakeCandidate{refuses: errBroken}, leader: "a"},
		"this server could not follow it":       {fails: "follow", leader: "a"},
		"the preceding checkpoint does not end": {ignored: []string{"checkpoint"}, did: "checkpoint", leader: "a"},
		"pg_control is unreadable":              {fails: "control", did: "checkpoint", leader: "a"},
		"the server does not shut down":         {ignored: []string{"clean"}, did: "checkpoint clean immediate", leader: "a"},
		"the candidate lacks the last WAL":      {fakeCandidate: fakeCandidate{lacks: errBroken}, did: "checkpoint clean", leader: "a"},
		"the store is unreachable":              {faults: memory.Faults{Partition: true}, did: "checkpoint clean", leader: "a"},
		"the response is lost":                  {faults: memory.Faults{Writes: memory.UnknownDone}, did: "checkpoint clean", leader: "b"},
		"the request is lost":                   {faults: memory.Faults{Writes: memory.UnknownNotDone}, did: "checkpoint clean", leader: "a"},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p, act := withSwitchover(t)
			m.peers.impl, p.ignored, p.fails[c.fails] = c.fakeCandidate, c.ignored, errBroken
			p.slow, p.busyUntil = c.slow, time.Now().Add(4*c.slow)
			m.faults(c.faults)
			time.AfterFunc(time.Second, func() { m.faults(memory.Faults{}) })
			err := held(m, m.stopper.handOver)(t.Context(), m.latest(), act)
			time.Sleep(time.Second)
			now := m.see(t)
			if now.Leader.Name != c.leader || (err == nil) != (c.leader == "b") || p.calls() != c.did {
				t.Errorf("%s: %s leads, did %q, %v", name, now.Leader.Name, p.calls(), err)
			}
			if leadership := m.facts.Leader(); c.leader == "a" && leadership.Revision != now.Leader.ModRevision || c.leader == "b" && leadership.Held() || m.facts.Releasing != 0 {
				t.Errorf("%s: leader lease %+v, key %+v", name, leadership, now.Leader)
			}
			if runs := !strings.Contains(c.did, "clean"); m.Fencer.IsDown() == runs {
				t.Errorf("%s: the server is down: %t", name, !runs)
			}
		})
	}
}

// A primary is stopped only if the remote cluster can be followed and no local WAL would be lost.
func TestStepDown_OnlyWithoutLoss(t *testing.T) {
	same := func(lacks uint64) Comparison { return Comparison{Verdict: election.DivergenceNone, Lacks: lacks} }
	for name, c := range map[string]struct {
		before, after Comparison
		away          time.Duration // how long the remote cluster is unreachable after the shutdown
		ignored       []string
		did           string // empty if the server keeps running
		refused       bool
	}{
		"it has everything":           {before: same(50), after: same(0), did: "checkpoint clean"},
		"it is briefly unreachable":   {after: same(0), away: 2 * time.Second, did: "checkpoint clean"},
		"it stays unreachable":        {after: same(0), away: time.Hour, did: "checkpoint clean", refused: true},
		"it lacks the end":            {before: same(50), after: same(10), did: "checkpoint clean", refused: true},
		"it is far behind":            {before: same(2 << 20), refused: true},
		"it has another history":      {before: Comparison{Verdict: election.DivergenceClone, Why: "x"}, refused: true},
		"the checkpoint does not end": {ignored: []string{"checkpoint"}, did: "checkpoint", refused: true},
		"pg_rewind is disabled":       {before: Comparison{Verdict: election.DivergenceRewind, Why: "x"}, refused: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.facts.Policy.MaximumLag, p.ignored = 1<<20, c.ignored
			stopped := election.Instant(0)
			p.compare = func() (Comparison, error) {
				switch {
				case p.pid.Load() != 0:
					if c.before.Verdict == election.DivergenceUnknown {
						return same(0), nil
					}
					return c.before, nil
				case stopped == 0:
					stopped = m.rt.Now()
				}
				if m.rt.Now()-stopped < c.away {
					return Comparison{}, errBroken
				}
				return c.after, nil
			}
			err := held(m, m.stopper.stepDown)(t.Context(), m.latest(), election.StepDown{
				To: election.Source{Name: pgstate.RemoteCluster, ConnURL: "postgres://r/"},
			})
			if (err != nil) != c.refused || p.calls() != c.did {
				t.Errorf("%s: did %q, want %q; %v", name, p.calls(), c.did, err)
			}
		})
	}
}

// archiving is a server with an archive.
type archiving struct{ *machine }

func (p archiving) CanArchive(context.Context) error { return p.fails["works"] }

func (p archiving) ArchiveAll(_ context.Context, last bool) error {
	return p.do(map[bool]string{false: "commits", true: "last"}[last])
}

// The server becomes a standby only after the archive has every commit.
func TestStepDown_ArchiveOrder(t *testing.T) {
	for fails, want := range map[string]string{
		"nothing": "checkpoint clean commits last",
		"works":   "",
		"commits": "checkpoint clean commits",
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			m.server.impl, p.fails[fails] = archiving{p}, errBroken
			if err := held(m, m.stopper.stepDown)(t.Context(), m.latest(), election.StepDown{}); (err == nil) != (fails == "nothing") || p.calls() != want {
				t.Errorf("%s fails: did %q, want %q; %v", fails, p.calls(), want, err)
			}
		})
	}
}
