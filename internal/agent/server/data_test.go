package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// sources are the other members, and the volume that a copy would go to.
type sources struct {
	dataSteps
	agenttest.Calls
	info   map[string]postgres.SourceInfo // who is missing does not answer
	lost   postgres.Divergence
	volume election.Volume
	// uncompared and unkept are failures of the comparison and of keeping the WAL.
	uncompared, unkept error
	// calledOff is the first of the looks at the leader that fails, counted from one; zero: none does.
	calledOff, looks int
	afterKeeping     func()
}

func (s *sources) IdentifySource(ctx context.Context, src postgres.Source) (postgres.SourceInfo, error) {
	info, ok := s.info[src.Name]
	if !ok {
		<-ctx.Done()
	}
	return info, ctx.Err()
}

func (s *sources) Divergence(context.Context, postgres.Source) (postgres.Divergence, error) {
	return s.lost, s.uncompared
}

func (s *sources) Volumes(context.Context, postgres.CopyPlan) ([]election.Volume, error) {
	return []election.Volume{s.volume}, nil
}

func (s *sources) KeepWAL(_ postgres.Divergence, reserve int64) (path string, howto []string, err error) {
	s.Record("keep the WAL and leave %d", reserve)
	if s.afterKeeping != nil {
		s.afterKeeping()
	}
	return "", nil, s.unkept
}

func (s *sources) StillDestructive(context.Context, *election.View) error {
	if s.looks++; s.calledOff != 0 && s.looks >= s.calledOff {
		return errBroken
	}
	return nil
}

// ledByB is cluster 42 as member a sees it. Member b leads on timeline 2, and c follows it.
func ledByB() (*election.View, *sources) {
	v := &election.View{Self: election.Self{Name: "a"}}
	v.Store.Cluster.Initialize = election.Initialize{State: election.BootstrapDone, SystemID: "42"}
	v.Store.Cluster.Leader = election.Leader{Present: true, Name: "b"}
	v.Store.Cluster.Members = []election.Member{{Name: "b", ConnURL: "postgres://b/"}, {Name: "c", ConnURL: "postgres://c/"}}
	history := election.History{{Timeline: 1, Switch: 100}}
	return v, &sources{info: map[string]postgres.SourceInfo{
		"b": {SystemID: 42, Timeline: 2, History: history, InRecovery: election.No},
		"c": {SystemID: 42, Timeline: 2, History: history, InRecovery: election.Yes},
	}}
}

func TestDataIsReplacedOnlyFromASourceThatHasTheLeadersHistory(t *testing.T) {
	recovers := func(i *postgres.SourceInfo) { i.InRecovery = election.Yes }
	foreign := func(i *postgres.SourceInfo) { i.SystemID = 43 }
	for name, r := range map[string]struct {
		from, silent, changed string
		change                func(*postgres.SourceInfo)
		standbyCluster        bool
		refused               string
	}{
		"the leader":                      {from: "b"},
		"a standby that follows it":       {from: "c"},
		"a silent source":                 {from: "c", silent: "c", refused: "does not let us in"},
		"a standby of a silent leader":    {from: "c", silent: "b", refused: "does not let us in"},
		"another system":                  {from: "b", changed: "b", change: foreign, refused: "serves system 43"},
		"a leader of another system":      {from: "c", changed: "b", change: foreign, refused: "serves system 43"},
		"a leader before its promotion":   {from: "b", changed: "b", change: recovers, refused: "no primary yet"},
		"a standby of such a leader":      {from: "c", changed: "b", change: recovers, refused: "is no primary"},
		"the leader of a standby cluster": {from: "b", changed: "b", change: recovers, standbyCluster: true},
		"a standby of a standby cluster":  {from: "c", changed: "b", change: recovers, standbyCluster: true},
		"a standby on an old timeline":    {from: "c", changed: "c", change: func(i *postgres.SourceInfo) { i.Timeline = 1 }, refused: "does not follow"},
		"another timeline of that number": {
			from: "c", changed: "c", change: func(i *postgres.SourceInfo) { i.History = election.History{{Timeline: 1, Switch: 99}} }, refused: "does not follow",
		},
		"the remote cluster needs no leader": {
			from: election.RemoteCluster, silent: "b", changed: election.RemoteCluster, change: func(i *postgres.SourceInfo) { i.SystemID = 42 },
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			v, others := ledByB()
			v.Policy.StandbyCluster = r.standbyCluster
			if info := others.info[r.changed]; r.change != nil {
				r.change(&info)
				others.info[r.changed] = info
			}
			delete(others.info, r.silent)
			err := (&serverData{against: others}).proveSources(t.Context(), v, postgres.Source{Name: r.from})
			if (err != nil) != (r.refused != "") || err != nil && (!strings.Contains(err.Error(), r.refused) || Classify(err) != election.ClassPeer) {
				t.Errorf("%s: %v, want %q", name, err, r.refused)
			}
		})
	}
}

