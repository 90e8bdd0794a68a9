package election

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// syncModel is a cluster in which standbys connect and disconnect, agents restart between any two steps of a change,
// the configuration changes, writes are delayed and leaders are replaced. A commit is a number, and the WAL is a list
// of commits. The model tracks which commits were acknowledged, which the rules cannot observe.
type syncModel struct {
	r      *rand.Rand
	bug    modelBug
	now    Instant
	policy SyncPolicy
	nodes  []*modelNode
	leader *modelNode
	epoch  uint64
	parent pgstate.Timeline // the leader's parent timeline

	store, seen SyncState // the sync key in the store and in the leader's snapshot
	revision    int64
	unsettled   SyncWrite
	late        []SyncState // writes in flight; ModRevision is the revision that each compares

	setting  pgstate.SyncSetting
	possible []pgstate.SyncSetting // settings that some process may still use
	applied  bool
	again    bool // another proof was requested
	barrier  pgstate.LSN
	copies   []pgstate.Voter

	acked   map[int]bool
	commits int
	trace   []string

	acks, failovers, confirmed, refused int
}

type modelNode struct {
	name, data string
	log        []int
	streams    bool
	gone       bool // its agent is down and its member key has expired
	noSync     bool
	noFailover bool
	patroni    bool
	streamed   Instant
	copies     int
}

// modelBug is a deliberately injected bug.
type modelBug string

const (
	bugNone         modelBug = ""
	bugNoBarrier    modelBug = "B3: the new set is published before it has the old set's commits"
	bugEmptyPromote modelBug = "B4: no commit waits after a promotion"
	bugSetFirst     modelBug = "B13: commits stop waiting before that is published"
	bugOneStep      modelBug = "B14: a set is replaced in one step"
	bugNotApplied   modelBug = "hazard 13: a setting counts as applied once it is written"
	bugNotBest      modelBug = "B18: the winner has less WAL than a counted vote"
	bugFromConfig   modelBug = "B20: the quorum is derived from the configuration"
	bugLastSetOnly  modelBug = "B3: only the quorum of the newest set is required"
	bugNoInherit    modelBug = "B3: a new leader epoch drops the previous sets"
	bugOtherDataID  modelBug = "B11: a vote with another data ID counts"
	bugDeadBranch   modelBug = "hazard 17: the highest timeline wins regardless of its branch"
	bugUnsettled    modelBug = "B21: a write of unknown outcome counts as not done"
	bugRecompute    modelBug = "a new leader epoch waits for fewer than it published"
)

func newSyncModel(seed uint64, bug modelBug) *syncModel {
	w := &syncModel{
		r: rand.New(rand.NewPCG(seed, 1)), bug: bug, now: testNow, epoch: 1, acked: map[int]bool{}, revision: syncRev,
		policy: SyncPolicy{Mode: SyncQuorum, Nodes: 1, FailoverTimeout: testFailoverTimeout},
	}
	for _, n := range []string{"a", "b", "c", "d"}[:3+w.r.IntN(2)] {
		w.nodes = append(w.nodes, &modelNode{name: n, data: n + "0", streams: true, streamed: w.now})
	}
	w.leader = w.nodes[0]
	w.possible = []pgstate.SyncSetting{{}}
	return w
}

func (w *syncModel) note(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf(format, args...))
}

// prefix reports whether short is a prefix of long.
func prefix(short, long []int) bool {
	return len(short) <= len(long) && slices.Equal(short, long[:len(short)])
}

// end returns the end of the node's WAL. It is never zero, which the rules treat as unknown.
func (n *modelNode) end() pgstate.LSN { return pgstate.LSN(len(n.log) + 1) }

// timeline returns the timeline of the last promotion in the node's WAL.
func (n *modelNode) timeline() pgstate.Timeline {
	for _, c := range slices.Backward(n.log) {
		if c < 0 {
			return pgstate.Timeline(-c)
		}
	}
	return 1
}

func (n *modelNode) contains(acked map[int]bool) bool {
	for c := range acked {
		if !slices.Contains(n.log, c) {
			return false
		}
	}
	return true
}

