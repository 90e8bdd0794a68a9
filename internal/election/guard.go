package election

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// guarded checks the safety invariants on a finished plan, independently of the rules that produced it. A plan that
// violates one is replaced by an empty plan whose reason describes the violation. The cluster is left unchanged, and
// the fencer's deadline still applies.
func guarded(v *View, p Plan) Plan {
	if why := violation(v, p); why != "" {
		return Plan{
			Rule:    ruleRefused,
			Problem: true,
			Reason:  fmt.Sprintf("safety check rejected the plan of rule %s (please report this bug): %s", p.Rule, why),
		}
	}
	return p
}

// Violation returns the safety invariant that a plan violates, or "". It is exported so that the simulator and the
// model checker can test mutated plans.
func Violation(v View, p Plan) string { return violation(&v, p) }

func violation(v *View, p Plan) string {
	jobs := 0
	for _, a := range p.Actions {
		if IsJob(a) {
			jobs++
		}
		if why := actionViolation(v, a); why != "" {
			return why
		}
	}
	if jobs > 1 {
		return "refusing to start more than one job"
	}
	if jobs == 1 && v.Job.Kind != JobNone {
		return "refusing to start a job while another is running"
	}
	return ""
}

// actionViolation checks one action. It is a flat list so that the invariants can be reviewed together.
func actionViolation(v *View, a Action) string {
	why := cmp.Or(supersededViolation(v, a), upgradeViolation(v, a), restoreViolation(v, a), syncViolation(v, a),
		formerPrimaryViolation(v, a), lostWALViolation(v, a), confirmedViolation(v, a))
	if why != "" {
		return why
	}
	switch a := a.(type) {
	case Promote, StartPrimary:
		return madeWritableViolation(v)
	case RestartServer:
		if v.Local.Role == pgstate.RolePrimary {
			return madeWritableViolation(v)
		}
	case HandOver:
		if w := writableViolation(v); w != "" {
			return w
		}
		if a.Candidate == "" || a.Candidate == v.Self.Name {
			return "refusing to hand over: the candidate is empty or is this member"
		}
	case StepDown, StayPrimary:
		return stepDownViolation(v, a)
	case StopServer:
		return stopViolation(v, a)
	case ReleaseLeader, ForgetLeader:
		return releaseViolation(v, a)
	case ReleaseAbandonedKey:
		return abandonedViolation(v, a)
	case Resign:
		return resignViolation(v)
	case AcquireLeader:
		return acquireViolation(v)
	case RestoreLeaderKey:
		return restoreKeyViolation(v, a)
	case AdoptHandOver:
		l := &v.Store.Cluster.Leader
		onOwnLease := l.Present && v.Lease != 0 && l.Lease == v.Lease
		if !onOwnLease || l.ModRevision != a.Revision {
			return "refusing to adopt the leader key: it is not attached to this agent's lease"
		}
	case DeleteUnleasedKey:
		if l := v.Store.Cluster.Leader; l.Lease != 0 || l.ModRevision != a.Revision {
			return "refusing to delete the leader key: a member may hold it"
		}
	case WriteInitialize:
		return adoptionViolation(v)
	case WriteFailsafe:
		if v.LeaderLease.Promised > v.LeaderLease.Sent || v.Failsafe.InFlight || v.Failsafe.FencerUnconfirmed {
			return "refusing to change the failsafe set: the leader lease relies on the promises of its members"
		}
	case Clone:
		return cmp.Or(cloneViolation(v, a), damagedSourceViolation(v, a.Source))
	case Rewind:
		return cmp.Or(rewindViolation(v, a), damagedSourceViolation(v, a.Source))
	case Bootstrap:
		if v.Policy.StandbyCluster != (a.From.Name != "") {
			return "refusing to bootstrap: the source does not match the standby_cluster configuration"
		}
		return bootstrapViolation(v)
	case ClaimBootstrap:
		return bootstrapViolation(v)
	case SetSlots:
		return cmp.Or(slotsViolation(v, a), unarchivedViolation(v, a.SlotChanges))
	case ReleaseSlots:
		return cmp.Or(retentionViolation(v, a), unarchivedViolation(v, pgstate.SlotChanges{Release: a.Slots}))
	default: // the other actions cannot enable writes, destroy data or release the leader lease
	}
	return ""
}

