package election

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
)

// This section decides how a member rejoins the leader: by a start, a history comparison, pg_rewind or a clone.

// Timeouts and limits for rejoining. Safety does not depend on them.
const (
	// streamGrace is how long a standby may fail to stream before its history is compared.
	streamGrace = 2 * time.Second
	// compareInterval is how long a comparison that found no divergence stays valid while the standby is not streaming.
	// The leader may since have removed WAL that the standby needs.
	compareInterval = 30 * time.Second
	// rewindAttempts is the number of pg_rewind failures after which the directory is preserved and cloned again.
	rewindAttempts = 2
	// transientAttempts replaces rewindAttempts for local failures that may pass, such as a full disk.
	transientAttempts = 5
	// rewindFailureAge is how long a transient failure of pg_rewind shows that it is still impossible.
	rewindFailureAge = 15 * time.Second
	// checkpointTimeout is how long a rewind waits for the leader's first checkpoint. After that it proceeds, and falls
	// back to a clone.
	checkpointTimeout = 15 * scaled.Minute
	// minRetryWait and maxRetryWait bound the exponential backoff after failures.
	minRetryWait = time.Second
	maxRetryWait = time.Minute
	// startGrace is how long a standby whose upstream is unavailable may take to start. It is usually replaying local
	// WAL, which a restart would repeat.
	startGrace = 30 * time.Second
	// maxStoreRetryWait bounds the backoff if only the store was unresponsive.
	maxStoreRetryWait = 4 * time.Second
)

// retryWait returns the backoff after n consecutive failures.
func retryWait(n int) time.Duration {
	if n <= 0 {
		return 0
	}
	if n > 7 {
		return maxRetryWait
	}
	return min(minRetryWait<<(n-1), maxRetryWait)
}

// retryIn returns the remaining backoff for the given kind of job, or zero if it may run.
func (v *View) retryIn(kind JobKind) time.Duration {
	r := v.Result(kind)
	if r.Err == "" || r.Class == ClassCanceled {
		return 0
	}
	wait := retryWait(r.Failures)
	if r.Class == ClassStore { // the operation itself was not attempted
		wait = min(wait, maxStoreRetryWait)
	}
	return max(0, r.At+wait-v.Now)
}

func waitFor(v *View, kind JobKind, operation string) Plan {
	r := v.Result(kind)
	return Plan{
		Reason: fmt.Sprintf("%s failed %d times; last error: %s", operation, r.Failures, r.Err), Problem: true,
		Change: "the next attempt in " + ago(v.retryIn(kind)), Wake: max(v.retryIn(kind), 50*time.Millisecond),
	}
}

// leaderMember returns the leader's published state.
func (v *View) leaderMember() (*Member, bool) {
	if m := v.Store.Cluster.member(v.Store.Cluster.Leader.Name); m != nil {
		return m, true
	}
	return &Member{}, false
}

// leaderServes reports whether the leader is known to be running as a primary, or as the standby leader of a standby
// cluster, so that it can be cloned or compared with.
func (v *View) leaderServes() bool {
	m, ok := v.leaderMember()
	leads := m.Role == "primary" || m.Role == "promoted" ||
		m.Role == roleStandbyLeader && (v.Policy.StandbyCluster || v.Store.ConfigUnread)
	running := ok && m.State == StateRunning
	return running && leads && m.ConnURL != ""
}

// diverged returns the result of the comparison with the current leader, or DivergenceUnknown if it was made with
// another leader.
func (v *View) diverged() Divergence {
	if v.Local.DivergenceFor != v.Store.Cluster.Leader.ModRevision {
		return DivergenceUnknown
	}
	return v.Local.Divergence
}

// StatefulSetOf returns the name of a pod's StatefulSet, which is the pod's name without its ordinal.
func StatefulSetOf(pod string) string {
	return strings.TrimSuffix(strings.TrimRight(pod, "0123456789"), "-")
}

