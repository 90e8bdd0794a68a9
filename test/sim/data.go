package sim

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// This file implements the data directory operations of member.Server.

func (s adapter) Control() (member.Control, error) {
	d := &s.n.disk
	if s.w.bug(BugHandOverEarly) && s.Doing == election.StateStopping {
		return member.Control{ShutDown: true, Checkpoint: d.end() + 1, Timeline: d.tl}, nil
	}
	return member.Control{
		ShutDown: d.ctl.State == wal.ShutDown, Checkpoint: d.ctl.Checkpoint,
		Timeline: d.ctl.Timeline,
	}, nil
}

func (s adapter) ShutdownEnd() (pgstate.LSN, error) {
	if s.w.bug(BugHandOverEarly) {
		return s.n.disk.end(), nil
	}
	return s.n.disk.shut, nil
}

func (s adapter) Compare(ctx context.Context, _ *election.View, with election.Member) (member.Comparison, error) {
	if !s.Sleep(ctx, s.w.tail(20*time.Millisecond, 3*time.Second)) {
		return member.Comparison{}, ctx.Err()
	}
	d, err := s.divergence(with.Name)
	return member.NewComparison(d), err
}

func (s adapter) MayFollow(ctx context.Context, v *election.View, act election.Follow) (member.Comparison, error) {
	s.Sleep(ctx, s.w.tail(time.Millisecond, 2*time.Second))
	d, err := s.divergence(act.Upstream)
	if err != nil {
		return member.Comparison{}, err
	}
	return member.MayFollow(v, act.Upstream, d)
}

// divergence compares the timeline histories and, if they agree, the WAL records.
func (s adapter) divergence(with string) (d postgres.Divergence, err error) {
	src := s.w.node(with)
	if !s.n.reads(src) {
		return d, failure{election.ClassPeer, with + " is unreachable"}
	}
	local, source := &s.n.disk, &src.disk
	d = postgres.CompareHistories(
		postgres.Position{
			SystemID: local.ctl.SystemID, Timeline: local.tl, LSN: local.end(), History: local.hist,
			Clean: local.ctl.State == wal.ShutDown,
		},
		postgres.SourceInfo{
			SystemID: source.ctl.SystemID, Timeline: source.tl, LSN: source.end(), History: source.hist,
			InRecovery: pgstate.KnownBool(src.pg.state == srvStandby),
		},
	)
	same := local.prefixOf(source) || source.prefixOf(local)
	switch {
	case s.w.bug(BugSameTimelineNumber):
		if local.tl == source.tl {
			d.Verdict = postgres.VerdictStreamable
		}
	case d.Verdict == postgres.VerdictStreamable && (!same || s.w.removed(local, source)):
		d.Verdict = postgres.VerdictNeedsClone
	case d.Verdict == postgres.VerdictNeedsClone && d.LostBytes == 0 && same:
		d.Verdict = postgres.VerdictStreamable
	}
	if s.w.bug(BugUncheckedDemotion) {
		d.LocalLSN = min(d.LocalLSN, d.SourceLSN)
	}
	s.note("history compared with %s: %s, %d bytes beyond the fork", with, d.Verdict, d.LostBytes)
	return d, nil
}

func (s adapter) CanRewind(_ context.Context, v *election.View, act election.Rewind) error {
	if act.Source == pgstate.RemoteCluster && !v.Local.Signal && v.Local.Role != pgstate.RoleStandby {
		return errNot("discarding commits was not authorized")
	}
	return nil
}

// reads reports whether n can connect to the server of o.
func (n *node) reads(o *node) bool {
	return o != nil && o != n && o.power && !o.pg.halted() && n.connects(o) &&
		(o.pg.state == srvPrimary && !o.pg.local || o.pg.state == srvStandby)
}

// copyFrom replaces the data directory with a base backup of src. It takes time and fails if the source becomes
// unavailable. The result has a new data ID, so earlier votes do not apply to it.
func (s adapter) copyFrom(ctx context.Context, src *node, least time.Duration) error {
	w, n, pid := s.w, s.n, src.pg.pid
	for end := s.now() + w.between(least, w.cfg.CopyTime); s.now() < end; {
		switch {
		case !s.Sleep(ctx, min(500*time.Millisecond, end-s.now())):
			return ctx.Err()
		case !n.reads(src) || src.pg.pid != pid:
			return failure{election.ClassPeer, "the source " + src.name + " became unavailable"}
		case n.full():
			return errFull
		}
	}
	before := n.disk.data
	n.disk, n.newestTL = copyOf(&src.disk), src.newestTL
	if n.disk.data = w.newData(); w.bug(BugKeepDataID) && before != "" {
		n.disk.data = before
	}
	if w.cfg.KeepSlots > 0 {
		n.slots = nil
	}
	return nil
}