// releaseViolation checks that no other member can lead while this server can write.
func releaseViolation(v *View, a Action) string {
	_, forgets := a.(ForgetLeader)
	cannotWrite := v.Local.Server == ServerDown || readOnlyStandby(v)
	switch {
	case cannotWrite || forgets && v.Policy.Pause:
		return ""
	case forgets:
		return "refusing to drop the leader lease: the server is not proven down"
	}
	return "refusing to release the leader key: the server is not proven down"
}

// bootstrapViolation checks that neither the cluster nor local data exists.
func bootstrapViolation(v *View) string {
	switch {
	case v.Store.Cluster.Initialize.State == BootstrapDone || v.Store.Cluster.Leader.Present:
		return "refusing to bootstrap: the cluster already exists"
	case !fillable(v):
		return "refusing to bootstrap: the data directory is not empty"
	}
	return ""
}

// ReadOnlyStandby reports whether the server is a running standby in a standby cluster and is not being promoted.
func ReadOnlyStandby(v View) bool { return readOnlyStandby(&v) }

func readOnlyStandby(v *View) bool {
	inRecovery := v.Local.Server == ServerRunning && v.Local.Role == pgstate.RoleStandby
	return v.Policy.StandbyCluster && inRecovery && !v.Fencer.Promoted
}

// adoptionViolation checks the creation of a cluster from existing data.
func adoptionViolation(v *View) string {
	r := &v.Local.Remote
	comparedRecently := r.At != 0 && v.Now-r.At <= time.Minute
	matchesRemote := comparedRecently && !r.Diverged && r.Behind == 0
	if v.Policy.StandbyCluster && v.LeaderLease.Revision == 0 && !matchesRemote {
		return "refusing to form a standby cluster: the data has not been compared with the remote cluster"
	}
	if v.Policy.StandbyCluster && v.LeaderLease.Revision == 0 &&
		slices.ContainsFunc(v.Store.Cluster.Members, func(m Member) bool {
			return m.Name != v.Self.Name && slices.Contains([]string{"primary", "promoted", "demoted"}, m.Role)
		}) {
		return "refusing to form a standby cluster: another member has a former primary's data"
	}
	return ""
}

// madeWritableViolation is like writableViolation, and also forbids promoting or starting a primary in a standby
// cluster.
func madeWritableViolation(v *View) string {
	if v.Policy.StandbyCluster {
		return "refusing to make the server writable: this is a standby cluster"
	}
	return writableViolation(v)
}

// syncViolation checks the invariants of the synchronous modes (guard_sync.go).
func syncViolation(v *View, a Action) string {
	switch a := a.(type) {
	case WriteSync:
		return writeSyncViolation(v, a.State)
	case SetSync:
		return settingViolation(v, a.Setting)
	case DeleteSync:
		if v.LeaderLease.Revision == 0 || v.Policy.Sync.Mode != SyncOff {
			return "refusing to delete the sync key: synchronous mode is on, or this member is not the leader"
		}
	case QuorumFailover:
		return quorumFailoverViolation(v, a)
	case AcquireLeader:
		return acquireSyncViolation(v, a)
	case Promote:
		return promoteViolation(v, a.Sync)
	case StartPrimary:
		if v.Local.Sync.Known {
			return promoteViolation(v, v.Local.Sync.Setting)
		}
	case HandOver:
		return handOverSyncViolation(v, a)
	case FreezeServer:
		if v.LeaderLease.Revision != 0 || v.Local.Role == pgstate.RolePrimary {
			return "refusing to freeze a leader or a primary"
		}
		if !v.frozen() && v.Store.Cluster.Leader.Present && v.streamsFromLeader() && !v.heartbeatsLost() {
			return "refusing to freeze: the leader responds, and this standby streams from it"
		}
	case CastVote:
		return voteViolation(v, a.Vote)
	case WithdrawVote:
		return withdrawViolation(v, a)
	case Thaw:
		return thawViolation(v)
	case Rewind, Clone, ReuseData:
		return boundViolation(v)
	case Follow:
		if a.Upstream != "" {
			return boundViolation(v)
		}
	case StartStandby:
		if a.Upstream != "" {
			return boundViolation(v)
		}
	default: // the other actions affect neither commits nor votes
	}
	return ""
}