// replaced is a member whose data is to make way for a copy of 100 bytes. The data takes as much, and has commits that the leader lacks.
type replaced struct {
	*serverData
	*sources
	view *election.View
	set  Settings
	dir  string
}

func toBeReplaced(t *testing.T) *replaced {
	t.Helper()
	r := new(replaced)
	r.view, r.sources = ledByB()
	pg, dir := agenttest.OnDisk(t, map[string]string{
		"data/PG_VERSION": "17", "data/global/pg_control": "", "data/base/1": "", "data/pg_wal/00000001.history": "",
		"data.pgha/preserved/20200101T000000.000Z-older/PG_VERSION": "17", "data.pgha/preserved/20200102T000000.000Z-old/PG_VERSION": "17",
	})
	r.dir, r.volume = dir, election.Volume{Path: dir, Need: 100, Own: 100}
	r.lost = postgres.Divergence{Verdict: postgres.VerdictNeedsRewind, LocalLSN: 110, SourceLSN: 200, LostBytes: 10, SourceInRecovery: election.No}
	r.serverData = &serverData{
		Tracker: agenttest.Tracker(), pg: pg, against: r.sources, steps: r.sources, settings: func() *Settings { return &r.set },
		metrics: noMetrics{}, retry: func(kind election.JobKind) { r.Calls.Record("retry the %s", kind) },
	}
	return r
}

// left names what is on the disk: the data if it is in its place, then the reasons of the retired data, oldest first.
func (r *replaced) left() string {
	var names []string
	if _, err := os.Stat(filepath.Join(r.dir, "data/base/1")); err == nil {
		names = append(names, "data")
	}
	aside, _ := filepath.Glob(filepath.Join(r.dir, "data.pgha/preserved/*"))
	for _, path := range aside {
		_, reason, _ := strings.Cut(filepath.Base(path), "Z-")
		names = append(names, reason)
	}
	return strings.Join(names, " ")
}

func (r *replaced) reinit()      { r.view.Commands = []election.Command{{Kind: election.CommandReinit}} }
func (r *replaced) nothingLost() { r.lost.LostBytes = 0 }

const untouched = "data older old"

