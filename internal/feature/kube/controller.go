package kube

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// rolePollInterval limits how late the holder of the leader key starts to update the labels once it may lead.
	rolePollInterval = 100 * time.Millisecond
	// leaderSyncInterval is how often the leader reconciles all pods.
	leaderSyncInterval = 5 * time.Second
	// standbySyncInterval is how often a standby refreshes the list of pods, which it needs once it is promoted.
	standbySyncInterval = time.Minute
	retryInterval       = time.Second
	// rolloutProblemDelay exceeds the time in which seven etcd pods are replaced.
	rolloutProblemDelay = 10 * time.Minute
)

const rolloutSource = "rolling update"

// Cluster provides the local agent's view of the cluster.
type Cluster interface {
	// Leads reports whether this member is the leader and accepts writes, or leads a standby cluster. It must not
	// block.
	Leads() bool
	// Changed returns a channel that is closed when the member's state next changes. While the member holds the leader
	// key, Leads can also become true without such a change, after a delay or a heartbeat.
	Changed() (changed <-chan struct{}, holdsKey bool)
	// Members returns all members that are registered in the store, and whether the cluster is paused.
	Members(ctx context.Context) (members []Member, paused bool, err error)
}

// Labels holds the key and the values of the role label.
type Labels struct{ Key, Primary, Replica string }

// Controller maintains the role labels of the members' pods and performs rolling updates. It modifies pods only while
// its member is the leader.
type Controller struct {
	api     *Client
	self    string
	labels  Labels
	cluster Cluster
	log     *zap.Logger

	set            podSet
	lastError      feature.LastError
	waitingForEtcd bool

	problems     problem.Reporter // may be nil
	blockedSince time.Time

	restarts           RestartPermit // may be nil
	waitingForRestarts time.Time
}

// NewController returns a Controller. self is the name of the local member and its pod, in the form
// STATEFULSET-ORDINAL.
func NewController(api *Client, self string, labels Labels, cluster Cluster, log *zap.Logger) *Controller {
	return &Controller{
		api: api, self: self, labels: labels, cluster: cluster, log: log,
		set: podSet{api: api, name: statefulSetOf(self), withSurplus: true},
	}
}

