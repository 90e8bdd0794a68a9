package member

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// Facts is the state that several parts of a member, or the member and its host, have in common. All fields and methods
// require Options.FactsLock, which the comments in this package call "the lock".
type Facts struct {
	// Self and Policy are the configuration in effect.
	Self       election.Self
	Policy     election.Policy
	configured election.Policy
	kept       PrimaryPolicy
	// SafetyMargin returns the safety margin for a lease TTL.
	SafetyMargin func(ttl time.Duration) time.Duration

	// Known is the last observed content of the consensus store. storeErr is the last error, or empty if the store is
	// reachable.
	Known    election.Store
	storeErr string
	// StateMachine holds the state of the member's lease and of the leader lease.
	lease.StateMachine

	// Local is the last observation of the local server. Upstream is the member that it is configured to follow.
	Local      election.Local
	Upstream   Upstream
	followedAt election.Instant // when Upstream last changed
	SlotMemory SlotMemory
	Responses
	unhealthy serverFaults
	// backoff counts the recent failovers and restarts that a timeout has caused.
	backoff election.FailoverBackoff
	// walMovedAt is the time of the last observation that found a new WAL position.
	walMovedAt election.Instant
	// failedUpstream is the last standby from which this one could not stream.
	failedUpstream election.MemberSince
	// AppliedConfig is the revision of the dynamic configuration in the server's files, or zero after InvalidateConfig.
	AppliedConfig int64
	invalidated   bool // since the view of the running or next applyConfig was taken
	// unread is set while the server has not reloaded the written files. restartPending is set if some of the changes
	// require a restart.
	unread, restartPending bool

	sync     syncFacts
	freeze   election.Freeze
	noVote   bool // no vote of a previous agent process or data directory can still arrive
	Promises Promises

	// keyStale forces a rewrite of the member key. keyRevision is the revision of its last confirmed write.
	keyStale    bool
	keyRevision int64

	// Job is the running job. Doing is the member state that the job publishes, or empty if it has none.
	Job     election.Job
	Doing   election.MemberState
	Results election.Results
	// commands are the pending requests of an operator.
	commands      []election.Command
	probes        election.Probes
	stopping      bool
	stopRequested election.Instant
}

// Upstream is the member that a server is configured to follow. The zero value means none. It is persisted in the state
// directory.
type Upstream struct {
	Name       string `json:"name"`
	ConnURL    string `json:"conn_url"`
	StreamName string `json:"stream_name,omitempty"` // application_name for streaming; empty for the member name
}

// MarginOf returns the safety margin of a leader lease, based on the TTL of that lease even if the configured TTL has
// changed since. Without a leader lease it uses the configured TTL.
func (f *Facts) MarginOf(leadership election.LeaderLease) time.Duration {
	ttl := f.Policy.TTL
	if leadership.Held() && leadership.TTL > 0 {
		ttl = leadership.TTL
	}
	return f.SafetyMargin(ttl)
}

// offering reports whether this standby has offered its lease for a handover. The leader key may be attached to that
// lease at any moment, so the lease must not be replaced.
func (f *Facts) offering() bool {
	_, offered := f.Known.Cluster.Offer(f.Self.Name)
	return offered && !f.Leader().Held()
}

// PrimaryPolicy is the part of the policy that a primary retains while its cluster is being converted to a standby
// cluster, so that its commits keep their durability guarantees.
type PrimaryPolicy struct {
	Sync         election.SyncPolicy
	FailsafeMode bool
	Slots        election.SlotPolicy
}

// Configure puts a policy into effect at now. kept applies only to a standby cluster.
func (f *Facts) Configure(p election.Policy, kept PrimaryPolicy, now election.Instant) {
	if f.configured.Pause && !p.Pause {
		f.Known.ResumedAt = now
	}
	f.configured = p
	f.kept = kept
	f.updatePolicy()
}

// updatePolicy derives the effective policy from the configured one and the server's role.
func (f *Facts) updatePolicy() {
	f.Policy = f.configured
	if k := &f.kept; f.Policy.StandbyCluster && f.Local.Role == pgstate.RolePrimary {
		f.Policy.Sync = k.Sync
		f.Policy.FailsafeMode = k.FailsafeMode
		f.Policy.Slots = k.Slots
	}
}

// StoreErr returns the last error of the consensus store, or "" if it is reachable.
func (f *Facts) StoreErr() string { return f.storeErr }

// Unread reports whether the server has yet to reload its configuration files.
func (f *Facts) Unread() bool { return f.unread }

// Freeze returns the state of this member's freeze and vote.
func (f *Facts) Freeze() election.Freeze { return f.freeze }

// KeyRevision returns the revision of the last confirmed write of the member key.
func (f *Facts) KeyRevision() int64 { return f.keyRevision }

// Probes returns the last round of probes of the other members.
func (f *Facts) Probes() election.Probes { return f.probes }

// Stopping reports whether the member is shutting down.
func (f *Facts) Stopping() bool { return f.stopping }

// Backoff returns the recent failovers and restarts that a timeout has caused.
func (f *Facts) Backoff() election.FailoverBackoff { return f.backoff }

// The methods in this section are the changes to Facts that the agent may request.

// RequestStop starts an orderly shutdown that was requested at now.
func (f *Facts) RequestStop(now election.Instant) {
	f.stopping = true
	f.stopRequested = now
}

// InvalidateConfig has the server's configuration files written again.
func (f *Facts) InvalidateConfig() { f.AppliedConfig, f.invalidated = 0, true }

// RequestReload has the server's configuration files written again, and reloaded even if they are unchanged.
func (f *Facts) RequestReload() {
	f.InvalidateConfig()
	f.unread = true
}

// InvalidateMemberKey has the member key written again.
func (f *Facts) InvalidateMemberKey() { f.keyStale = true }

// AddCommand queues an operator's command for the next decision.
func (f *Facts) AddCommand(c election.Command) { f.commands = append(f.commands, c) }

// ForgetResult discards the result of the last job of a kind, so that the next one starts without a backoff.
func (f *Facts) ForgetResult(kind election.JobKind) { f.Results = f.Results.Without(kind) }

// SetStopping starts or cancels a shutdown without recording a request.
func (f *Facts) SetStopping(stopping bool) { f.stopping = stopping }

// RecoverFreeze continues the freeze of the previous agent process.
func (f *Facts) RecoverFreeze(z election.Freeze) { f.freeze = z }

// ConfirmNoVote records that no unknown vote of a previous agent process or data directory can still arrive.
func (f *Facts) ConfirmNoVote() { f.noVote = true }