// clone returns the plan for an empty data directory.
func clone(v *View) Plan {
	src, ok := v.cloneSource()
	leader := v.Store.Cluster.Leader.Name
	switch {
	case len(v.Self.StatefulSets) > 0 && !slices.Contains(v.Self.StatefulSets, StatefulSetOf(leader)):
		return problem("the leader "+leader+" is a pod of a different installation: two clusters use the same scope",
			"setting a different scope for the new cluster, or adding the leader's StatefulSet to pgha.kubernetes.stateful_sets")
	case v.Store.Cluster.Initialize.State != BootstrapDone:
		return Plan{Reason: "waiting for the bootstrap to finish", Change: "a running leader"}
	case !ok:
		return Plan{Reason: "no member is available to clone from yet", Change: "a leader with a connection address"}
	case !v.leaderServes():
		// A clone from another standby waits too, because it would have no leader to follow.
		return Plan{
			Reason: "the leader " + v.Store.Cluster.Leader.Name + " is not ready yet",
			Change: "promotion of the leader",
		}
	case v.retryIn(JobClone) > 0:
		return waitFor(v, JobClone, "clone")
	}
	reason := "the data directory is empty"
	if v.Local.Data == DataPartial {
		reason = "the data directory contains an unfinished clone"
	}
	c := cloneFrom(v, src)
	c.Partial = v.Local.Data == DataPartial
	return Plan{Reason: reason, Actions: []Action{c}}
}

// waitForData returns the plan for a member without data while there is no leader. Only an operator can determine
// whether the data of the absent members is lost.
func waitForData(v *View) Plan {
	reason, change := "the cluster has no leader, and this member has no usable data", "a leader to clone from"
	if v.Local.DataDetail != "" {
		reason += ": " + v.Local.DataDetail
	}
	if MemberWithData(v.Store.Cluster, v.Self.Name) == "" {
		reason += "; no other running member has data either"
		change = "starting a member that has the data. If the data is permanently lost, run pghactl remove CLUSTER " +
			"to bootstrap a new, empty cluster"
	}
	return problem(reason, change)
}

// reinit returns the plan for an operator's reinitialize command.
func reinit(v *View) Plan {
	src, ok := v.cloneSource()
	if c, _ := v.command(CommandReinit); c.FromLeader {
		src, ok = v.leaderMember()
	}
	why := ""
	switch {
	case !ok || !v.leaderServes():
		why = "the leader is not ready"
	case v.diverged() == DivergenceOtherSystem:
		why = "the leader has a different system identifier"
	case v.reinitRisksSoundCopy(src):
		why = "the leader has damaged pages; switch over to a sound member first"
	case OnlyDamagedSources(v) && v.Local.Data == DataCluster:
		why = "every source has damaged pages; restore a backup, or repair the leader and run pghactl " +
			"acknowledge-damage"
	}
	if why != "" {
		c, _ := v.command(CommandReinit)
		return Plan{
			Reason: "reinitialize refused: " + why, Problem: true,
			Actions: []Action{RefuseCommand{Command: c.ID, Why: why}},
		}
	}
	return do("an operator requested reinitialization", cloneFrom(v, src))
}

// handedOver reports whether this server was shut down for a handover to the current leader and has not run since, so
// that its files are still a primary's. The leader has all of its WAL in that case.
func handedOver(v *View) bool {
	r, d := v.Store.Cluster.Release, v.diverged()
	releasedHere := r.Name == v.Self.Name && r.Checkpoint != 0 &&
		r.ModRevision >= v.Store.Cluster.LeaderEpoch.ModRevision
	unchanged := r.Timeline == v.Local.Timeline && v.Local.CleanShutdown == pgstate.Yes && !v.Local.Signal
	usable := (d == DivergenceUnknown || d == DivergenceNone) && v.Result(JobStart).Class != ClassData
	return releasedHere && unchanged && usable
}

// dataDoesNotStart reports whether the server fails to start because of its data and pg_rewind cannot help.
func dataDoesNotStart(v *View) bool {
	d := v.diverged()
	explained := d == DivergenceOtherSystem || d == DivergenceRewind
	compared := d != DivergenceUnknown || incomparable(v)
	return startFailsOnData(v) && !explained && compared
}