// writableViolation checks that a writable server has the leader key at its own revision, a lease outside its safety
// margin and a live fencer.
func writableViolation(v *View) string {
	switch {
	case v.LeaderLease.Revision == 0:
		return "refusing to make the server writable: this member has no leader lease"
	case v.Store.Cluster.Leader.Present && v.Store.Cluster.Revision > v.LeaderLease.Revision &&
		v.Store.Cluster.Leader.ModRevision != v.LeaderLease.Revision:
		return "refusing to make the server writable: another member holds the leader key"
	case max(v.LeaderLease.Sent, v.LeaderLease.Promised)+v.LeaderLease.TTL-v.Now <= 2*guardMargin(v):
		return "refusing to make the server writable: the lease is within its safety margin"
	case !v.Fencer.Alive:
		return "refusing to make the server writable: the fencer is not responding"
	case v.Local.SystemID != "" && v.Store.Cluster.Initialize.State == BootstrapDone &&
		v.Local.SystemID != v.Store.Cluster.Initialize.SystemID:
		return "refusing to make the server writable: it has a different system identifier"
	}
	return ""
}

// stopViolation protects a leader's unresponsive server, which may only be slow. It is restarted only after a stall has
// timed out. It is stopped only when an operator requests another leader, and in a synchronous cluster only if the
// voters verify the candidate.
func stopViolation(v *View, a StopServer) string {
	f := v.Store.Cluster.Failover
	unresponsiveLeader := v.LeaderLease.Revision != 0 && v.Local.Server == ServerUnresponsive
	switch {
	case !unresponsiveLeader || v.Stopping || v.Local.SystemID != v.Store.Cluster.Initialize.SystemID:
		return ""
	case a.Stalled && !a.ReleaseAfter && v.processHangs():
		return ""
	case f.Candidate == "" || f.Candidate == v.Self.Name:
		return "refusing to stop the leader's unresponsive server: no other candidate was requested"
	case v.Store.Cluster.Sync.Leader != "" && f.Leader == "":
		return "refusing to stop the synchronous leader: the candidate may lack acknowledged commits"
	case !a.ReleaseAfter:
		return "refusing to stop the leader's server for a failover without releasing the key"
	}
	return ""
}

// guardMargin returns the configured margin, raised to the floor for the granted TTL.
func guardMargin(v *View) time.Duration {
	return max(v.Policy.Margin, v.LeaderLease.TTL/8+300*time.Millisecond)
}

