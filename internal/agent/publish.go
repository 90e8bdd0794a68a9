package agent

import (
	"cmp"
	"os"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// publication is the immutable state that REST handlers read.
type publication struct {
	state    *api.State
	replaced chan struct{} // closed by the next publication
}

// publish makes the current facts visible to health checks, metrics and /patroni.
func (a *Agent) publish() {
	st := &api.State{
		Version: buildinfo.PatroniVersion, PghaVersion: a.opt.Version, Incarnation: a.opt.Incarnation,
		Fencer: a.fencerState(), Counters: counters(&a.m.Count),
	}
	v, observing := a.view(), a.m.Fencer.Observing()
	st.LeaderRevision, st.LostLeader = v.LeaderLease.Revision, election.LostLeader(*v)
	st.Resigned = v.Resigned() || v.DisownsKey()
	st.Successions, st.Store = election.ReportedSuccessions(v), v.CurrentStore()
	_, superseded := v.Successor()
	// Use the current view, because a standby may have caught up since the last decision.
	st.WatchdogFailed = election.CannotLead(*v) != ""
	st.AvoidsReads = election.AvoidsReads(v)
	st.Pending = election.PendingCandidacy(*v)
	candidate := election.LocalCandidateStatus(*v, a.facts.Alive())
	st.RefusesSwitchover, st.RefusesFailover = candidate.RefusesSwitchover, candidate.RefusesFailover
	if st.RefusesSwitchover == "" && a.server.Has(server.SourceUnloadable) { // a promotion needs a reload
		st.RefusesSwitchover = "PostgreSQL cannot load its configuration files; pghactl list shows the line"
	}
	a.facts.With(func(f *server.Facts) {
		st.Name, st.Scope = f.Config.Name, f.Config.Scope
		st.Deployment = deployment(f.Config)
		st.Epoch = f.Known.Cluster.LeaderEpoch.Epoch
		st.Server = serverState(f)
		st.Replication = replicationRows(f.Observation)
		st.Tags = f.Config.Tags.Published()
		t := dcs.DecodeTags(f.Config.Tags)
		st.NoLoadBalance, st.FailoverPriority = t.NoLoadBalance || superseded, t.FailoverPriority
		if t.NoFailover {
			st.FailoverPriority = 0
		}
		if f.Known.Seen {
			st.ViewUntil = f.Known.FreshAt + f.Dynamic.TTL
		}
		st.View = viewState(f)
		st.Sync = syncState(f, v)
		st.ScheduledRestart = a.restarts.next.Load().state()
		st.FailsafeUntil = failsafeUntil(f, v)
		st.Pause = f.Dynamic.Pause && observing // reported only after the fencer has switched to observing
		st.PendingRestart, st.PendingRestartReason = pendingReasons(f.Observation, f.Config.Pgha.TLS.Required())
		st.ConfigRevision, st.TTL = a.server.LoadedConfig(f), f.Dynamic.TTL
		st.FailoverTimeout = f.Dynamic.FailoverTimeout
		a.reads.update(st, f.Dynamic.MaximumReadLag, a.Log)
	})
	st.PauseConfirmedUntil = a.pause.Until()
	st.DCSLastSeen, st.OutageSince = a.dcsLastSeen(), a.roleChanges.OutageSince()
	job, prog := v.Job, a.progress.View()
	if job.Kind != election.JobNone {
		st.Job = restJob(job, prog, v.Now)
	}
	var last election.Plan
	st.Decisions, last, st.Loop = a.Journal.View()
	st.NextLoop = cmp.Or(st.Loop.LastAt, a.Now()) + v.Policy.LoopWait
	st.Loop.Problems = a.currentProblems(v, last)
	st.Loop.NoWrites = a.writesUnavailable(v)
	st.Tasks = a.tasks.State()
	replaced := make(chan struct{})
	st.Superseded = replaced
	if old := a.published.Swap(&publication{st, replaced}); old != nil {
		close(old.replaced)
	}
	a.signalChange()
}

func deployment(c *config.Config) api.Deployment {
	switch inUnit := c.Pgha.Etcd.ManagedBy == config.ManagedByService; { // pgha-agent.service sets this
	case os.Getenv("KUBERNETES_SERVICE_HOST") != "":
		return api.DeployedOnKubernetes
	case inUnit && c.Pgha.Etcd.Enabled:
		return api.DeployedByInit
	case inUnit:
		return api.DeployedWithSystemd
	}
	return ""
}

func (a *Agent) signalChange() {
	select {
	case a.publishedSignal <- struct{}{}:
	default:
	}
}

// markAlive records that the decision loop is alive while it is not making decisions.
func (a *Agent) markAlive() {
	a.Journal.Alive(a.Now())
	a.publish()
}

// publishedRole returns the role to publish for a server in state l.
func (a *Agent) publishedRole(l *election.Local) (role string) {
	a.facts.With(func(f *server.Facts) { role = f.Policy.PublishedRole(l, f.Leader().Held()) })
	return role
}

func (a *Agent) dcsLastSeen() time.Time {
	var fresh election.Instant
	var seen bool
	a.facts.With(func(f *server.Facts) { fresh, seen = f.Known.FreshAt, f.Known.Seen })
	if !seen {
		return time.Time{}
	}
	return time.Now().Add(fresh - a.Now())
}

func restJob(job election.Job, p server.Copied, now election.Instant) *api.Job {
	r := &api.Job{
		Kind: job.Kind, Detail: job.Detail, Step: job.Step, Started: job.Since, Done: p.Done, Total: p.Total,
	}
	if took := (now - job.Since).Seconds(); took > 0.2 && p.Done > 0 {
		r.Rate = float64(p.Done) / took
		if p.Total > p.Done {
			r.ETAMS = int64(1000 * float64(p.Total-p.Done) / r.Rate)
		}
	}
	return r
}

func (a *Agent) fencerState() api.FencerState {
	st, alive := a.m.Fencer.State()
	return api.FencerState{
		Connected: alive, PID: st.PID, Armed: st.Armed, Epoch: st.Token.Arm, Until: st.Token.Until,
		Postmaster: st.Postmaster, Priority: st.Priority, KillMethod: st.KillMethod, FencedAt: st.FencedAt,
		PromiseUntil: st.PromiseUntil, Problems: st.Problems, NetFence: string(st.NetFence), Version: st.Version,
	}
}

func serverState(f *server.Facts) api.ServerState {
	o, l := f.Observation, f.Local
	// otherwise another site may see a standby and start accepting writes
	isLeader := f.Leader().Held() && f.Job.Kind != election.JobPromote
	s := api.ServerState{
		ObservedAt: l.At, State: publishedState(f), Role: f.Policy.PublishedRole(&f.Local, isLeader),
		Responding: f.Responsive(), SystemID: l.SystemID,
		DataIncarnation: l.DataID, Frozen: frozenState(f), RefusesSessions: f.RefusesSessions(),
	}
	switch {
	case f.Responding && l.Role == pgstate.RolePrimary && f.Doing == "":
		s.Writable = pgstate.Yes
	case f.Responding &&
		l.Role == pgstate.RoleStandby, l.Server == election.ServerDown, l.Server == election.ServerDying:
		s.Writable = pgstate.No
	}
	if !s.Responding {
		return s
	}
	s.StartTime = o.StartTime
	s.Version = o.Version
	s.Timeline = l.Timeline
	s.Location, s.Slots = o.FlushLSN, o.Slots
	if l.Role == pgstate.RoleStandby {
		s.Received, s.Replayed = max(o.ReceiveLSN, o.WrittenLSN), o.ReplayLSN
		s.Received = cmp.Or(s.Received, o.ReplayLSN)
		s.ReplayedTimestamp, s.ReplayPaused = o.ReplayTime, o.ReplayPaused == "paused"
		s.ReplayDelayed, s.WaitsForWAL = o.ReplayDelayed, o.WaitsForWAL()
		s.ReplicationState = replicationState(o)
		s.ReplayingWAL = l.LSN == 0
		s.Cascades = f.Known.Cluster.Leader.Present && l.Upstream != f.Known.Cluster.Leader.Name
		if o.WalReceiver != nil {
			s.LatestEnd = o.WalReceiver.LatestEndLSN
			s.UpstreamSeen = l.At
		}
	}
	return s
}

func replicationState(o postgres.Observation) string {
	switch {
	case o.WalReceiver != nil && o.WalReceiver.Status == "streaming":
		return "streaming"
	case o.RestoreCommand != "":
		return "in archive recovery"
	}
	return ""
}

func viewState(f *server.Facts) api.ViewState {
	c, d := f.Known.Cluster, f.Dynamic
	v := api.ViewState{
		// Use the leader's position as of the local observation. WAL that the leader has published since then is not
		// lag.
		Leader: c.Leader.Name, LeaderOptime: f.Optime, StandbyCluster: d.StandbyCluster != nil,
		MaximumLag: int64(d.MaximumLagOnFailover), FailsafeMode: d.FailsafeMode, Config: f.RawConfig,
		Members: c.Members, Departed: f.Known.Departed, RequireLogin: d.RequireLogin,
	}
	if d.SynchronousMode != config.SyncOff {
		v.SynchronousMode = d.SynchronousMode.String()
	}
	in := api.InSync(c.Sync, f.Config.Name)
	v.SyncStandby = in && d.SynchronousMode == config.SyncOn
	v.QuorumStandby = in && d.SynchronousMode == config.SyncQuorum
	for _, m := range c.Members {
		v.MemberAPIURLs = append(v.MemberAPIURLs, m.APIURL)
	}
	for _, m := range c.Failsafe {
		v.FailsafeMember = v.FailsafeMember || m.Name == f.Config.Name
	}
	if kv, ok := f.Snapshot.Get(dcs.KeyHistory); ok {
		v.History = kv.Value
	}
	if kv, ok := f.Snapshot.Get(dcs.KeyFailsafe); ok {
		v.Failsafe = kv.Value
	}
	return v
}

func replicationRows(o postgres.Observation) []api.ReplicationRow {
	var rows []api.ReplicationRow
	for _, w := range o.Replication {
		r := api.ReplicationRow{
			Username: w.User, ApplicationName: w.ApplicationName, State: w.State,
			SyncState: w.SyncState, SyncPriority: w.SyncPriority,
		}
		if w.ClientAddr != "" {
			addr := w.ClientAddr
			r.ClientAddr = &addr
		}
		rows = append(rows, r)
	}
	return rows
}

func pendingReasons(o postgres.Observation, private bool) (bool, map[string]pgoptions.Change) {
	if len(o.PendingRestart) == 0 {
		return false, nil
	}
	m := make(map[string]pgoptions.Change, len(o.PendingRestart))
	for _, p := range o.PendingRestart {
		if private { // the status needs no login, unlike the settings
			p.Current, p.New = redact.Parameter(p.Name, p.Current), redact.Parameter(p.Name, p.New)
		}
		m[p.Name] = pgoptions.Change{Old: p.Current, New: p.New}
	}
	return true, m
}

// encodeMemberKey returns the value of members/<name>. If positions is true, it includes WAL positions and returns nil
// while the key must not be written.
func (a *Agent) encodeMemberKey(v *election.View, positions bool) []byte {
	if may, _ := a.duplicateNames.checkMemberKey(v); positions && !may {
		return nil
	}
	m := a.memberData(a.State(), v)
	if !positions {
		m.XlogLocation = 0
		m.ReceiveLSN = 0
		m.ReplayLSN = 0
	}
	return dcs.EncodeMember(m)
}

func (a *Agent) memberData(st *api.State, v *election.View) dcs.MemberData {
	var c *config.Config
	var serverURL string
	var stream election.Stream
	a.facts.With(func(f *server.Facts) {
		c = f.Config
		serverURL = f.ServerURL()
		stream = f.Stream()
	})
	s := st.Server
	m := dcs.MemberData{Tags: st.Tags, Member: election.Member{
		ConnURL: serverURL, APIURL: server.APIURL(c), State: s.State, Role: s.Role, Version: buildinfo.PatroniVersion,
		Pause: st.Pause, PendingRestart: st.PendingRestart,
		PghaVersion: a.opt.Version, Incarnation: a.opt.Incarnation, DataID: v.Local.DataID, Stream: stream,
		Degraded: server.Degraded(st.Loop.Problems), RefusesSessions: s.RefusesSessions,
		CrashLoop: v.Local.Crashes.LedInCrashLoop(v.Now), Empty: election.ReportsEmpty(v),
		Stalled: election.ReportsStall(v), DiskWorks: election.DiskWorks(v), Copies: election.Copies(v),
	}}
	if v.Local.Reuse.Unverified {
		m.Degraded = strings.TrimPrefix(m.Degraded+","+election.DegradedUnverified, ",")
	}
	if v.Self.Tags.ReplicateFrom != "" {
		m.Upstream = v.Local.Upstream
	}
	m.Declared = c.Pgha.DeclaredID
	m.ScheduledRestart = a.restarts.next.Load().member()
	if election.Leaving(v) {
		m.Tags = c.Tags.Leaving()
	}
	if c.PostgreSQL.ProxyAddress != "" {
		m.ProxyURL = "postgres://" + c.PostgreSQL.ProxyAddress + "/" + c.PostgreSQL.Database
	}
	m.PendingRestartReason = st.PendingRestartReason
	if !s.Responding {
		if v.Local.Data == election.DataCluster {
			m.DownTimeline = v.Local.Timeline
		}
		return m
	}
	m.Timeline = s.Timeline
	if s.IsPrimary() {
		m.XlogLocation = s.Location
		if v.LeaderLease.Held() && v.Local.PromotedCheckpoint == pgstate.No {
			m.CheckpointAfterPromote = pgstate.No
		}
		return m
	}
	m.XlogLocation = max(s.Received, s.Replayed)
	m.ReceiveLSN = s.Received
	m.ReplayLSN = s.Replayed
	m.ReplicationState, m.Behind = s.ReplicationState, st.Freshness != api.Current
	return m
}

// reportConfig logs the settings of a configuration file that have no effect, or probably not the intended one. Invalid
// settings are reported as problems until they are fixed.
func (a *Agent) reportConfig(c *config.Config) {
	for _, w := range c.Warnings {
		a.Log.Warn("configuration file has a questionable setting", zap.String("warning", w.Error()))
	}
	for _, s := range c.Ignored {
		a.Log.Warn("ignoring configuration setting that has no effect in pgha", zap.String("setting", s))
	}
	mistakes := make([]problem.Problem, len(c.Mistakes))
	for i, m := range c.Mistakes {
		mistakes[i] = problem.New(problem.ConfigFileInvalid, "configuration file: %v", m).
			WithRemedy("correct the file and run pghactl reload")
	}
	a.SetProblems("configuration file", mistakes...)
}

// frozenState returns the freeze state to publish, or nil if the standby is not frozen.
func frozenState(f *server.Facts) *api.Freeze {
	z := f.Freeze()
	if !z.Recorded {
		return nil
	}
	return &api.Freeze{
		Epoch: z.Epoch, LeaderRevision: z.LeaderRevision, Since: z.Since, Proven: z.Proven, Voted: z.VoteSent,
		Timeline: z.Timeline, LSN: z.LSN,
	}
}

// syncState returns the quorum configuration to publish. It is zero unless this member is the leader of a synchronous
// cluster.
func syncState(f *server.Facts, v *election.View) api.SyncState {
	e := f.Known.Cluster.Sync.QuorumConfig
	hasSets := e != nil && len(e.Sets) > 0
	if !v.LeaderLease.Held() || f.Known.Cluster.Sync.Leader != v.Self.Name || !hasSets {
		return api.SyncState{}
	}
	set := e.Sets[len(e.Sets)-1]
	applied := pgstate.Unknown
	if v.Local.Sync.Known {
		applied = pgstate.KnownBool(v.Local.Sync.Applied)
	}
	return api.SyncState{
		Voters: set.Names(), Wait: set.Wait, Quorum: set.Quorum, Lowered: f.Observation.Lowered,
		Applied: api.Tristate(applied),
	}
}

// failsafeUntil returns the time until which failsafe mode is reported as active: on a standby after a promise, and on
// the primary after a round in which every member promised.
func failsafeUntil(f *server.Facts, v *election.View) election.Instant {
	until := f.Promises.Given
	if f.Promises.OkAt != 0 && v.LeaderLease.Held() && f.Promises.OkAt >= v.LeaderLease.Sent {
		until = max(until, f.Promises.OkAt+v.LeaderLease.TTL)
	}
	return until
}

// publishedState returns the member state to publish (row D-28). The caller must hold the lock of f.
func publishedState(f *server.Facts) election.MemberState {
	state := f.Policy.PublishedState(f.Doing, &f.Local, f.Results)
	if b := f.Config.Bootstrap; b != nil && b.Method != server.InitdbMethod && !f.Policy.StandbyCluster {
		return state.ByMethod(&f.Local)
	}
	return state
}