// Run reconciles the pods until ctx is canceled.
func (k *Controller) Run(ctx context.Context) {
	var next time.Time
	labeled := false // since this member acquired the leader key; a late heartbeat is not another promotion
	for wasLeader := false; ; {
		changed, holdsKey := k.cluster.Changed()
		isLeader := k.cluster.Leads()
		labeled = labeled && (isLeader || holdsKey)
		if isLeader != wasLeader {
			wasLeader, next = isLeader, time.Time{}
		}
		if now := time.Now(); !now.Before(next) {
			err := k.reconcile(ctx, isLeader, isLeader && !labeled)
			switch {
			case err != nil:
				k.forbidRestarts()
				next = now.Add(retryInterval)
			case isLeader:
				labeled, next = true, now.Add(leaderSyncInterval)
			default:
				next = now.Add(standbySyncInterval)
			}
			k.logError(err)
		}
		wait := time.Until(next)
		if holdsKey && !isLeader {
			wait = min(wait, rolePollInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// logError logs err unless it repeats the previous error.
func (k *Controller) logError(err error) {
	if k.lastError.Record(err) {
		k.log.Warn("could not update pods in Kubernetes; role labels and rolling updates are delayed", zap.Error(err))
	}
}

// reconcile refreshes the pods and, on the leader, updates them. A leader that was just promoted writes the labels
// without reading them first, so that the former primary loses its label as early as possible.
func (k *Controller) reconcile(ctx context.Context, isLeader, promoted bool) error {
	if !isLeader || promoted {
		k.forbidRestarts()
	}
	if promoted && k.lastError.Failed() {
		// The Role denies access to pods that a scale-down has removed. If this fails, the old list is still useful.
		_ = k.set.refresh(ctx, false)
	}
	if promoted {
		for i := range k.set.pods {
			k.set.pods[i].observed = false
		}
	}
	if !promoted || len(k.set.pods) == 0 {
		if err := k.set.refresh(ctx, isLeader); err != nil {
			return err
		}
	}
	if !isLeader {
		k.reportBlocked(false)
		return nil
	}
	members, paused, err := k.cluster.Members(ctx)
	if err != nil && !promoted {
		return err
	} else if err != nil {
		members = []Member{{Name: k.self, IsLeader: true}} // known even without the store
	}
	if err := errors.Join(err, k.updateRoleLabels(ctx, members)); err != nil || promoted || paused {
		return err
	}
	return k.rollOut(ctx, members)
}

// updateRoleLabels labels the leader and the standbys that serve reads. It removes the label from all other pods,
// because the role Services ignore readiness.
func (k *Controller) updateRoleLabels(ctx context.Context, members []Member) error {
	roles := map[string]string{}
	for _, m := range members {
		switch {
		case m.IsLeader:
			roles[m.Name] = k.labels.Primary
		case m.IsRunningStandby && !m.AvoidsReads:
			roles[m.Name] = k.labels.Replica
		}
	}
	label := func(p *pod) error {
		want, hasRole := roles[p.Metadata.Name]
		current, labeled := p.Metadata.Labels[k.labels.Key]
		if p.observed && (p.missingOrTerminating() || current == want && labeled == hasRole) {
			return nil
		}
		return k.api.setLabel(ctx, p, k.labels.Key, want)
	}
	// The leader goes first, so that its Service is never empty; see LeaveServices.
	var first error
	if i := slices.Index(k.set.names(), k.self); i >= 0 {
		first = label(&k.set.pods[i])
	}
	return errors.Join(first, k.set.forEach(label))
}

// rollOut deletes at most one outdated pod, which Kubernetes then recreates from the current template.
func (k *Controller) rollOut(ctx context.Context, members []Member) error {
	name := ""
	if k.set.current {
		name = nextToReplace(k.set.pods, members)
	}
	if i := slices.Index(k.set.names(), k.self); i >= 0 && k.problems != nil {
		if refused := checkTemplate(k.set.pods[i].Metadata.Annotations, k.set.template); refused != nil {
			k.problems.Set(rolloutSource, *refused)
			k.forbidRestarts()
			return nil
		}
	}
	if k.restartsGoFirst(name, members) || name == "" {
		k.reportBlocked(false)
		return nil
	}
	ready, err := k.etcdAllows(ctx, name, members)
	k.reportBlocked(!ready)
	if !ready {
		return err
	}
	i := slices.IndexFunc(k.set.pods, func(p pod) bool { return p.Metadata.Name == name })
	k.log.Info("rolling update: deleting outdated pod", zap.String("pod", name),
		zap.String("revision", k.set.pods[i].revision))
	return k.api.deletePod(ctx, name, k.set.pods[i].Metadata.UID)
}

// reportBlocked raises a problem once a rolling update has waited for etcd longer than its pods need.
func (k *Controller) reportBlocked(blocked bool) {
	switch {
	case k.problems == nil:
	case !blocked:
		k.blockedSince = time.Time{}
		k.problems.Clear(rolloutSource)
	case k.blockedSince.IsZero():
		k.blockedSince = time.Now()
		k.problems.Clear(rolloutSource)
	case time.Since(k.blockedSince) >= rolloutProblemDelay:
		k.problems.Set(rolloutSource, Codes().New(RolloutBlocked, "the members' pods are not updated, because StatefulSet %s "+
			"has pods that are outdated or not ready", k.set.etcd).WithRemedy("run: kubectl describe statefulset %s",
			k.set.etcd))
	}
}

// deletePod deletes a pod gracefully, unless it has been replaced by one with another UID.
func (c *Client) deletePod(ctx context.Context, name, uid string) error {
	options := map[string]any{"kind": "DeleteOptions", "apiVersion": "v1", "preconditions": map[string]any{"uid": uid}}
	return c.call(ctx, http.MethodDelete, podsPath, name, contentJSON, options, nil)
}

// etcdAllows reports whether the bundled etcd, if there is one, allows the replacement of a pod. An upgrade usually
// replaces the etcd pods as well, and they go first: the primary confirms its leadership through either its standbys or
// etcd, and must not lose both at once. A member that is down does not wait.
func (k *Controller) etcdAllows(ctx context.Context, name string, members []Member) (bool, error) {
	running := slices.ContainsFunc(members, func(m Member) bool {
		return m.Name == name && (m.IsLeader || m.IsRunningStandby)
	})
	if k.set.etcd == "" || !running && name != k.self {
		return true, nil
	}
	etcd, err := k.api.getStatefulSet(ctx, k.set.etcd)
	if err != nil {
		return false, err
	}
	ready := etcd.rolledOut()
	if !ready && !k.waitingForEtcd {
		k.log.Info("rolling update: waiting for all etcd pods to be updated and ready",
			zap.String("statefulset", k.set.etcd), zap.String("next_pod", name))
	}
	k.waitingForEtcd = !ready
	return ready, nil
}

// Member is the leader's view of a cluster member. Name is also the name of its pod.
type Member struct {
	Name string
	// IsLeader is set for the holder of the leader key, and IsRunningStandby for a running standby.
	IsLeader, IsRunningStandby bool
	// AvoidsReads is set while the member is behind, or is damaged and a sound member can serve its queries.
	AvoidsReads bool
	// IsCloning is set while the member takes a base backup, which a restart would discard.
	IsCloning bool
	// IsKept is set while the member keeps the previous major version, whose programs a new image may lack.
	IsKept bool
	// AwaitsRestart is set while the member has a pending restart that will be carried out automatically.
	AwaitsRestart bool
}

// nextToReplace returns the pod to delete next in a rolling update. Failed members go first, then the
// standbys in descending order, and the leader last. It returns "" if all pods are current or the update must wait.
// pods has one entry for each replica of the StatefulSets.
func nextToReplace(pods []pod, members []Member) string {
	var standby, leader, failed string
	mustWait := false
	for _, p := range pods {
		i := slices.IndexFunc(members, func(m Member) bool { return m.Name == p.Metadata.Name })
		var m Member
		if i >= 0 {
			m = members[i]
		}
		outdated := p.outdated()
		switch {
		case p.missingOrTerminating():
			return ""
		case m.IsLeader && outdated:
			leader = p.Metadata.Name
		case m.IsLeader, m.IsKept:
		case m.IsRunningStandby && outdated:
			standby = p.Metadata.Name
		case m.IsRunningStandby:
		case outdated && !m.IsCloning:
			failed = p.Metadata.Name // the new template may fix it
		default:
			mustWait = true
		}
	}
	switch {
	case failed != "":
		return failed
	case mustWait:
		return ""
	case standby != "":
		return standby
	}
	return leader
}

// standbyRestartWait is how long the leader's pod waits for the standbys' pending restarts. The limit matters if those
// are blocked by something that the new pod would fix.
const standbyRestartWait = 3 * time.Minute

// RestartPermit coordinates the replacement of pods with the agent's automatic restarts of PostgreSQL.
type RestartPermit interface {
	// Allow sets whether a member may be restarted, and whether the leader may switch over for a restart. It reports
	// whether such a step is running.
	Allow(restart, switchover bool) (busy bool)
}

// WithRestarts makes the controller and the automatic restarts take turns, and returns k.
func (k *Controller) WithRestarts(permit RestartPermit) *Controller {
	k.restarts = permit
	return k
}

// restartsGoFirst reports whether the replacement of the pod next has to wait for a restart.
//
// Outdated standbys are replaced first, because a new pod has the new parameters. Those that started before the
// parameters arrived are then restarted. The leader's pod goes last, so that one handover applies both changes.
func (k *Controller) restartsGoFirst(next string, members []Member) bool {
	if k.restarts == nil {
		return false
	}
	othersCurrent := k.set.current && !slices.ContainsFunc(k.set.pods, func(p pod) bool {
		return p.missingOrTerminating() || p.outdated() && p.Metadata.Name != k.self
	})
	leaderWaits := next == k.self &&
		slices.ContainsFunc(members, func(m Member) bool { return m.AwaitsRestart && !m.IsLeader })
	if !leaderWaits {
		k.waitingForRestarts = time.Time{}
	} else if k.waitingForRestarts.IsZero() {
		k.waitingForRestarts = time.Now()
	}
	leaderWaits = leaderWaits && time.Since(k.waitingForRestarts) < standbyRestartWait
	busy := k.restarts.Allow(othersCurrent && (next == "" || leaderWaits),
		!slices.ContainsFunc(k.set.pods, pod.outdated))
	return busy || leaderWaits
}

// forbidRestarts applies while the state of the pods is unknown.
func (k *Controller) forbidRestarts() {
	if k.restarts != nil {
		k.restarts.Allow(false, false)
	}
}

// A mistake in the pod template can keep every member from leading, and the correction then reaches no pod through a
// rolling update. A member that cannot run PostgreSQL therefore replaces its own outdated pod.

// StuckDelay is how long PostgreSQL must have been down before a member replaces its own pod. It outlasts a restart,
// a failover and the leader's own attempt to replace the pod.
const StuckDelay = 30 * time.Second

// ReplaceOutdated deletes the named pod if it is not from its StatefulSet's current template, and idle returns true
// both before and after that has been read. Errors are logged at the debug level, because the caller repeats the call.
func (c *Client) ReplaceOutdated(ctx context.Context, name string, idle func() bool, log *zap.Logger) {
	if !idle() {
		return
	}
	set, err := c.getStatefulSet(ctx, statefulSetOf(name))
	p := pod{revision: set.Status.UpdateRevision}
	p.Metadata.Name = name
	if err == nil && set.statusIsCurrent() && p.revision != "" {
		err = c.podRequest(ctx, http.MethodGet, &p, nil)
	}
	if err == nil && !p.missingOrTerminating() && p.outdated() && idle() {
		log.Info("deleting this member's outdated pod, because PostgreSQL does not run in it",
			zap.String("revision", p.revision))
		err = c.deletePod(ctx, name, p.Metadata.UID)
	}
	if err != nil {
		log.Debug("could not check whether this member's pod is outdated", zap.Error(err))
	}
}

// replaceWhenStuck replaces the local pod if it is outdated while the member is idle, until ctx is canceled.
func (c *Client) replaceWhenStuck(ctx context.Context, env feature.Env) {
	down := func() bool { return !env.Status().Server.Responding }
	for env.Await(ctx, down) {
		for since := time.Now(); env.Tick(ctx, leaderSyncInterval) && down(); {
			if time.Since(since) >= StuckDelay {
				c.ReplaceOutdated(ctx, env.Status().Name, func() bool { return isIdle(env) }, env.Log)
			}
		}
	}
}

// isIdle reports whether PostgreSQL has no process, the agent has no job, and neither is so on purpose.
func isIdle(env feature.Env) bool {
	s := env.Status()
	// Without a job, StateCreating means that the last clone has failed.
	down := []election.MemberState{
		election.StateStopped, election.StateCrashed, election.StateStartFailed, election.StateRestartFailed,
		election.StateInitFailed, election.StateRestoreFailed, election.StateCreating,
	}
	if s.Job != nil || s.Pause || !slices.Contains(down, s.Server.State) {
		return false
	}
	state := cluster.Decode(env.Snapshot(), s.Scope)
	return !state.Upgrade.Active() && !state.Restore.Active()
}