func acquireViolation(v *View) string {
	vacancy := v.Store.Vacancy
	rollback := &v.Store.Rollback
	recentRollback := rollback.At != 0 &&
		v.Now-rollback.At < max(v.Policy.TTL, rollback.LeaderEpoch.TTL)+v.Policy.Margin
	switch {
	case v.Store.Cluster.Leader.Present:
		return "refusing to acquire the leader key: it still exists"
	case v.LeaderLease.Revision != 0 && v.Store.Cluster.LeaderEpoch.ModRevision > v.LeaderLease.Revision &&
		v.Store.Cluster.LeaderEpoch.Holder != v.Self.Name:
		return "refusing to recreate the leader key: another member has held it since"
	case v.LeaderLease.Held() &&
		v.Now < max(v.LeaderLease.Sent, v.LeaderLease.Promised)+v.LeaderLease.TTL-2*guardMargin(v):
		return "" // this member's key was deleted while its lease is valid
	case recentRollback && (v.outdated() || v.Fencer.Revision != v.Store.Cluster.LeaderEpoch.ModRevision):
		return "refusing to acquire the leader key: the consensus store was rolled back and its lease information is unreliable"
	case vacancy.Since != 0 &&
		v.Now-vacancy.Since >= max(v.Policy.TTL, v.Store.Cluster.LeaderEpoch.TTL)+v.Policy.Margin:
		return ""
	case vacancy.Replaced:
		return "refusing to acquire the leader key: the consensus store was replaced and its lease information is unreliable"
	case v.Store.Cluster.Release.LeaderRevision != 0 && v.Store.Cluster.Release.LeaderRevision >= vacancy.Revision &&
		v.Store.Cluster.Release.ModRevision > v.Store.Cluster.LeaderEpoch.ModRevision:
		return ""
	case vacancy.Lease != 0 && vacancy.LeaseExpired == pgstate.Yes:
		return ""
	case vacancy.Patroni != "" && vacancy.Revision > v.Store.Cluster.LeaderEpoch.ModRevision &&
		v.Probes.StartedAt >= vacancy.Since && unconfirmedPatronis(v) == 0:
		return "" // Patroni held the key, and every Patroni member has since reported being a standby
	case v.Fencer.Revision != 0 && v.Fencer.Revision == v.Store.Cluster.LeaderEpoch.ModRevision &&
		v.Store.Cluster.LeaderEpoch.Holder == v.Self.Name &&
		(vacancy.Revision == 0 || vacancy.Revision == v.Fencer.Revision) && v.Local.Role == pgstate.RolePrimary:
		return "" // this server was the former holder
	case v.Local.Role == pgstate.RolePrimary && v.Store.Cluster.LeaderEpoch.Holder != v.Self.Name &&
		lastPromoted(v) == v.Self.Name:
		return "" // likewise, when Patroni managed this server
	case v.Store.Cluster.LeaderEpoch.Epoch == 0 && v.Store.Cluster.Status.ModRevision == 0 && vacancy.Revision == 0:
		return ""
	}
	return "refusing to acquire the leader key: the last lease may not have expired"
}

// lastPromoted returns the member that created this server's timeline, or "" if a newer timeline or leader is known.
// Timeline 1 is not created by a promotion.
func lastPromoted(v *View) string {
	c := &v.Store.Cluster
	name := ""
	if v.Local.Timeline == 1 {
		name = v.Self.Name
	}
	for _, r := range c.History {
		name = r.NewLeader
		if r.Timeline >= v.Local.Timeline {
			return ""
		}
	}
	if c.LeaderEpoch.ModRevision > c.HistoryRev {
		return c.LeaderEpoch.Holder
	}
	if seen := v.Store.LastLeader; seen != "" && seen != name {
		return "" // that leader may have been promoted since
	}
	return name
}

// unconfirmedPatronis counts the Patroni members, including the former holder, that did not report being a standby in
// the last probe. A server that is down is accepted if a switchover took the key from Patroni and this member has all
// published WAL.
func unconfirmedPatronis(v *View) (n int) {
	names := []string{v.Store.Vacancy.Patroni}
	for _, m := range v.Store.Cluster.Members {
		if !m.IsPgha() && m.Name != v.Self.Name {
			names = append(names, m.Name)
		}
	}
	for _, name := range names {
		a, ok := v.Probes.Response(name)
		requested := v.Store.Cluster.Failover.Leader == v.Store.Vacancy.Patroni &&
			v.Store.Cluster.Status.Optime <= v.Local.LSN
		reportsStandby := ok && a.Role == pgstate.RoleStandby
		if !reportsStandby || !a.Responded && !requested {
			n++
		}
	}
	return n
}

