package server

import (
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Facts extends member.Facts with the agent's observations. Both share one lock, which is never held during I/O.
type Facts struct {
	mu sync.Mutex
	*member.Facts
	Clock func() election.Instant

	Settings
	RawConfig json.RawMessage // the dynamic configuration in effect
	Snapshot  dcs.Snapshot    // of the store
	saved     kept

	// Observation is the last observation of the local server. Optime is the leader's published position at that time.
	Observation  postgres.Observation
	lastResponse postgres.Observation // the last successful observation
	Optime       pgstate.LSN
	listens      listening // of the postmaster in RespondedBy
	// RestoreSince is the first of consecutive observations that found the startup process in restore_command, or zero.
	RestoreSince election.Instant
	Restored     ReplayStall // replay progress of a standby that reads the archive
	// reloadRequested is set from an operator's reload request until the server has reloaded.
	reloadRequested bool
	senders         senders
	slots           slotFacts
	archive         archivePosition
	suspectedGaps   []walGap // from promotions; only gapWork removes them
}

// Settings holds the local configuration, the dynamic configuration, and the PostgreSQL settings that result from both.
type Settings struct {
	Config    *config.Config
	Dynamic   config.Dynamic
	Effective config.EffectivePostgres
}

// NewMember returns a member that shares these facts and their lock. It must be called once, before any other method.
func (f *Facts) NewMember(o member.Options) *member.Member {
	f.Facts = new(member.Facts)
	o.Facts = f.Facts
	o.FactsLock = &f.mu
	return member.New(o)
}

// isVoter reports whether the sync key lists this member as a synchronous standby.
func (f *Facts) isVoter() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Contains(f.Known.Cluster.Sync.Standbys, f.Self.Name)
}

// CurrentSettings returns a copy of the settings in effect.
func (f *Facts) CurrentSettings() *Settings {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.Settings
	return &s
}

// With calls fn with the lock held.
func (f *Facts) With(fn func(*Facts)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn(f)
}

// lastObservation returns the last observation of the server.
func (f *Facts) lastObservation() *postgres.Observation {
	f.mu.Lock()
	defer f.mu.Unlock()
	o := f.Observation
	return &o
}

// responds reports whether the server responded to the last observation.
func (f *Facts) responds() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.Responding
}

// Alive reports whether the server responds, even if only with an error.
func (f *Facts) Alive() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.Responsive()
}

// StoreSnapshot returns the last snapshot of the store.
func (f *Facts) StoreSnapshot() dcs.Snapshot {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.Snapshot
}

// detail sets the text that describes the current step of the running job.
func (f *Facts) detail(what string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Job.Detail = what
}

// MemberKeyRevision returns the revision of the last write of this member's key.
func (f *Facts) MemberKeyRevision() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.KeyRevision()
}

// StopUnlessPaused makes the agent stop its server before it exits, unless the cluster is paused.
func (f *Facts) StopUnlessPaused() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.SetStopping(!f.Dynamic.Pause)
}

// retry discards the last result of a job kind, after the cause of its failure has been fixed.
func (f *Facts) retry(kind election.JobKind) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ForgetResult(kind)
}

// SetConfig applies a local and a dynamic configuration.
func (f *Facts) SetConfig(c *config.Config, d config.Dynamic) {
	f.Config, f.Dynamic = c, d
	f.Effective = config.Effective(c, d)
	f.Self = selfOf(c)
	own := d // a primary may have to continue as one, with its mode and slots
	own.SynchronousMode = d.WrittenMode
	own.FailsafeMode = d.WrittenFailsafe
	own.StandbyCluster = nil
	policy, kept := policyOf(c, d, f.Effective), member.PrimaryPolicy{
		Sync: withUserSync(syncPolicyOf(own), f.Effective), FailsafeMode: own.FailsafeMode,
		Slots: slotPolicy(own, f.Effective.Parameters),
	}
	synchronizeByDefault(&policy.Slots, f.Effective.Parameters, f.Self.Tags)
	synchronizeByDefault(&kept.Slots, f.Effective.Parameters, f.Self.Tags)
	if f.decodesOnDemand() {
		policy.Slots.Logical, kept.Slots.Logical = true, true
	}
	f.Configure(policy, kept, f.Clock())
	if c.Bootstrap != nil && c.Bootstrap.StandbyCluster && !f.Policy.StandbyCluster {
		f.Self.MayBootstrap = false // do not create an empty cluster instead of the configured standby cluster
	}
	f.SafetyMargin = func(ttl time.Duration) time.Duration { return config.Margin(ttl, c.Pgha.SafetyMargin) }
}

// decodesOnDemand reports whether the server allows logical slots with wal_level = replica. From version 19, the first
// such slot raises effective_wal_level.
func (f *Facts) decodesOnDemand() bool { return f.lastResponse.Version >= 190000 }

