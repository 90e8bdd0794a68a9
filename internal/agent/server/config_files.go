package server

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/hba"
)

// serverFiles manages the configuration files of the local server.
type serverFiles struct {
	*journal.Tracker
	sync      *serverSync
	pg        configFiles
	timelines timelineReserver
	freezer   *postgres.Freezer
	settings  func() *Settings
	known     func() *election.View
	scripts   *callback.Runner
	reload    func(context.Context) error
	// copies returns the settings for a standby's logical slots. reloaded returns the callback events for a reload.
	copies   func() copySettings
	reloaded func(changed bool) []callback.Event
	recheck  func(changed []string)
	restore  restoreTarget
	// bypassArchive makes the standby do without the WAL archive for a few seconds.
	bypassArchive func()
	// mayArchive is postgres.ConfigSpec.MayArchive.
	mayArchive func(command string) bool

	// changedAt is when Configure last changed a file.
	changedAt atomic.Pointer[time.Time]
	// standbySlots is what Configure last wrote.
	standbySlots atomic.Pointer[writtenStandbySlots]
	// lastRestore is the restore_command that this server had as a standby. A standby cluster's setting is removed by
	// its promotion.
	lastRestore atomic.Pointer[string]
	// reserved records when the server entered its timeline and when reservedWork last ran. Only the decision loop uses
	// it.
	reserved struct {
		timeline    pgstate.Timeline
		since, last election.Instant
	}
}

// configFiles is the part of postgres.ConfigFiles that writes the files.
type configFiles interface {
	StateWriter
	WriteConfig(spec postgres.ConfigSpec) (postgres.Changed, error)
	HeldBack() []problem.Problem
	RuleFile(ident bool, lines []string, parameters map[string]string) hba.File
	JudgeRules(ctx context.Context, f hba.File) *hba.Rejection
}

// timelineReserver is the part of postgres.Timelines that reserves the timeline of a promotion.
type timelineReserver interface {
	ReserveTimeline(ctx context.Context, current, next pgstate.Timeline) error
	ArchiveReserved(ctx context.Context, restore string) error
}

// Configure writes the configuration for a role and an optional upstream.
func (s *serverFiles) Configure(v *election.View, standby bool, up member.Upstream) (member.Changed, error) {
	set := s.settings()
	eff := set.Effective
	files := eff.For(fileRole(v, standby))
	spec := postgres.ConfigSpec{
		Standby: standby, Parameters: files.Parameters, RecoveryConf: set.recoveryConf(v), CustomConf: eff.CustomConf,
		Unattended: v.Policy.Pause, KrbSrvName: eff.KrbSrvName, Frozen: standby && up.ConnURL == "" &&
			election.WithoutArchive(v),
		Tune: set.Dynamic.Tune, Remote: v.Policy.StandbyCluster,
		MayArchive: s.mayArchive, Synchronous: v.Policy.Sync.Mode != election.SyncOff && !v.Policy.Sync.TimeOnly,
	}
	spec.Target, _ = s.restore.get()
	if restore := spec.RecoveryConf["restore_command"]; standby && restore != "" {
		s.lastRestore.Store(&restore)
	}
	const retry = "wal_retrieve_retry_interval"
	if c := set.Dynamic.StandbyCluster; standby && c != nil && c.Host == "" && up.ConnURL == "" &&
		spec.Parameters[retry] == "" {
		spec.Parameters[retry] = "2s" // each attempt runs restore_command and may fetch a whole segment again
	}
	copies := s.copies()
	if standby && copies.feedback { // row C-186
		spec.Parameters["hot_standby_feedback"] = "on"
	}
	spec.SyncSlots = standby && copies.synchronize
	userSlots := spec.Parameters[postgres.StandbySlotsSetting]
	if userSlots != "" {
		spec.Parameters[postgres.StandbySlotsSetting] = standbySlots(userSlots, v.Self.Name)
	}
	spec.StandbySlots = wantedStandbySlots(v, userSlots)
	if eff.ManageHBA {
		spec.HBA = files.PgHBA
	}
	if eff.ManageIdent {
		spec.Ident = files.PgIdent
	}
	if err := s.sync.spec(v, standby, &spec); err != nil {
		return member.Changed{}, err
	}
	if v.Store.Cluster.Leader.Present {
		spec.LeaderRevision = v.Store.Cluster.Leader.ModRevision
	}
	if up.ConnURL != "" && !v.Self.Tags.NoStream { // with nostream, the archive is the only source (row H-098)
		src, err := postgres.ParseSource(up.Name, up.ConnURL)
		if err != nil {
			return member.Changed{}, err
		}
		src.Slot, src.StreamName = s.upstreamSlot(v, up), up.StreamName
		spec.Upstream = &src
	}
	changed, err := s.pg.WriteConfig(spec)
	if changed.Files {
		s.changedAt.Store(new(time.Now()))
	}
	for _, p := range changed.Discarded {
		s.ReportEvent("server.edit_discarded", p)
	}
	if err == nil {
		s.SetProblems(sourceEdits)
		s.SetProblems("settings", append(s.pg.HeldBack(), changed.Rejected...)...)
		s.standbySlots.Store(&writtenStandbySlots{userSlots, spec.StandbySlots, copies})
	}
	if spec.Upstream != nil && v.Local.Server == election.ServerRunning &&
		slices.Contains(changed.Settings, "primary_conninfo") {
		s.bypassArchive() // commits may be waiting for this standby, and each archive lookup delays the stream
	}
	return member.Changed{Files: changed.Files, Settings: changed.Settings, RestartNeeded: changed.RestartNeeded}, err
}

