package sim

import (
	"context"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	real "github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// This file implements the configuration and process operations of member.Server.

// failure is an error with a known failure class.
type failure struct {
	class   election.FailureClass
	message string
}

func (f failure) Error() string { return f.message }

func (s adapter) Classify(err error) (election.FailureClass, time.Duration) {
	var f failure
	switch {
	case errors.As(err, &f):
		return f.class, 0
	case errors.Is(err, context.Canceled):
		return election.ClassCanceled, 0
	case errors.Is(err, dcs.ErrUnavailable), errors.Is(err, dcs.ErrUnknownOutcome), errors.Is(err, member.ErrStore):
		return election.ClassStore, 0
	}
	return election.ClassOther, 0
}

func (s adapter) History(*election.View) (rows []election.TimelineRecord, err error) {
	for _, h := range s.n.disk.hist {
		rows = append(rows, election.TimelineRecord{
			Timeline: h.Timeline, Switch: h.Switch,
			Reason: "no recovery target specified",
		})
	}
	return rows, nil
}

func (s adapter) Config() ([]byte, int64) { return s.set.encode(), s.Known.Cluster.ConfigRev }

func (s adapter) OwnConfig() ([]byte, error) {
	set := s.set
	set.Standby = false
	return set.encode(), nil
}

// Configure writes the configuration files. It refuses to set an upstream while the member is frozen against the
// current leader key.
func (s adapter) Configure(v *election.View, standby bool, up member.Upstream) (member.Changed, error) {
	n, config, mode := s.n, s.Known.Cluster.ConfigRev, s.Policy.Sync.Mode
	rev := v.Store.Cluster.Leader.ModRevision
	switch rec := n.freezeRecord; {
	case up.Name != "" && rec != nil && !s.w.bug(BugForgetFreeze) && (rev == 0 || rev == rec.LeaderRevision):
		return member.Changed{}, errNot("frozen")
	case n.full():
		return member.Changed{}, errFull
	case s.w.bug(BugLingeringStream) && standby && up.Name == "" && n.pg.state == srvStandby:
		return member.Changed{}, nil
	}
	changed := member.Changed{
		Files:         n.upstream != up.Name || mode != n.written,
		RestartNeeded: config%2 == 0 && config != n.config,
	}
	n.upstream, n.written, n.config = up.Name, mode, config
	if s.w.cfg.SyncTasks && standby && !member.Managed(v.Policy.Sync.Mode, v.Store.Cluster.Sync) {
		// pgha no longer manages the setting, so the rewritten files drop the preloaded value.
		changed.Files = changed.Files || n.sync.setting.Wait > 0
		n.writeSync(pgstate.SyncSetting{})
		s.preloaded = postgres.Incarnation{}
	}
	if !standby {
		n.withholdsWAL = false
		if want := election.StartupSyncSetting(v, n.sync.setting); want.Wait > 0 {
			n.writeSync(want)
		}
	}
	return changed, nil
}

func (s adapter) KeepUpstream(up member.Upstream) error {
	s.n.kept = up
	return nil
}

// write writes a setting to the files and requests a reload. A delayed reload reads whatever the files contain at that
// time.
func (s adapter) write(ctx context.Context, setting pgstate.SyncSetting) error {
	if s.n.full() {
		return errFull
	}
	s.n.writeSync(setting)
	return s.Fencer.Reload(ctx)
}

func (s adapter) SetSync(ctx context.Context, setting pgstate.SyncSetting) (member.SyncProof, error) {
	pg, files := &s.n.pg, &s.n.sync
	s.Sleep(ctx, s.w.cfg.SyncWriteTime+s.w.between(time.Millisecond, 20*time.Millisecond))
	if s.w.bug(BugPromoteAlone) && s.Job.Kind == election.JobPromote {
		setting = pgstate.SyncSetting{}
	}
	prepared := pg.sync.setting.Wait > 0 // commits keep waiting during a change between non-empty settings
	if err := s.write(ctx, setting); err != nil {
		return member.SyncProof{}, err
	}
	pid, gen := pg.pid, files.gen
	for limit := s.now() + 2*time.Second; ; {
		switch {
		case pg.pid != pid || files.gen != gen || !pg.running():
			return member.SyncProof{}, errNot("the server restarted or its configuration changed")
		case pg.state == srvStandby && (prepared || pg.sync.gen == gen):
			return member.SyncProof{Loaded: true}, nil
		case pg.state == srvPrimary && !pg.halted() &&
			(pg.proven() || s.w.bug(BugShowMeansApplied) && pg.master.gen == gen):
			s.proof = syncProof{pid, gen, s.n.disk.end()}
			s.note("synchronous standbys applied: %s, barrier %s", setting, s.proof.barrier)
			return member.SyncProof{Applied: true}, nil
		}
		if s.now() > limit || !s.Sleep(ctx, 20*time.Millisecond) {
			return member.SyncProof{Why: "timed out"}, nil
		}
	}
}

// Freeze records the freeze, stops the WAL receiver, and waits until all received WAL is replayed.
func (s adapter) Freeze(ctx context.Context, rec member.Freezing) (f member.Frozen, recorded bool, err error) {
	n := s.n
	s.Sleep(ctx, s.w.between(time.Millisecond, 20*time.Millisecond)+n.slowDisk())
	if n.full() && !s.w.bug(BugFullFreeze) {
		return f, n.freezeRecord != nil && n.freezeRecord.LeaderRevision == rec.LeaderRevision, errFull
	}
	if !n.full() {
		n.freezeRecord, n.freezeBoot = &rec, n.boots
	}
	n.upstream, n.kept = "", member.Upstream{}
	if err := s.Fencer.Reload(ctx); err != nil {
		return f, true, err
	}
	if n.pg.resumeReplay() {
		return f, true, errNot("the server is exiting")
	}
	for pid := n.pg.pid; !n.pg.walStable(); {
		if n.pg.pid != pid || !s.Sleep(ctx, 10*time.Millisecond) {
			return f, true, errNot("could not verify the freeze")
		}
	}
	f = member.Frozen{Timeline: n.disk.tl, LSN: n.disk.end(), Since: n.pg.started()}
	if s.w.bug(BugVoteReceiveLSN) {
		f.LSN = n.pg.receivedLSN()
	}
	return f, true, nil
}

// walStable reports whether the WAL receiver has stopped and all received WAL is replayed, so that the end of the WAL
// is final.
func (s *server) walStable() bool {
	return s.state == srvStandby && !s.halted() && !s.restoring() && s.stream == nil && s.upstream == "" &&
		(s.replayed >= s.disk().end() || s.w.bug(BugVoteReceiveLSN))
}

func (s adapter) Unfreeze() error {
	if s.n.full() {
		return errFull
	}
	s.n.freezeRecord = nil
	return nil
}

func (s adapter) ReserveTimeline(_ context.Context, _, next pgstate.Timeline) error {
	if !s.w.bug(BugDuplicateTimelines) && !s.w.bug(BugSameTimelineNumber) {
		s.n.reserved = next
	}
	return nil
}

func (s adapter) StartSpec(spec real.StartSpec, local bool) (real.StartSpec, error) {
	if local {
		spec.Args = []string{localOnly}
	}
	return spec, nil
}

func (s adapter) Accepts(context.Context) bool {
	pg := &s.n.pg
	return (pg.state == srvPrimary || pg.state == srvStandby) && !pg.halted()
}

func (adapter) ReplayFailure() error { return nil }

func (s adapter) StartFailure() error {
	return failure{election.ClassEnv, "the server exited during startup"}
}

func (s adapter) BeforeStandby(_ context.Context, v *election.View, up member.Upstream) error {
	if up.ConnURL != "" {
		s.copySlots(v)
	}
	if !s.w.cfg.Instant || s.w.bug(BugServesUncheckedWAL) {
		s.n.withholdsWAL = election.WithholdsWAL(*v, s.n.withholdsWAL)
	}
	return nil
}

func (s adapter) BeforePromotion(ctx context.Context) error {
	s.n.withholdsWAL = false
	if limit := s.w.cfg.PrePromote; limit > 0 && !s.Sleep(ctx, s.w.tail(0, limit)) {
		return ctx.Err()
	}
	return nil
}

func (s adapter) AwaitPromotion(ctx context.Context) error {
	for limit := s.now() + promoteTimeout; !s.Accepts(ctx) || s.n.pg.state != srvPrimary; {
		switch {
		case s.Stopping():
			return errNot("the agent is stopping")
		case s.Fencer.IsDown():
			return errNot("the server exited")
		case s.now() > limit:
			return errNot("timed out waiting for the end of recovery")
		case !s.Sleep(ctx, pollInterval):
			return ctx.Err()
		}
	}
	return nil
}

func (s adapter) Checkpoint(ctx context.Context) error {
	n := s.n
	if !s.Sleep(ctx, max(s.w.tail(10*time.Millisecond, 2*time.Second)+n.slowDisk(), n.checkpointAfter-s.w.now)) {
		return ctx.Err()
	}
	n.pg.checkpoint()
	return nil
}

func (s adapter) StopCleanly(ctx context.Context) error { return s.Fencer.Stop(ctx, real.Fast) }
func (s adapter) StopTimeout() time.Duration            { return time.Minute }
func (s adapter) Responds(ctx context.Context) bool     { return s.Accepts(ctx) }

func (s adapter) FlushedLSN(context.Context) (pgstate.LSN, error) { return s.n.disk.end(), nil }

func (s adapter) StopLimit() time.Duration { return 0 }

// WhileCheckpointing treats every simulated checkpoint that is late as stalled.
func (s adapter) WhileCheckpointing(
	ctx context.Context, timeout time.Duration, _ func() bool,
) (context.Context, context.CancelFunc) {
	return s.WithTimeout(ctx, timeout)
}

// The remaining methods of the real agent have no effect on the simulation.

func (s adapter) Applied(member.Changed)                                             {}
func (s adapter) StreamName(string) string                                           { return "" }
func (s adapter) RenewFencer(context.Context)                                        {}
func (s adapter) StartWithFallback(_ context.Context, start, _ func() error) error   { return start() }
func (s adapter) Started()                                                           {}
func (s adapter) BeforeStop(context.Context)                                         {}
func (s adapter) StopHangs() bool                                                    { return false }
func (s adapter) CanRestart(context.Context, *election.View) error                   { return nil }
func (s adapter) CouldFollow(context.Context, *election.View, election.Member) error { return nil }
func (s adapter) CanClone(context.Context, *election.View, election.Clone) error     { return nil }
func (s adapter) SaveUnarchived(context.Context, *election.View) error               { return nil }
func (s adapter) CanInit(context.Context) error                                      { return nil }
func (s adapter) Populate(context.Context) error                                     { return nil }