func TestOldDataMakesWayForACopyOnlyAsTheRulesSay(t *testing.T) {
	const keeps = "keep the WAL and leave 0"
	for name, row := range map[string]struct {
		change          func(*replaced)
		left, rule, did string
		fails           string
	}{
		"the copy fits beside it":       {change: func(r *replaced) { r.volume.Free = 100 }, left: "older old replaced"},
		"it fits, and nothing is lost":  {change: func(r *replaced) { r.volume.Free = 100; r.nothingLost() }, left: "older old nothing-lost"},
		"it fits without retired data":  {change: func(r *replaced) { r.volume.Old, r.volume.Superseded = 50, 50 }, left: "replaced", rule: "space.prune"},
		"spare data supersedes none":    {change: func(r *replaced) { r.volume.Old = 100; r.nothingLost() }, left: "old nothing-lost", rule: "space.prune"},
		"commits would be lost":         {change: func(*replaced) {}, left: untouched, fails: "data contains transactions"},
		"the data cannot be compared":   {change: func(r *replaced) { r.nothingLost(); r.uncompared = errBroken }, left: untouched, fails: "may contain"},
		"the leader has everything":     {change: (*replaced).nothingLost, left: "older old", rule: "space.nothing_lost"},
		"an operator gave it up":        {change: (*replaced).reinit, left: "older old", rule: "space.operator", did: keeps},
		"the lost WAL cannot be kept":   {change: func(r *replaced) { r.reinit(); r.unkept = errBroken }, left: "older old", rule: "space.operator", did: keeps},
		"the copy would not fit anyway": {change: func(r *replaced) { r.reinit(); r.volume.Need++ }, left: untouched, fails: "even without the old data"},
		"retired data must go, too": {
			change: func(r *replaced) { r.reinit(); r.volume.Need, r.volume.Old = 130, 30 }, left: "old", rule: "space.operator", did: "keep the WAL and leave 30",
		},
		"the leader goes during the measuring": {change: func(r *replaced) { r.volume.Free, r.calledOff = 100, 1 }, left: untouched, fails: "broken"},
		"the leader goes while WAL is kept": {
			change: func(r *replaced) { r.reinit(); r.volume.Need, r.volume.Old, r.calledOff = 130, 30, 2 }, left: untouched, did: "keep the WAL and leave 30", fails: "broken",
		},
		"the source changes while WAL is kept": {
			change: func(r *replaced) {
				r.reinit()
				r.afterKeeping = func() { r.info["b"] = postgres.SourceInfo{SystemID: 43} }
			}, left: untouched, did: keeps, fails: "serves system 43",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := toBeReplaced(t)
			row.change(r)
			err := r.makeSpace(t.Context(), r.view, postgres.Source{Name: "b"})
			if (err != nil) != (row.fails != "") || err != nil && !strings.Contains(err.Error(), row.fails) {
				t.Errorf("got %v, want %q", err, row.fails)
			}
			if left, did := r.left(), r.Take(); left != row.left || agenttest.FirstRule(r.Tracker) != row.rule || did != row.did {
				t.Errorf("left %q by rule %q, did %q; want %q by %q, %q", left, agenttest.FirstRule(r.Tracker), did, row.left, row.rule, row.did)
			}
		})
	}
}

// A rule that is wrong must not cost anything, not even retired data.
func TestTheGuardKeepsDataThatNobodyGaveUp(t *testing.T) {
	r := toBeReplaced(t)
	wrong := election.SpacePlan{Fate: election.DataRemoved, DropOld: true}
	err := r.giveUpData(t.Context(), r.view, postgres.Source{Name: "b"}, election.Space{Unique: election.Yes}, wrong, r.lost)
	if err == nil || r.left() != untouched {
		t.Errorf("%v, left %q", err, r.left())
	}
}

func TestACloneThatFoundNoSpaceIsTriedAgainOnceItWouldFindSome(t *testing.T) {
	const huge = 1 << 60
	for name, row := range map[string]struct {
		need    int64
		change  func(*replaced)
		did     string
		stillOn bool // `list` goes on saying that there is no space
	}{
		"nothing has changed":    {need: huge, change: func(*replaced) {}, stillOn: true},
		"somebody freed space":   {need: 1, change: func(*replaced) {}, did: "retry the clone"},
		"an operator gave it up": {need: huge, change: (*replaced).reinit, did: "retry the clone"},
		"another way was found":  {need: 1, change: func(r *replaced) { r.view.Results = nil }},
	} {
		t.Run(name, func(t *testing.T) {
			r := toBeReplaced(t)
			r.volume.Need, r.volume.Own = row.need, row.need
			err := r.checkSpace(t.Context(), r.view, postgres.Source{Name: "b"})
			if _, pause := new(Server).Classify(err); pause != spacePause || len(r.CloneSpaceProblems()) == 0 {
				t.Fatalf("not refused for want of space: %v", err)
			}
			r.view.Results = election.Results{{Kind: election.JobClone, Err: err.Error()}}
			row.change(r)
			if do := r.spaceWork(r.view); do != nil {
				if err := do(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if did := r.Take(); did != row.did || (len(r.CloneSpaceProblems()) > 0) != row.stillOn || r.left() != untouched {
				t.Errorf("did %q, says %q, left %q", did, r.CloneSpaceProblems(), r.left())
			}
		})
	}
}