// upstreamSlot returns the replication slot from which this standby streams, or "".
func (s *serverFiles) upstreamSlot(v *election.View, up member.Upstream) string {
	switch set := s.settings(); {
	case up.Name == pgstate.RemoteCluster:
		return set.remoteSlot()
	case set.Effective.UseSlots && v.Policy.UseSlots:
		return pgstate.SlotName(v.Self.Name)
	}
	return ""
}

// sourceEdits is the source of the problems with edited files.
const sourceEdits = "edited rules"

// ruleRetryInterval is how long a rejection that may have a passing cause remains valid.
const ruleRetryInterval = 30 * time.Second

func (s *Server) findEdits(ctx context.Context) error {
	s.SetProblemsWhile(sourceEdits, whileServerUp, s.pg.Config.EditedRules()...)
	s.judgeOtherRoles(ctx)
	if s.pg.Config.RetryRejectedRules(ctx, ruleRetryInterval) {
		s.facts.With(func(f *Facts) { f.InvalidateConfig() })
		s.Changed()
	}
	return nil
}

// judgeOtherRoles has the rules of all roles judged in advance, so that a failover does not wait for that.
func (s *serverFiles) judgeOtherRoles(ctx context.Context) {
	eff := s.settings().Effective
	for _, role := range []config.ServerRole{config.RolePrimary, config.RoleReplica, config.RoleStandbyLeader} {
		files := eff.For(role)
		if eff.ManageHBA && files.PgHBA != nil {
			_ = s.pg.JudgeRules(ctx, s.pg.RuleFile(false, files.PgHBA, files.Parameters)) // reported in that role
		}
		if eff.ManageIdent && files.PgIdent != nil {
			_ = s.pg.JudgeRules(ctx, s.pg.RuleFile(true, files.PgIdent, files.Parameters))
		}
	}
}

// LoadedConfig returns the revision of the dynamic configuration that the last observation reflects, or zero if the
// server has not loaded the current files. The caller must hold the lock of f.
func (s *serverFiles) LoadedConfig(f *Facts) int64 {
	changed, loaded := s.changedAt.Load(), f.Observation.ConfLoadTime
	// A change that lies in the future means that the clock was set back.
	if changed != nil && !loaded.IsZero() && loaded.Before(*changed) && changed.Round(0).Before(time.Now()) {
		return 0
	}
	return f.AppliedConfig
}

// StreamName returns the application_name for streaming from upstream, or "" for the member's plain name.
func (s *serverFiles) StreamName(upstream string) string {
	return StreamName(s.settings().Config, &s.known().Store.Cluster, upstream)
}

func (s *serverFiles) KeepUpstream(up member.Upstream) error {
	return saveState(s.pg, upstreamFile, up)
}

func (s *serverFiles) Applied(changed member.Changed) {
	s.scripts.CheckPrivileges(s.settings().Effective) // callbacks may come from /config
	s.scripts.Notify(s.reloaded(changed.Files)...)
	if changed.Files {
		s.Log.Info(
			"wrote the PostgreSQL configuration and requested a reload",
			zap.Strings("settings", changed.Settings),
			zap.Bool("restart_needed", changed.RestartNeeded),
		)
	}
	s.recheck(changed.Settings)
}