// setLastResponse records a successful observation, and updates the policy that depends on the server's version. The
// caller must hold the lock.
func (f *Facts) setLastResponse(o postgres.Observation) {
	before := f.decodesOnDemand()
	f.lastResponse = o
	if f.decodesOnDemand() != before {
		f.SetConfig(f.Config, f.Dynamic)
	}
}

// mayBootstrap reports whether b can create the cluster. An adopted one can only be restored or cloned.
func mayBootstrap(b *config.Bootstrap) bool {
	return b != nil && (!b.Adopted || b.DataSource != nil || b.StandbyCluster)
}

func selfOf(c *config.Config) election.Self {
	s := election.Self{
		Name: c.Name, APIURL: APIURL(c), Tags: dcs.DecodeTags(c.Tags),
		MayBootstrap:     mayBootstrap(c.Bootstrap),
		BootstrapMembers: c.Pgha.BootstrapMembers,
		CustomBootstrap:  c.Bootstrap != nil && c.Bootstrap.Method != InitdbMethod,
	}
	if c.Pgha.Kubernetes.RoleLabel != "" {
		s.StatefulSets = append([]string{election.StatefulSetOf(c.Name)}, c.Pgha.Kubernetes.StatefulSets...)
	}
	return s
}

// policyOf converts the configuration to the input of the rules.
func policyOf(c *config.Config, d config.Dynamic, e config.EffectivePostgres) election.Policy {
	methods := e.ReplicaMethods
	if archiveOnly(d) {
		methods = e.RemoteMethods
	}
	return election.Policy{
		TTL:                 d.TTL,
		Margin:              config.Margin(d.TTL, c.Pgha.SafetyMargin),
		LoopWait:            d.LoopWait,
		MaximumLag:          uint64(max(0, d.MaximumLagOnFailover)),
		CheckTimeline:       d.CheckTimeline,
		PrimaryStartTimeout: d.PrimaryStartTimeout,
		FailoverBackoff:     d.FailoverBackoff,
		StallTimeout:        d.StallTimeout,
		UseRewind:           e.UsePgRewind,
		MayRestore:          slices.ContainsFunc(methods, config.ReplicaMethod.Sourceless),
		Pause:               d.Pause,
		StandbyCluster:      d.StandbyCluster != nil,
		Remote:              remoteOf(d.StandbyCluster),
		DiscardUpTo:         discardTimeline(d.StandbyCluster),
		UseSlots:            e.UseSlots,
		Slots:               slotPolicy(d, e.Parameters),
		FailsafeMode:        d.FailsafeMode,
		Sync:                withUserSync(syncPolicyOf(d), e),
	}
}

// withUserSync adds the user's synchronous_standby_names, which applies when synchronous_mode is off.
func withUserSync(p election.SyncPolicy, e config.EffectivePostgres) election.SyncPolicy {
	if p.Mode == election.SyncOff {
		// A value that cannot be parsed appears as a foreign setting in the server, and is therefore left unchanged.
		p.UserSetting, _ = postgres.ParseSyncText(e.Parameters[postgres.SyncNamesSetting])
	}
	return p
}

// syncPolicyOf returns the policy of the synchronous modes.
func syncPolicyOf(d config.Dynamic) election.SyncPolicy {
	p := election.SyncPolicy{
		Strict: d.SynchronousModeStrict, Nodes: d.SynchronousNodeCount, Servers: d.Servers,
		MaximumLag: uint64(max(0, d.MaximumLagOnSyncnode)), FailoverTimeout: d.FailoverTimeout,
		TimeOnly: d.FailoverByTimeOnly,
	}
	switch d.SynchronousMode {
	case config.SyncOn:
		p.Mode = election.SyncOn
	case config.SyncQuorum:
		p.Mode = election.SyncQuorum
	default:
	}
	return p
}

// reloaded returns the on_reload event if the files changed or an operator requested a reload.
func (f *Facts) reloaded(changed bool) []callback.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	requested := f.reloadRequested
	f.reloadRequested = false
	if !changed && !requested {
		return nil
	}
	return []callback.Event{{Action: "on_reload", Role: f.Policy.PublishedRole(&f.Local, f.Leader().Held())}}
}

// ReplayStall records since when replay has not advanced.
type ReplayStall struct {
	at    pgstate.LSN
	Since election.Instant
}

// APIURL returns the URL of the member's REST API for the member key.
func APIURL(c *config.Config) string {
	return c.APIScheme() + "://" + c.RestAPI.ConnectAddress + "/patroni"
}

// keepIdentity returns next with the identity settings of old. The lease, the keys and the server depend on them, so
// they change only with a restart of the agent, which then migrates the leader key (dcs.RewriteLeader).
func keepIdentity(old, next *config.Config) *config.Config {
	c := *next
	c.Name = old.Name
	c.Scope = old.Scope
	c.Namespace = old.Namespace
	c.PostgreSQL.DataDir = old.PostgreSQL.DataDir
	c.RestAPI = old.RestAPI // until the REST server has applied the new settings
	return &c
}