func startFailsOnData(v *View) bool {
	r := v.Result(JobStart)
	return r.Class == ClassData && r.Failures >= 2
}

// incomparable reports whether comparisons keep failing although the leader is reachable.
func incomparable(v *View) bool {
	r := v.Result(JobCompare)
	return r.attempts() >= startAttempts && !r.unreached()
}

// mustCompareBeforeStart reports whether a stopped server needs a comparison. After a few failures it is started
// without one, unless that has failed too: only a comparison then shows whether pg_rewind can save the data.
func mustCompareBeforeStart(v *View) bool {
	worthTrying := v.Result(JobCompare).Failures < startAttempts || startFailsOnData(v) && !incomparable(v)
	return v.stoppedFollower() && v.diverged() == DivergenceUnknown && worthTrying
}

// otherStandbyWorks reports whether another standby streams, and is not about to be replaced itself.
func (v *View) otherStandbyWorks() bool {
	return v.standbySource(func(m *Member) bool { return !m.Damaged() && !m.Unverified() }) != nil
}

// mustRejoin reports whether the local history has diverged from the leader's.
func mustRejoin(v *View) bool {
	d := v.diverged()
	return cannotFollow(d) && !v.Policy.Pause && v.Local.Data == DataCluster
}

// cannotFollow reports whether a comparison has shown that the data must be rewound or replaced.
func cannotFollow(d Divergence) bool {
	return d == DivergenceRewind || d == DivergenceClone || d == DivergenceOtherSystem
}

// rejoin returns the plan for a diverged history.
func rejoin(v *View) Plan {
	switch {
	case v.diverged() == DivergenceOtherSystem:
		p := problem("the leader has a different system identifier: "+v.Local.DivergenceDetail,
			"the correct leader, or the correct data_dir")
		// the address may have briefly belonged to another server
		if v.leaderServes() && v.Now-v.Result(JobCompare).At > compareInterval {
			p.Actions = []Action{CompareHistory{Leader: v.Store.Cluster.Leader.Name}}
		}
		p.Wake = compareInterval
		return p
	case !v.leaderServes():
		return Plan{
			Reason: "the local timeline has diverged from the leader's, and the leader is not ready yet",
			Change: "promotion of the leader",
		}
	case v.bypasses(v.Store.Cluster.Leader.Name): // pg_rewind would copy the leader's pages without verifying them
	case mayHoldAcknowledged(v): // a clone preserves the data directory
	case v.diverged() == DivergenceRewind && v.Policy.UseRewind && shouldRetryRewind(v):
		m, _ := v.leaderMember()
		if left := v.Local.DivergedAt + checkpointTimeout - v.Now; m.CheckpointAfterPromote == pgstate.No && left > 0 {
			return Plan{
				Reason: "the local timeline has diverged from the leader's, and " + m.Name +
					" has not finished its first checkpoint after promotion, which pg_rewind needs",
				Change: "completion of that checkpoint, or a timeout of " + checkpointTimeout.String(), Problem: true,
				Wake: left,
			}
		}
		if v.retryIn(JobRewind) > 0 {
			return waitFor(v, JobRewind, "pg_rewind")
		}
		return Plan{
			Reason: "the local timeline has diverged from the leader's: " + v.Local.DivergenceDetail, Problem: true,
			Actions: []Action{Rewind{Source: m.Name, ConnURL: m.ConnURL}},
		}
	}
	why := "the local timeline has diverged from the leader's: " + v.Local.DivergenceDetail
	if r := v.Result(JobRewind); r.Err != "" {
		why += fmt.Sprintf("; pg_rewind failed %d times; last error: %s", r.Failures, r.Err)
	}
	return cloneOver(v, why)
}