// errSource is returned when the source of a clone or rewind is unavailable.
var errSource = failure{election.ClassPeer, "the source does not accept connections"}

func (s adapter) Rewind(ctx context.Context, v *election.View, act election.Rewind) error {
	w, n, src := s.w, s.n, s.w.node(act.Source)
	switch {
	case !n.reads(src) || src.pg.state != srvPrimary && !v.Policy.StandbyCluster:
		return errSource
	case w.chance(w.cfg.RewindFails):
		return failure{election.ClassData, "could not find a common checkpoint"}
	case src.disk.ctl.Timeline != src.disk.tl && !w.cfg.Instant:
		return errNot("pg_rewind reports that no rewind is required") // it uses the source's last checkpoint
	}
	w.checks.destroy(n, src, "rewind")
	begin := n.disk.ctl.Timeline
	n.disk.kind, n.disk.made, n.disk.fresh = election.DataPartial, false, false
	if !w.bug(BugKeepDataID) {
		n.disk.data = ""
	}
	if err := s.copyFrom(ctx, src, 200*time.Millisecond); err != nil {
		return err
	}
	if !w.cfg.Instant {
		n.disk.ctl.Timeline = begin // until its next checkpoint
	}
	s.note("rewound to timeline %d at %s", n.disk.tl, n.disk.end())
	return nil
}

func (s adapter) Clone(ctx context.Context, v *election.View, act election.Clone) error {
	w, n, leader := s.w, s.n, v.Store.Cluster.Leader.Name
	if act.Source == "" && w.cfg.Features {
		return s.restore(ctx)
	}
	if act.Source == "" { // this configuration has no backups
		act.Source = pgstate.RemoteCluster
	}
	src := w.node(act.Source)
	serves, reference := n.reads(src), src
	if !serves && !w.bug(BugStaleSource) {
		return errSource
	}
	if serves && act.Source == leader && src.pg.state != srvPrimary && !v.Policy.StandbyCluster &&
		!w.bug(BugCloneOnGuess) {
		return failure{election.ClassPeer, "clone: the leader is not a primary yet"}
	}
	if serves && act.Source != pgstate.RemoteCluster && act.Source != leader && !w.bug(BugCloneOnGuess) {
		reference = w.node(leader) // commits that the replica lacks survive on the leader
		if !n.reads(reference) || reference.pg.state != srvPrimary && !v.Policy.StandbyCluster ||
			reference.disk.tl != src.disk.tl || !slices.Equal(reference.disk.hist, src.disk.hist) {
			return failure{election.ClassPeer, "clone: " + act.Source + " does not follow the leader"}
		}
	}
	if reference != nil {
		w.checks.destroy(n, reference, "clone")
	}
	data := n.disk.data
	n.preserve()
	if w.bug(BugKeepDataID) {
		n.disk.data = data
	}
	n.upstream, n.kept = "", member.Upstream{}
	if !serves {
		return errSource
	}
	n.disk.kind = election.DataPartial
	if err := s.copyFrom(ctx, src, 500*time.Millisecond); err != nil {
		return err
	}
	n.sync = syncFiles{gen: n.sync.gen + 1}
	s.note("cloned from %s: timeline %d at %s", act.Source, n.disk.tl, n.disk.end())
	return nil
}

// clear prepares the data directory for a bootstrap.
func (n *node) clear() {
	if n.disk.kind == election.DataPartial {
		n.preserve()
	}
	n.disk = disk{kind: election.DataPartial, fresh: true}
}

func (s adapter) CopyRemote(ctx context.Context, _ election.Source) error {
	if !s.n.reads(s.w.remote) {
		return errSource
	}
	s.n.clear()
	if err := s.copyFrom(ctx, s.w.remote, 500*time.Millisecond); err != nil {
		return err
	}
	s.n.disk.kind = election.DataPartial
	s.note("cloned from the remote cluster: timeline %d at %s", s.n.disk.tl, s.n.disk.end())
	return nil
}

func (s adapter) Init(ctx context.Context) error {
	w, n := s.w, s.n
	n.clear()
	if !s.Sleep(ctx, w.cfg.InitTime+w.between(500*time.Millisecond, 3*time.Second)+n.slowDisk()) {
		return ctx.Err()
	}
	n.disk, n.newestTL = w.newDisk(), 1
	d := &n.disk
	d.fresh = true
	d.kind, d.ctl.State, d.ctl.Checkpoint, d.shut = election.DataPartial, wal.ShutDown, d.end(), d.end()
	return nil
}

func (s adapter) NewCluster() (member.NewCluster, error) {
	d := &s.n.disk
	d.made = true
	return member.NewCluster{
		SystemID: d.systemID(), Timeline: d.tl, Config: s.set.encode(),
		ConfigRevision: s.Known.Cluster.ConfigRev,
	}, nil
}

func (s adapter) Finish() error {
	s.n.disk.kind = election.DataCluster
	return nil
}
