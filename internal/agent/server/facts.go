package server

import (
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Facts is what the observers found beyond what the member knows, under the same lock, which is never held across I/O.
type Facts struct {
	*member.Facts
	Clock func() election.Instant

	Settings
	RawConfig json.RawMessage // the dynamic configuration that counts
	Snapshot  dcs.Snapshot    // of the store
	kept      kept

	// Observation is the own server at the last look, optime what the leader had published then.
	Observation postgres.Observation
	said        postgres.Observation // its last answer
	Optime      election.LSN
	listens     listening // of AnsweredBy
	// RestoreSince is the first look in a row that found the startup process in its restore_command; zero: the last did not.
	RestoreSince election.Instant
	Restored     Standstill // of a standby that reads the archive
	// reloadAsked: somebody asked for a reload, and the server has not done it yet.
	reloadAsked bool
	senders     senders
	slots       slotFacts
}

// Settings are the configuration in force: this member's file, the cluster's document, and what both come to for the server.
type Settings struct {
	Config    *config.Config
	Dynamic   config.Dynamic
	Effective config.EffectivePostgres
}

// CurrentSettings is a copy of them.
func (f *Facts) CurrentSettings() *Settings {
	f.Lock()
	defer f.Unlock()
	s := f.Settings
	return &s
}

// With calls fn with the lock held.
func (f *Facts) With(fn func(*Facts)) {
	f.Lock()
	defer f.Unlock()
	fn(f)
}

// seen is the server at the last look.
func (f *Facts) seen() *postgres.Observation {
	f.Lock()
	defer f.Unlock()
	o := f.Observation
	return &o
}

// answers says that the server answered then.
func (f *Facts) answers() bool {
	f.Lock()
	defer f.Unlock()
	return f.Answering
}

// Alive says that the server answers, be it with an error.
func (f *Facts) Alive() bool {
	f.Lock()
	defer f.Unlock()
	return f.Lives()
}

// StoreSnapshot is the store as it was last seen.
func (f *Facts) StoreSnapshot() dcs.Snapshot {
	f.Lock()
	defer f.Unlock()
	return f.Snapshot
}

// detail says what the running job does at the moment.
func (f *Facts) detail(what string) {
	f.Lock()
	defer f.Unlock()
	f.Job.Detail = what
}

// MemberKeyRevision is that of the own member key as it was written last.
func (f *Facts) MemberKeyRevision() int64 {
	f.Lock()
	defer f.Unlock()
	return f.KeyRevision
}

// StopUnlessPaused has the agent stop its server, unless that is paused, before it ends.
func (f *Facts) StopUnlessPaused() {
	f.Lock()
	defer f.Unlock()
	f.Stopping = !f.Dynamic.Pause
}

// retry forgets how the last job of a kind came out: what it failed by is mended.
func (f *Facts) retry(kind election.JobKind) {
	f.Lock()
	defer f.Unlock()
	f.ForgetResult(kind)
}

// SetConfig makes a local or a dynamic configuration, or both, the ones in force.
func (f *Facts) SetConfig(c *config.Config, d config.Dynamic) {
	f.Config, f.Dynamic = c, d
	f.Effective = config.Effective(c, d)
	f.Self = selfOf(c)
	own := d // it may lead on, with the slots that it has
	own.SynchronousMode, own.FailsafeMode, own.StandbyCluster = d.WrittenMode, d.WrittenFailsafe, nil
	f.Configure(policyOf(c, d, f.Effective), member.Kept{
		Sync: ownSync(syncPolicyOf(own), f.Effective), FailsafeMode: own.FailsafeMode, Slots: slotPolicy(own, f.Effective.Parameters),
	}, f.Clock())
	if c.Bootstrap != nil && c.Bootstrap.StandbyCluster && !f.Policy.StandbyCluster {
		f.Self.MayBootstrap = false // an empty cluster in place of the copy that the file describes
	}
	f.SafetyMargin = func(ttl time.Duration) time.Duration { return config.Margin(ttl, c.Pgha.SafetyMargin) }
}

func selfOf(c *config.Config) election.Self {
	s := election.Self{Name: c.Name, APIURL: APIURL(c), Tags: dcs.DecodeTags(c.Tags), MayBootstrap: c.Bootstrap != nil}
	if c.Pgha.Kubernetes.RoleLabel != "" {
		s.Pods = strings.TrimRight(c.Name, "0123456789")
	}
	return s
}

// policyOf is the effective configuration as decisions see it.
func policyOf(c *config.Config, d config.Dynamic, e config.EffectivePostgres) election.Policy {
	methods := e.ReplicaMethods
	if archiveAlone(d) {
		methods = e.RemoteMethods
	}
	return election.Policy{
		TTL:                 d.TTL,
		Margin:              config.Margin(d.TTL, c.Pgha.SafetyMargin),
		LoopWait:            d.LoopWait,
		MaximumLag:          uint64(max(0, d.MaximumLagOnFailover)),
		CheckTimeline:       d.CheckTimeline,
		PrimaryStartTimeout: d.PrimaryStartTimeout,
		UseRewind:           e.UsePgRewind,
		MayRestore:          slices.ContainsFunc(methods, config.ReplicaMethod.Sourceless),
		Pause:               d.Pause,
		StandbyCluster:      d.StandbyCluster != nil,
		Remote:              remoteOf(d.StandbyCluster),
		GivesUp:             givesUp(d.StandbyCluster),
		UseSlots:            e.UseSlots,
		Slots:               slotPolicy(d, e.Parameters),
		FailsafeMode:        d.FailsafeMode,
		Sync:                ownSync(syncPolicyOf(d), e),
	}
}

// ownSync adds the user's own setting, which counts where there is no synchronous mode.
func ownSync(p election.SyncPolicy, e config.EffectivePostgres) election.SyncPolicy {
	if p.Mode == election.SyncOff {
		// What cannot be read shows as foreign in the server, and is left alone for that.
		p.Own, _ = postgres.ParseSyncText(e.Parameters[postgres.SyncNamesSetting])
	}
	return p
}

// syncPolicyOf is the part of the synchronous modes.
func syncPolicyOf(d config.Dynamic) election.SyncPolicy {
	p := election.SyncPolicy{
		Strict: d.SynchronousModeStrict, Nodes: d.SynchronousNodeCount,
		MaximumLag: uint64(max(0, d.MaximumLagOnSyncnode)), Silence: d.TakeoverSilence, TimeOnly: d.TakeoverTimeOnly,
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

// reloaded says which event it is that the server has read its files: they changed, or somebody asked for a reload.
func (f *Facts) reloaded(changed bool) []callback.Event {
	f.Lock()
	defer f.Unlock()
	asked := f.reloadAsked
	f.reloadAsked = false
	if !changed && !asked {
		return nil
	}
	return []callback.Event{{Action: "on_reload", Role: f.Policy.PublishedRole(&f.Local, f.Leader().Held())}}
}

// Standstill is since when replay has not moved.
type Standstill struct {
	at    election.LSN
	Since election.Instant
}

// APIURL is where a member's REST interface is, as members/<name> shows it.
func APIURL(c *config.Config) string {
	scheme := "http"
	if c.RestAPI.TLS() {
		scheme = "https"
	}
	return scheme + "://" + c.RestAPI.ConnectAddress + "/patroni"
}

// keepIdentity is a configuration that was read again, with what a life of the agent never changes: who it is, for its lease,
// its keys and its server go by that. The next life does, and takes along what bears the old name (dcs.RewriteLeader).
func keepIdentity(old, next *config.Config) *config.Config {
	c := *next
	c.Name, c.Scope, c.Namespace, c.PostgreSQL.DataDir = old.Name, old.Scope, old.Namespace, old.PostgreSQL.DataDir
	c.RestAPI = old.RestAPI // until NoteRest
	return &c
}

// Reload applies a configuration file that was read again, and has the server's files and the member key rewritten.
func (f *Facts) Reload(c *config.Config) {
	f.Lock()
	defer f.Unlock()
	f.listens.keep(f.Config.PostgreSQL)
	f.SetConfig(keepIdentity(f.Config, c), f.Dynamic)
	f.RequestReload() // its certificates and included files may have changed, too
	f.reloadAsked = f.Local.Server == election.ServerRunning
	f.InvalidateMemberKey()
}
