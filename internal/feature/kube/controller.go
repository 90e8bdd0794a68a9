package kube

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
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
		set: podSet{api: api, name: statefulSetOf(self)},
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
	return k.set.forEach(func(p *pod) error {
		want, hasRole := roles[p.Metadata.Name]
		current, labeled := p.Metadata.Labels[k.labels.Key]
		if p.observed && (p.missingOrTerminating() || current == want && labeled == hasRole) {
			return nil
		}
		return k.api.setLabel(ctx, p, k.labels.Key, want)
	})
}

// rollOut deletes at most one outdated pod, which Kubernetes then recreates from the current template.
func (k *Controller) rollOut(ctx context.Context, members []Member) error {
	name := ""
	if k.set.current {
		name = nextToReplace(k.set.pods, members)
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
	const source = "rolling update"
	switch {
	case k.problems == nil:
	case !blocked:
		k.blockedSince = time.Time{}
		k.problems.Clear(source)
	case k.blockedSince.IsZero():
		k.blockedSince = time.Now()
	case time.Since(k.blockedSince) >= rolloutProblemDelay:
		k.problems.Set(source, Codes().New(RolloutBlocked, "the members' pods are not updated, because StatefulSet %s "+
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