func (s *serverFiles) Freeze(ctx context.Context, rec member.Freezing) (end member.Frozen, recorded bool, err error) {
	if err := s.KeepUpstream(member.Upstream{}); err != nil {
		return end, false, err
	}
	s.bypassArchive() // the startup process must not be in restore_command when it is to reload
	frozen, err := s.freezer.Freeze(ctx, postgres.FreezeRecord{
		Epoch: rec.Epoch, LeaderRevision: rec.LeaderRevision, Leader: rec.Leader, Since: rec.Since,
		Abandoned: rec.Abandoned,
	}, s.reload)
	if err == nil {
		return member.Frozen{Timeline: frozen.Timeline, LSN: frozen.LSN, Since: frozen.StartTime}, true, nil
	}
	kept, rerr := s.freezer.FreezeRecord()
	recorded = rerr != nil || kept != nil && kept.LeaderRevision == rec.LeaderRevision
	return end, recorded, err
}

func (s *serverFiles) Unfreeze() error { return s.freezer.RemoveFreezeRecord() }

func (s *serverFiles) ReserveTimeline(ctx context.Context, current, next pgstate.Timeline) error {
	_, target := s.restore.get() // PostgreSQL continues from the target timeline, even if replay stopped before it
	return s.timelines.ReserveTimeline(ctx, max(current, target), next)
}

// reservedWork archives history files for skipped timeline numbers, so that archive recovery does not stop at the gap.
// Another cluster may be waiting for them, so the work is due continuously in the first minute of a timeline, and then
// once a minute.
func (s *serverFiles) reservedWork(v *election.View) task.Work {
	r := &s.reserved
	if r.timeline != v.Local.Timeline {
		r.timeline, r.since = v.Local.Timeline, v.Now
	}
	if v.Now-r.since > time.Minute && v.Now-r.last < time.Minute {
		return nil
	}
	r.last = v.Now
	restore := s.restoreCommand(v)
	return func(ctx context.Context) error { return s.timelines.ArchiveReserved(ctx, restore) }
}

// restoreCommand returns the command with which a primary can read its archive, or "".
func (s *serverFiles) restoreCommand(v *election.View) string {
	restore := s.settings().recoveryConf(v)["restore_command"]
	if last := s.lastRestore.Load(); restore == "" && last != nil {
		return *last
	}
	return restore
}

// RestoreTarget provides the recovery target of a member whose data directory belongs to a point-in-time recovery.
type RestoreTarget interface {
	// RecoveryTarget returns the settings that the server needs as a standby and the timeline that they select. The
	// settings are nil if there is no restore. It performs no I/O.
	RecoveryTarget() (settings map[string]string, timeline pgstate.Timeline)
}

// restoreTarget wraps a RestoreTarget that may be nil.
type restoreTarget struct{ source RestoreTarget }

func (t restoreTarget) get() (map[string]string, pgstate.Timeline) {
	if t.source == nil {
		return nil, 0
	}
	return t.source.RecoveryTarget()
}

func (t restoreTarget) active() bool {
	settings, _ := t.get()
	return settings != nil
}

// restoring reports whether the data directory belongs to a point-in-time recovery.
func (f *Facts) restoring() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.Local.Restore.ID != 0
}

// walAccess blocks replication connections while the local WAL may have diverged from the leader's.
type walAccess struct {
	pg *postgres.ConfigFiles
	// write serializes changes to the server's files. reload makes the server read them.
	write    func(func() error) error
	reload   func(context.Context) error
	withheld atomic.Bool // replication connections are blocked
}

// withhold blocks or allows replication connections from the next start or reload.
func (l *walAccess) withhold(keep bool) (changed bool, err error) {
	err = l.write(func() (err error) {
		changed, err = l.pg.WithholdWAL(keep)
		return err
	})
	l.withheld.Store(l.pg.WithholdsWAL())
	return changed, err
}

// allow unblocks replication connections on a running server that is now the leader or follows it.
func (l *walAccess) allow(ctx context.Context) error {
	if !l.withheld.Load() {
		return nil
	}
	changed, err := l.withhold(false)
	if err == nil && changed {
		err = l.reload(ctx)
	}
	return err
}

// work unblocks replication connections as soon as that is safe.
func (l *walAccess) work(v *election.View) task.Work {
	historyProven := v.Local.Streaming || v.Local.Role == pgstate.RolePrimary
	if !l.withheld.Load() || v.Local.Server != election.ServerRunning || !historyProven {
		return nil
	}
	return l.allow
}