// view returns the View of the leader's agent.
func (w *syncModel) view(n *modelNode) View {
	v := healthyLeader()
	v.Now, v.Self.Name, v.Policy.Sync = w.now, n.name, w.policy
	v.LeaderLease.Sent = w.now
	c := &v.Store.Cluster
	c.Leader = Leader{Present: true, Name: w.leader.name, ModRevision: leaderRev, Lease: leaseOf(w.leader.name)}
	c.LeaderEpoch = LeaderEpoch{Epoch: w.epoch, Holder: w.leader.name, ModRevision: leaderRev, Lease: leaseOf(w.leader.name), ParentTimeline: w.parent, NextTimeline: pgstate.Timeline(w.epoch)}
	c.Sync, c.Members = w.seen, nil
	if w.bug != bugUnsettled {
		v.Store.SyncWrite = w.unsettled
	}
	v.Store.FreshAt, v.Store.SeenAt, v.Local.Since = w.now, 0, 0
	v.Local.DataID, v.Local.LSN, v.Local.Timeline, v.Local.SlotsKnown = n.data, n.end(), n.timeline(), false
	v.Local.Sync = pgstate.LocalSync{Known: true, Setting: w.setting, Applied: w.applied, Barrier: w.barrier, DataIDs: w.copies}
	v.Local.Walsenders, v.Local.Streamed = nil, nil
	for _, o := range w.nodes {
		m := testMember(o.name, "replica")
		m.DataID, m.Tags.NoSync, m.Tags.NoFailover = o.data, o.noSync, o.noFailover
		if o.patroni {
			m.PghaVersion, m.DataID = "", ""
		}
		if !o.gone || o == n {
			c.Members = append(c.Members, m)
		}
		if o != n && o.streams && prefix(o.log, n.log) { // a diverged node cannot stream
			v.Local.Walsenders = append(v.Local.Walsenders, Walsender{Name: o.name, State: "streaming", LSN: o.end()})
		}
		if o != n {
			v.Local.Streamed = append(v.Local.Streamed, Streamed{Name: o.name, At: o.streamed})
		}
	}
	return v
}

// step performs one random event and returns the resulting violation, or "".
func (w *syncModel) step() string {
	switch w.r.IntN(20) {
	case 0, 1, 2:
		w.commits++
		w.leader.log = append(slices.Clone(w.leader.log), w.commits)
	case 3, 4, 5:
		w.replicate(w.nodes[w.r.IntN(len(w.nodes))])
	case 6, 7, 8:
		w.acknowledge()
	case 9, 10, 11, 12, 13:
		if why := w.decide(); why != "" {
			return why
		}
	case 14, 15:
		w.prove()
	case 16:
		w.arrive()
		w.seen = w.store
	case 17:
		w.disturb()
	case 18:
		w.now += time.Duration(w.r.IntN(4000)) * time.Millisecond
		for _, n := range w.nodes {
			if n.streams {
				n.streamed = w.now
			}
		}
	case 19:
		if w.r.IntN(3) == 0 || w.bug == bugDeadBranch {
			if why := w.failOver(); why != "" {
				return why
			}
		}
	}
	return w.check()
}

// replicate lets a standby receive part of the leader's WAL.
func (w *syncModel) replicate(n *modelNode) {
	if n == w.leader || !n.streams {
		return
	}
	if !prefix(n.log, w.leader.log) {
		// A diverged node is rewound, which changes its data ID.
		common := 0
		for common < min(len(n.log), len(w.leader.log)) && n.log[common] == w.leader.log[common] {
			common++
		}
		n.log = slices.Clone(w.leader.log)[:common]
		n.copies++
		n.data = fmt.Sprintf("%s%d", n.name, n.copies)
		w.note("%s is rewound", n.name)
	}
	if more := len(w.leader.log) - len(n.log); more > 0 {
		n.log = slices.Clone(w.leader.log)[:len(n.log)+1+w.r.IntN(more)]
	}
}

// acknowledge completes the commits that satisfy one of the settings that may be in effect.
func (w *syncModel) acknowledge() {
	s := w.possible[w.r.IntN(len(w.possible))]
	for i, c := range w.leader.log {
		n := 0
		for _, o := range w.nodes {
			if o != w.leader && slices.Contains(s.Names, o.name) && len(o.log) > i && o.log[i] == c {
				n++
			}
		}
		if n >= s.Wait && c > 0 && !w.acked[c] {
			w.acked[c] = true
			w.acks++
			w.note("commit %d is acknowledged by %s", c, s)
		}
	}
}

// decide runs one decision of the leader's agent.
func (w *syncModel) decide() string {
	v := w.view(w.leader)
	p := Decide(v)
	if p.Rule != "leader.steady" {
		return "unexpected plan on the leader: " + p.String()
	}
	for _, a := range p.Actions {
		a = w.mistake(v, a)
		if why := Violation(v, Plan{Actions: []Action{a}}); why != "" {
			w.refused++
			if w.bug == bugNone {
				return "the guard refuses: " + why
			}
		}
		switch a := a.(type) {
		case WriteSync:
			a.State.ModRevision = w.seen.ModRevision
			w.unsettled = SyncWrite{Sent: true, Over: w.seen.ModRevision}
			if w.r.IntN(4) == 0 {
				w.late = append(w.late, a.State)
				w.note("%s sends %s", w.leader.name, describe(a.State))
				continue
			}
			w.write(a.State)
		case SetSync:
			w.set(a.Setting)
		}
	}
	return ""
}