// destroyViolation checks that data is removed or overwritten only on a member without a leader lease, and only while
// another member is known to lead the same system.
func destroyViolation(v *View, source string) string {
	c := &v.Store.Cluster
	leader, ok := c.Member(c.Leader.Name)
	switch {
	case v.LeaderLease.Held():
		return "refusing to overwrite data: this member holds the leader key"
	case !c.Leader.Present || c.Leader.Name == v.Self.Name || !ok:
		return "refusing to overwrite data: no other member is known to be the leader"
	case leader.State != StateRunning:
		return "refusing to overwrite data: the leader is not running"
	case source == "" || source == v.Self.Name:
		return "refusing to overwrite data: the source is not another member"
	case v.Local.Data == DataCluster && v.Local.Divergence == DivergenceOtherSystem &&
		v.Local.DivergenceFor == c.Leader.ModRevision && !c.Outdates(v.Local.SystemID):
		return "refusing to overwrite data: the source has a different system identifier"
	case v.Local.Role == pgstate.RolePrimary && v.Local.Server == ServerRunning:
		return "refusing to overwrite data: the server is a running primary"
	case v.Local.Role == pgstate.RoleUnknown && v.Local.Server != ServerDown && !v.Local.Signal:
		return "refusing to overwrite data: the server's role is unknown"
	case v.Local.Data == DataUnknown || v.Local.Data == DataForeign || v.Local.Data == DataUnreadable:
		return "refusing to overwrite data: the content of the data directory is unknown"
	}
	return ""
}

func rewindViolation(v *View, a Rewind) string {
	if a.Source == pgstate.RemoteCluster && v.LeaderLease.Revision != 0 {
		return remoteViolation(v, a.ConnURL, DivergenceRewind)
	}
	if w := destroyViolation(v, a.Source); w != "" {
		return w
	}
	if v.Local.Data != DataCluster || v.Local.Divergence != DivergenceRewind {
		return "refusing to rewind: the data is not known to have diverged"
	}
	return ""
}

// cloneFromBackupViolation checks a clone without a source, which restores a backup.
func cloneFromBackupViolation(v *View) string {
	hasLeader := v.LeaderLease.Held() || v.Store.Cluster.Leader.Present
	hasData := v.Local.Data != DataEmpty && v.Local.Data != DataPartial
	if hasLeader || v.Local.Server != ServerDown || hasData {
		return "refusing to restore a backup: there is a leader, or the data directory is in use"
	}
	if v.Local.NewCluster && !v.Policy.StandbyCluster && v.Store.Cluster.LeaderEpoch.Holder == v.Self.Name {
		return "refusing to restore a backup over the cluster that this member bootstrapped"
	}
	return ""
}

func cloneViolation(v *View, a Clone) string {
	if a.Source == "" {
		return cloneFromBackupViolation(v)
	}
	if c, _ := v.command(CommandReinit); a.Source == pgstate.RemoteCluster && c.FromRemote {
		return rebuildViolation(v, a.ConnURL)
	}
	if a.Source == pgstate.RemoteCluster {
		return remoteViolation(v, a.ConnURL, DivergenceRewind, DivergenceClone)
	}
	if w := destroyViolation(v, a.Source); w != "" {
		return w
	}
	c := &v.Store.Cluster
	leader, _ := c.Member(c.Leader.Name)
	src, ok := c.Member(a.Source)
	runningStandby := ok && src.State == StateRunning && src.Role != "primary"
	followsLeader := runningStandby && src.Timeline == leader.Timeline
	if a.Source != leader.Name && !followsLeader {
		return "refusing to clone: the source does not follow the leader"
	}
	if v.Local.Data == DataEmpty || v.Local.Data == DataPartial {
		return ""
	}
	if a.Partial {
		return "refusing to treat a complete data directory as an unfinished clone"
	}
	if c.Outdates(v.Local.SystemID) {
		return ""
	}
	in := v.Store.Cluster.Initialize
	if v.Local.SystemID != "" && in.State == BootstrapDone && v.Local.SystemID != in.SystemID {
		return "refusing to overwrite data: the data directory has a different system identifier"
	}
	_, requested := v.command(CommandReinit)
	diverged := v.Local.Divergence == DivergenceClone || v.Local.Divergence == DivergenceRewind
	unusable := v.Result(JobStart).Class == ClassData && v.Local.Server == ServerDown
	rewindable := v.diverged() == DivergenceRewind && v.Policy.UseRewind && !leader.Damaged() && !mayHoldAcknowledged(v)
	untried := rewindable && v.Result(JobRewind).Class == ClassPeer && v.Local.Reuse.Mismatch == ""
	switch {
	case untried && !requested && !unusable:
		return "refusing to overwrite data: pg_rewind has only failed to reach its source"
	case requested || diverged || unusable:
		return ""
	case v.Local.Reuse.Mismatch == "":
		return "refusing to overwrite data: it is not known to be unusable"
	case !v.otherStandbyWorks():
		return "refusing to overwrite data: this is the last standby"
	}
	return ""
}