// Reload applies a reloaded configuration file and schedules a rewrite of the server's files and the member key.
func (f *Facts) Reload(c *config.Config) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.listens.keep(f.Config.PostgreSQL)
	f.SetConfig(keepIdentity(f.Config, c), f.Dynamic)
	f.RequestReload() // certificates and included files may also have changed
	f.reloadRequested = f.Local.Server == election.ServerRunning
	f.InvalidateMemberKey()
}

// firstDynamic returns the dynamic configuration to use until a valid one is read from the store: the cached one, or
// else bootstrap.dcs, so that the first lease has the right ttl.
func firstDynamic(c *config.Config, kept json.RawMessage) config.Dynamic {
	if d, _, err := config.ParseDynamic(kept); err == nil && len(kept) > 0 {
		return d
	}
	if raw, err := c.InitialDynamic(); err == nil {
		if d, _, err := config.ParseDynamic(raw); err == nil {
			return d
		}
	}
	return config.DefaultDynamic()
}

// ForgetPause clears pause in the cached configuration when the store has none. An operator could neither see nor end
// that pause.
func (f *Facts) ForgetPause() {
	raw, changed, err := config.Patch(f.RawConfig, map[string]any{"pause": nil})
	if len(f.RawConfig) == 0 || err != nil || !changed {
		return
	}
	if d, _, err := config.ParseDynamic(raw); err == nil {
		f.RawConfig = raw
		f.SetConfig(f.Config, d)
	}
}

// ApplyDynamic applies the dynamic configuration from s and reports whether it did. An invalid one leaves the previous
// one in effect (row C-008).
func (f *Facts) ApplyDynamic(s dcs.Snapshot, tracker *journal.Tracker) bool {
	kv, ok := s.Get(dcs.KeyConfig)
	f.Known.ConfigUnread = false
	if !ok {
		tracker.Record("configuration")
		return false
	}
	d, warnings, err := config.ParseDynamic(kv.Value)
	if err != nil {
		f.Known.ConfigUnread = f.Dynamic.StandbyCluster == nil &&
			(len(f.RawConfig) == 0 || config.NamesStandbyCluster(kv.Value))
		tracker.Log.Error("rejected an invalid dynamic configuration; the previous one remains in effect; correct it "+
			"with pghactl edit-config", zap.Error(err))
		tracker.Record("configuration", problem.New(problem.DynamicConfigRejected,
			"the dynamic configuration in the consensus store was rejected, so the previous one remains in effect: %v",
			err).
			WithRemedy("correct it with pghactl edit-config"))
		return false
	}
	// a member that joined later has never seen the valid section
	leader, _ := f.Known.Cluster.Member(f.Known.Cluster.Leader.Name)
	f.Known.ConfigUnread = d.StandbyUnclear && f.Dynamic.StandbyCluster == nil &&
		leader.Role == api.RoleStandbyLeader
	if f.Known.ConfigUnread || d.StandbyUnclear && f.Dynamic.StandbyCluster != nil {
		tracker.Record("configuration", problem.New(problem.DynamicConfigRejected,
			"standby_cluster in the dynamic configuration: %s", config.WhyUnclear).
			WithRemedy("correct it with pghactl edit-config"))
		return false
	}
	var standing []problem.Problem
	for _, w := range warnings {
		tracker.Log.Warn(
			"dynamic configuration has an invalid or adjusted setting; review it with pghactl edit-config",
			zap.String("warning", w.Error()),
		)
		if w.Kind == config.Harmful || w.Kind == config.UnknownKey {
			standing = append(standing, problem.New(problem.DynamicConfigInvalidKey, "dynamic configuration: %s", w).
				WithRemedy("correct it with pghactl edit-config"))
		}
	}
	tracker.Record("configuration", standing...)
	for _, s := range unsupportedDynamic(d) {
		tracker.Log.Warn("a setting in the dynamic configuration has no effect", zap.String("setting", s))
	}
	f.SetConfig(f.Config, d)
	for _, w := range f.Effective.Warnings {
		tracker.Log.Warn("a configured PostgreSQL setting was ignored or adjusted", zap.String("warning", w.Error()))
	}
	f.RawConfig = kv.Value
	return true
}

// unsupportedDynamic returns the dynamic settings that have no effect, with the reasons.
func unsupportedDynamic(d config.Dynamic) []string {
	var out []string
	for _, s := range d.Slots {
		if s.Plugin != "" && !strings.EqualFold(d.PostgreSQL.Parameters["wal_level"], "logical") {
			out = append(out, "slots: "+s.Name+": a logical slot requires wal_level: logical before PostgreSQL 19")
		}
	}
	if d.RetryTimeout != config.DefaultDynamic().RetryTimeout {
		out = append(out, "retry_timeout: requests to the consensus store always time out after 2 to 3 seconds")
	}
	return out
}