// write applies a write of the sync key if the key still has the compared revision.
func (w *syncModel) write(s SyncState) {
	if s.ModRevision != w.store.ModRevision {
		return
	}
	w.revision++
	w.store = s
	w.store.ModRevision = w.revision
	if len(openSets(s)) == 1 {
		w.confirmed++
	}
	w.note("%s publishes %s", s.Leader, describe(s))
}

// arrive delivers one of the writes in flight.
func (w *syncModel) arrive() {
	if len(w.late) > 0 && w.r.IntN(2) == 0 {
		i := w.r.IntN(len(w.late))
		w.write(w.late[i])
		w.late = slices.Delete(w.late, i, i+1)
	}
}

func (w *syncModel) set(s pgstate.SyncSetting) {
	w.again = true
	if !w.setting.Equal(s) {
		w.setting, w.applied = s, false
		w.possible = append(w.possible, s)
		w.note("%s sets %s", w.leader.name, s)
	}
	if w.bug == bugNotApplied {
		w.applied, w.barrier = true, w.leader.end()
	}
}

// mistake replaces the action from the rules with the model's injected bug.
func (w *syncModel) mistake(v View, a Action) Action {
	write, ok := a.(WriteSync)
	if !ok {
		return a
	}
	sets := openSets(write.State)
	switch {
	case w.bug == bugSetFirst && len(sets) == 0 && len(openSets(v.Store.Cluster.Sync)) > 0:
		return SetSync{}
	case w.bug == bugOneStep && len(sets) > 1:
		return WriteSync{State: syncPublished(&v, sets[len(sets)-1:])}
	}
	return a
}

// prove completes a change of the setting, so that every process uses it.
func (w *syncModel) prove() {
	w.possible = []pgstate.SyncSetting{w.setting}
	if !w.applied || w.again {
		w.applied, w.barrier, w.again, w.copies = true, w.leader.end(), false, []pgstate.Voter{}
		for _, n := range w.nodes {
			w.copies = append(w.copies, pgstate.Voter{Name: n.name, Data: n.data})
		}
		if w.bug == bugNoBarrier {
			w.barrier = 1
		}
	}
}

// disturb makes a random change to the environment.
func (w *syncModel) disturb() {
	n := w.nodes[w.r.IntN(len(w.nodes))]
	switch w.r.IntN(9) {
	case 0, 1, 2:
		n.streams = !n.streams
	case 3:
		n.gone = !n.gone
	case 4:
		n.noSync = !n.noSync
	case 5:
		n.noFailover = !n.noFailover
	case 6:
		if n != w.leader && w.r.IntN(2) == 0 {
			n.copies++
			n.data, n.log = fmt.Sprintf("%s%d", n.name, n.copies), slices.Clone(w.leader.log)
			// A restore from a backup may lack many commits. A set with a Patroni member cannot detect that, because it
			// has no data IDs.
			patroni := slices.ContainsFunc(w.nodes, func(o *modelNode) bool { return o.patroni })
			if len(n.log) > 0 && !patroni && w.r.IntN(2) == 0 {
				n.log = n.log[:w.r.IntN(len(n.log))]
			}
			w.note("%s is recloned with %d of %d", n.name, len(n.log), len(w.leader.log))
		}
	case 7:
		w.applied, w.barrier = false, 0
		w.seen = w.store
		w.unsettled = SyncWrite{Sent: true, Over: w.store.ModRevision}
		w.note("the leader's agent restarts")
	case 8:
		w.policy.Mode = []SyncMode{SyncOn, SyncQuorum}[w.r.IntN(2)]
		w.policy.Nodes = 1 + w.r.IntN(2)
		w.policy.Strict = w.r.IntN(3) == 0
		w.note("the mode is %d, %d nodes", w.policy.Mode, w.policy.Nodes)
	}
}

func describe(s SyncState) string {
	var parts []string
	for _, set := range openSets(s) {
		parts = append(parts, fmt.Sprintf("%d of %v (waits for %d)", set.Quorum, set.Voters, set.Wait))
	}
	return "[" + strings.Join(parts, " and ") + "]"
}