// slotsViolation checks slot removals, which also release the WAL that the slot's consumer needs. A slot is dropped
// only if pgha manages it, it is not in use, and no member that streams from this server needs it.
func slotsViolation(v *View, a SetSlots) string {
	if len(a.Release) > 0 {
		return "refusing to release replication slots as part of a regular update"
	}
	for _, name := range a.Drop {
		i := slices.IndexFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Name == name })
		if i < 0 {
			return "refusing to drop a replication slot that has not been observed"
		}
		s := v.Local.Slots[i]
		m, departedAt := v.Store.SlotUser(name)
		recreated := slices.ContainsFunc(a.Create, func(w pgstate.WantedSlot) bool { return w.Name == name })
		otherMember := m != nil && departedAt == 0 && m.Name != v.Self.Name
		inUse := s.Active || s.Temporary
		idleFailoverSlot := s.Failover && !s.Synced && !inUse && v.Policy.Slots.Synced
		w, wanted := v.wantedSlot(name)
		idleCopy := !s.Physical && !s.Synced && !inUse && !wanted && v.Local.OwnsSlot(name) && v.runningFollower()
		switch {
		case v.Policy.Pause:
			return "refusing to drop a replication slot while the cluster is paused"
		case idleFailoverSlot && !v.LeaderLease.Held() && v.Store.Cluster.Status.position(name) != 0:
			continue // the leader has the slot, and PostgreSQL synchronizes it from there
		case idleCopy && v.undeclaredCopy(&s):
			if why := copyViolation(v, &s); why != "" {
				return why
			}
		case inUse || v.leftToPostgres(&s):
			return "refusing to drop a replication slot that is in use or managed by PostgreSQL"
		case wanted && w.Logical() && w.Fits(&s) && (!s.Lost() || v.LeaderLease.Held()):
			return "refusing to drop a configured logical slot that is not an invalidated copy"
		case m == nil && !recreated && !slices.Contains(v.Local.SlotsCreated, name):
			return "refusing to drop an unmanaged replication slot"
		case !otherMember || m.Tags.NoStream || m.State == StateKept || recreated:
		case m.Tags.ReplicateFrom == v.Self.Name || m.Tags.ReplicateFrom == "" && v.LeaderLease.Held():
			return "refusing to drop the replication slot of a member that streams from this server"
		}
	}
	return ""
}

// copyViolation checks that a standby's valid copy of an undeclared slot is dropped only if the current leader has a
// valid slot of that name, or reports none as lost.
func copyViolation(v *View, s *pgstate.Slot) string {
	c := &v.Store.Cluster
	switch {
	case c.Status.ModRevision <= c.LeaderEpoch.ModRevision:
		return "refusing to drop the copy of a logical slot before the leader has published its slots"
	case slices.Contains(c.Status.UnmanagedSlots, s.Name) && c.Status.LogicalSlot(s.Name).Name == "":
		return "refusing to drop the copy of a logical slot that the leader has lost"
	}
	return ""
}