// shouldRetryRewind reports whether pg_rewind should be tried again instead of a clone. Neither is retried forever
// while the other may be possible, but a failure to connect is never a reason for a clone.
func shouldRetryRewind(v *View) bool {
	r, cloneWaits := v.Result(JobRewind), v.retryIn(JobClone) > 0
	switch {
	case r.attempts() < rewindAttempts || r.unreached():
		return true
	case r.Class == ClassEnv:
		// A clone is tried once, right after a failed rewind. If the cause affects both, the clone fails its checks and
		// changes nothing, and the cheaper rewind comes first when the cause is gone.
		failureOutdated := v.Result(JobClone).At >= r.At || v.Now-r.At > rewindFailureAge
		return r.attempts() < transientAttempts || cloneWaits || failureOutdated
	}
	// An operator may have granted the missing privilege while the clone keeps failing.
	return r.Class == ClassRefused && cloneWaits && v.retryIn(JobRewind) == 0
}

// cloneOver returns the plan to clone over existing data, which is preserved first.
func cloneOver(v *View, why string) Plan {
	src, ok := v.cloneSource()
	switch {
	case !ok || !v.leaderServes():
		return problem(why, "a running leader")
	case v.retryIn(JobClone) > 0:
		return waitFor(v, JobClone, "clone")
	}
	return problem(why, "", cloneFrom(v, src))
}

func compareBeforeStart(v *View) Plan {
	switch {
	case (!v.leaderServes() || v.lost()) && v.Local.Signal:
		// It was already a standby, so starting it cannot lose data. A failover may need its vote.
		return waits("the leader is not ready yet", "promotion of the leader", startForReads(v)...)
	case !v.leaderServes():
		return waits("the leader is not ready yet", "promotion of the leader")
	case v.retryIn(JobCompare) > 0:
		return waitFor(v, JobCompare, "timeline comparison with the leader")
	}
	return do("PostgreSQL is not running", CompareHistory{Leader: v.Store.Cluster.Leader.Name})
}

// mustCompare reports whether a standby has not streamed for a while and its history may be the cause.
func mustCompare(v *View) bool {
	return !v.Local.Streaming && v.leaderServes() &&
		(v.diverged() == DivergenceUnknown ||
			v.diverged() == DivergenceNone && v.Now-v.Result(JobCompare).At > compareInterval) &&
		v.Now-max(v.Local.StreamingLostAt, v.Local.Since) > streamGrace && v.retryIn(JobCompare) == 0 &&
		!v.Self.Tags.NoStream
}

// startForReads starts a stopped standby without an upstream, so that it at least serves reads.
func startForReads(v *View) []Action {
	startable := v.Local.Data == DataCluster && v.down() && v.retryIn(JobStart) == 0
	if startable && !v.Policy.Pause && !remoteMayLack(v) {
		return []Action{StartStandby{}}
	}
	return nil
}

// startStandby starts the server as a standby, with backoff after failures.
func startStandby(v *View, reason string, start StartStandby) Plan {
	if v.retryIn(JobStart) > 0 {
		return waitFor(v, JobStart, "starting PostgreSQL")
	}
	return do(reason, start)
}

// mustRestartUnready reports whether a standby is not ready and may never finish starting without a restart.
func mustRestartUnready(v *View) bool {
	startingStandby := v.Local.Server == ServerStarting && v.Local.Role != pgstate.RolePrimary && v.knownStandby()
	mayStop := !v.Policy.Pause && v.retryIn(JobStop) == 0
	return startingStandby && mayStop && unreadyRestartReason(v) != ""
}

func stopUnready(v *View) Plan {
	return do("PostgreSQL is not accepting connections, and "+unreadyRestartReason(v), StopServer{Fast: true})
}

func unreadyRestartReason(v *View) string {
	l := &v.Local
	if l.PendingRestart {
		return "a changed parameter requires a restart"
	}
	src, ok := v.source()
	from := v.Store.Cluster.member(l.Upstream)
	gone := from == nil || from.State != StateRunning || from.ConnURL != l.UpstreamConnURL
	wrongUpstream := ok && gone && v.mustRepoint(src.Name, src.ConnURL)
	if wrongUpstream && v.leaderServes() && v.Now-l.Since > startGrace {
		return "its upstream is unavailable: it was started before " + v.Store.Cluster.Leader.Name +
			" became the leader or changed its address"
	}
	return ""
}