// retentionViolation checks that WAL is released only to protect the volume, and only if its consumer can be cloned
// again or has its slot on the leader.
func retentionViolation(v *View, a ReleaseSlots) string {
	l := &v.Local
	for _, s := range a.Slots {
		m, _ := v.Store.SlotUser(s.Name)
		onLeader := l.Role == pgstate.RoleStandby && !v.LeaderLease.Held() &&
			(v.Store.Cluster.Status.position(s.Name) != 0 || slices.Contains(l.SlotsCopied, s.Name))
		switch {
		case !slices.Contains(l.Slots, s):
			return "refusing to release a replication slot that has not been observed"
		case l.WALSpace.FullAt == 0 || l.LSN+(l.LSN-min(s.RestartLSN, l.LSN)) <= l.WALSpace.FullAt:
			return "refusing to release a replication slot: it is not known to endanger the volume"
		case (m == nil || !s.Physical) && (!onLeader || s.Active || !v.Local.OwnsSlot(s.Name)):
			return "refusing to release a replication slot that is neither a member's nor a copy of the leader's"
		}
	}
	return ""
}

// This section checks that a server whose WAL may be damaged does not override the other copies (hazard 30).

// lostWALViolation checks one action.
func lostWALViolation(v *View, a Action) string {
	c := &v.Store.Cluster
	e := c.Sync.QuorumConfig
	led := e != nil && c.Sync.Leader == v.Self.Name && e.LeaderData == v.Local.DataID && len(e.Sets) > 0
	switch a := a.(type) {
	case StartPrimary:
		planned := v.Results.Of(JobEndUpgrade).At != 0
		if led && v.Local.CleanShutdown == pgstate.No && !v.Policy.Sync.TimeOnly && !planned {
			return "refusing to start the primary: its WAL was not compared with that of its voters after a crash"
		}
	case AcquireLeader:
		accepted := a.Restore != nil || a.Revert != nil || c.Failover.Candidate == v.Self.Name && c.Failover.Leader == ""
		if led && !accepted && voterHasLostWAL(v) {
			return "refusing to acquire the leader key: a voter has WAL that this member wrote and has lost"
		}
	case QuorumFailover:
		return restartedVotesViolation(v, a)
	case Rewind, Clone:
		_, requested := v.command(CommandReinit)
		r := &c.LeaderEpoch
		unchecked := r.Unchecked != 0 && r.Unchecked == v.Local.Timeline && r.Holder != v.Self.Name
		if unchecked && v.Local.Data == DataCluster && v.Local.LostBytes > 0 && cannotFollow(v.diverged()) &&
			!requested && !c.Outdates(v.Local.SystemID) {
			return "refusing to overwrite data: it has WAL that a quorum may have confirmed"
		}
	default: // the other actions neither choose a history nor discard WAL
	}
	return ""
}

// voterHasLostWAL reports whether a vote of the newest set is beyond this standby on the timeline of the last epoch.
func voterHasLostWAL(v *View) bool {
	c := &v.Store.Cluster
	set := lastWaiting(c.Sync.QuorumConfig.Sets)
	_, current := v.VotingQuorumConfig()
	return current && v.standby() && !v.Policy.StandbyCluster && slices.ContainsFunc(c.Votes, func(o Vote) bool {
		_, voter := set.Voter(o.Name)
		more := o.Timeline > v.Local.Timeline || o.Timeline == v.Local.Timeline && o.LSN > v.Local.LSN
		ownWAL := o.Timeline == c.LeaderEpoch.NextTimeline && endsRecord(o.LSN)
		return voter && o.LeaderRevision == c.LeaderEpoch.ModRevision && more && ownWAL
	})
}

// restartedVotesViolation checks that restarted voters alone do not decide while the last leader may still return.
func restartedVotesViolation(v *View, t QuorumFailover) string {
	c := &v.Store.Cluster
	last, r := c.LeaderEpoch.Holder, &t.LeaderEpoch
	notAhead := func(tl pgstate.Timeline, lsn pgstate.LSN) bool {
		return lsn != 0 && (tl < r.ParentTimeline || tl == r.ParentTimeline && lsn <= r.LSN)
	}
	p, _ := v.Probes.Response(last)
	vote, _ := c.Vote(last)
	compared := last == v.Self.Name || notAhead(p.Timeline, p.LSN) || notAhead(vote.Timeline, vote.LSN)
	if c.Sync.QuorumConfig == nil || compared || holdsFinalWAL(v) || waitedForLastLeader(v) >= v.Policy.TTL {
		return ""
	}
	set := lastWaiting(c.Sync.QuorumConfig.Sets)
	intact := 0
	for _, vote := range t.Votes {
		if _, voter := set.Voter(vote.Name); voter && !vote.Restarted {
			intact++
		}
	}
	if intact < set.Quorum {
		return "refusing quorum failover: it relies on a restarted voter, and the last leader's WAL is unknown"
	}
	return ""
}

// This section checks the invariants of standby clusters and of the transition to one.

// stepDownViolation checks that a primary steps down only for the configured remote cluster, and that only a primary
// removes standby_cluster from the configuration.
func stepDownViolation(v *View, a Action) string {
	l := &v.Local
	switch a := a.(type) {
	case StepDown:
		if !v.Policy.StandbyCluster || a.To != v.Policy.Remote || v.LeaderLease.Revision == 0 {
			return "refusing to step down: the target is not the configured remote cluster, or this member is not " +
				"the leader"
		}
	case StayPrimary:
		stoppedStandby := l.Server == ServerDown && l.Signal
		upButNotPrimary := l.Server != ServerDown && l.Role != pgstate.RolePrimary
		if stoppedStandby || upButNotPrimary {
			return "refusing to remove standby_cluster: the server is not a primary"
		}
	default:
	}
	return ""
}

// formerPrimaryViolation checks that a standby cluster leaves a former primary's data untouched until the remote
// cluster has all of its WAL or can still receive it, or until an operator discards it.
func formerPrimaryViolation(v *View, a Action) string {
	l := &v.Local
	_, requested := v.command(CommandReinit)
	switch a.(type) {
	case StartStandby, Rewind, Clone:
		confirmed := l.Remote.At != 0 && !l.Remote.Diverged
		followsInStandbyCluster := v.Policy.StandbyCluster && v.LeaderLease.Revision == 0
		stoppedPrimary := l.Data == DataCluster && l.Server == ServerDown && !l.Signal
		mayDiscard := requested || confirmed || v.lossAccepted()
		if followsInStandbyCluster && stoppedPrimary && !mayDiscard {
			return "refusing to discard a former primary's data: the remote cluster may lack some of it"
		}
	default:
	}
	return ""
}

// rebuildViolation checks that an operator's request replaces only a standby's data, and only from the configured
// source.
func rebuildViolation(v *View, connURL string) string {
	switch {
	case !ReadOnlyStandby(*v):
		return "refusing to overwrite data: the server is not a running standby of a standby cluster"
	case connURL != v.Policy.Remote.ConnURL:
		return "refusing to overwrite data: the source is not the configured remote cluster"
	}
	return ""
}

// remoteViolation checks that the leader of a standby cluster discards only data that diverged from the remote cluster,
// and never a primary's data or the only data in the cluster.
func remoteViolation(v *View, connURL string, found ...Divergence) string {
	l, others := &v.Local, slices.DeleteFunc(slices.Clone(v.Store.Cluster.Members),
		func(m Member) bool { return m.Name == v.Self.Name })
	switch {
	case !v.Policy.StandbyCluster || connURL == "" || connURL != v.Policy.Remote.ConnURL:
		return "refusing to overwrite data: this member holds the leader key"
	case l.Data != DataCluster || !slices.Contains(found, l.Divergence) || l.DivergenceFor != v.LeaderLease.Revision:
		return "refusing to overwrite data: it is not known to have diverged from the remote cluster"
	case len(others) > 0 && !slices.ContainsFunc(others, func(m Member) bool { return m.State == StateRunning }):
		return "refusing to overwrite data: no other member is running with data"
	case l.Server != ServerRunning || l.Role != pgstate.RoleStandby || v.Fencer.Promoted:
		return "refusing to overwrite data: the server is not a running standby"
	}
	return ""
}