// unresponsiveGrace is how long a standby may fail to respond before that is reported.
const unresponsiveGrace = 30 * time.Second

// waitForServer returns the plan for a standby that accepts no queries. One that does not respond is not restarted: it
// may only be overloaded and still confirm commits, and a restart would delay a failover (hazard 30).
func waitForServer(v *View) Plan {
	if v.Local.Server == ServerUnresponsive && v.Now-v.Local.Since > unresponsiveGrace {
		return problem("PostgreSQL has not responded for more than "+unresponsiveGrace.String(),
			"less load, a working disk, or pghactl restart "+v.Self.Name).wake(time.Second)
	}
	return waits("PostgreSQL is not ready", "completion of its startup or shutdown").wake(time.Second)
}

func notStreaming(v *View) Plan {
	reason := "the standby has no upstream to stream from"
	if v.Local.Upstream != "" {
		reason = "the standby is not streaming from " + v.Local.Upstream
	}
	p := waits(reason,
		"a replication connection, which PostgreSQL opens when it has replayed its local WAL").wake(time.Second)
	if r := v.Result(JobCompare); r.Err != "" {
		p.Reason += ": " + r.Err
	}
	p.Problem = streamOverdue(v)
	return p
}

// streamOverdue reports whether a standby has not streamed for long enough to report a problem.
func streamOverdue(v *View) bool {
	return !v.Local.Streaming && v.Now-max(v.Local.StreamingLostAt, v.Local.Since) > 2*streamGrace
}

// restartStandby returns the restart plan for the leader of a standby cluster.
func restartStandby(v *View) Plan {
	if v.restartRequested() {
		return restartForOperator(v)
	}
	return do("WAL replay is paused until a restart because the primary has a higher "+v.Local.InsufficientSettings,
		RestartServer{})
}

// waitForPrimary returns the plan for a member that has data but may not initialize the cluster from it, although the
// store has no cluster.
func waitForPrimary(v *View) Plan {
	switch {
	case v.Policy.StandbyCluster && v.Local.SystemID != "":
		return joinRefusal(v)
	case !v.Local.Signal:
		return problem(
			"the cluster is not initialized in the consensus store, and the local system identifier cannot be read",
			"a readable pg_control",
		)
	}
	return problem("the cluster is not initialized in the consensus store, and this server is a standby",
		"starting the agent on the primary; if the primary is permanently lost, run pghactl failover --candidate "+
			v.Self.Name)
}

// This section keeps a copy of the data with damaged pages from replacing a sound one. A member counts as sound while
// there is no evidence of damage. That is not enough to delete another copy: see SoundCopyViolation.

// DegradedDamaged is the code in Member.Degraded that publishes Local.Damage.
const DegradedDamaged = "data_damaged"

// damageHandicap exceeds the handicap of any number of other problems.
const damageHandicap = 1000

// Damaged reports whether the member has evidence of damaged pages in its data.
func (m *Member) Damaged() bool { return strings.Contains(m.Degraded, DegradedDamaged) }

// LeaderDamaged reports whether the leader has damaged pages. Preserved data may then be their only sound copy.
func LeaderDamaged(v *View) bool {
	leader, _ := v.leaderMember()
	return leader.Damaged()
}

// degradedCollation is the code in Member.Degraded of a member whose queries may miss rows.
const degradedCollation = "collation_mismatch"

// AvoidsReads reports whether this member is damaged or a standby with a collation mismatch, and a sound one can serve
// its read-only clients. A mismatch yields only to another standby: it is often harmless, every standby has it before
// the leader during an upgrade of the hosts, and the leader does not pass /replica.
// A library that does not load after an update counts as such a mismatch. Data that awaits its replacement because it
// differs from the leader's counts as damaged.
func AvoidsReads(v *View) bool {
	differs := v.diverged() == DivergenceClone && v.Local.LostBytes > 0 || v.Local.Reuse.Mismatch != ""
	return v.Store.Cluster.avoidsReads(v.Self.Name, v.Local.Damage != "" || differs && !v.LeaderLease.Held())
}

// AvoidsReads is like the function AvoidsReads for any member, based on what it has published. It also includes a
// standby that is behind.
func (c *Cluster) AvoidsReads(m *Member) bool { return m.Behind || c.avoidsReads(m.Name, m.Damaged()) }

func (c *Cluster) avoidsReads(name string, damaged bool) bool {
	mismatched := func(m *Member) bool {
		return m != nil && (strings.Contains(m.Degraded, degradedCollation) || strings.Contains(m.Degraded, DegradedLibrary))
	}
	if !damaged && (c.Leader.Name == name || !mismatched(c.member(name))) {
		return false
	}
	return slices.ContainsFunc(c.Members, func(m Member) bool {
		serves := m.Name != name && m.State == StateRunning && !m.RefusesSessions && !m.Damaged()
		leads := m.Name == c.Leader.Name
		replica := !leads && m.ReplicationState == "streaming" && !m.Tags.NoLoadBalance && !m.Behind
		if damaged {
			return serves && (leads || replica)
		}
		return serves && replica && !mismatched(&m)
	})
}

// soundSource returns a member without known damage that this member can clone, preferably the leader, or nil.
func (v *View) soundSource() *Member {
	if leader, ok := v.leaderSource(); ok && !leader.Damaged() {
		return leader
	}
	return v.standbySource(func(m *Member) bool { return !m.Damaged() })
}

// OnlyDamagedSources reports whether the leader is damaged and no other member without known damage streams from it. A
// clone would then fail on the damaged page.
func OnlyDamagedSources(v *View) bool { return LeaderDamaged(v) && v.soundSource() == nil }

// bypasses reports whether the named member is damaged and a sound source can take its place.
func (v *View) bypasses(source string) bool {
	m := v.Store.Cluster.member(source)
	return m != nil && m.Damaged() && v.soundSource() != nil
}

// reinitRisksSoundCopy reports whether an operator's request to clone src would ignore a sound source, or give up a
// standby that could replace a damaged leader.
func (v *View) reinitRisksSoundCopy(src *Member) bool {
	return v.bypasses(src.Name) || LeaderDamaged(v) && v.standby() && v.Local.Damage == ""
}

// ReplacesLastStandby reports whether a clone that was planned in before replaces a streaming standby, even a damaged
// one, and no other sound one is left now. The leader is then checked first, because preserved data could neither
// confirm its commits nor take over from it.
func ReplacesLastStandby(before, now *View) bool {
	working := before.standby() && before.Local.Streaming
	return working && now.standbySource(func(m *Member) bool { return !m.Damaged() }) == nil
}

// damagedSourceViolation checks that a damaged member is not copied while a sound one follows the leader or leads.
func damagedSourceViolation(v *View, source string) string {
	c := &v.Store.Cluster
	if src := c.member(source); src == nil || !src.Damaged() {
		return ""
	}
	for i := range c.Members {
		m := &c.Members[i]
		leads := m.Name == c.Leader.Name && m.ConnURL != ""
		if !m.Damaged() && (leads || v.followsLeader(m)) {
			return "refusing to overwrite data: the source has damaged pages, and " + m.Name + " has none"
		}
	}
	return ""
}

// SoundCopyViolation independently checks that a sound copy remains if a clone deletes the old or the preserved data,
// and returns "" if so. Only the leader counts: two standbys could each rely on the other and both delete their data.
func SoundCopyViolation(r Space) string {
	switch {
	case r.DamagedLeader != "":
		return "refusing to delete data: the leader has damaged pages"
	case !r.LeaderChecked:
		return "refusing to delete data: the leader's pages have not been checked"
	}
	return ""
}
