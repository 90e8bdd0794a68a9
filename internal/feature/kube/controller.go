package kube

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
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
	client  *kubeclient.Client
	self    string
	labels  Labels
	cluster Cluster
	log     *zap.Logger

	set            kubeclient.PodSet
	lastError      feature.LastError
	waitingForEtcd bool

	problems     problem.Reporter // may be nil
	blockedSince time.Time

	restarts           RestartPermit // may be nil
	waitingForRestarts time.Time
}

// NewController returns a Controller. self is the name of the local member and its pod, in the form
// STATEFULSET-ORDINAL.
func NewController(client *kubeclient.Client, self string, labels Labels, cluster Cluster, log *zap.Logger) *Controller {
	return &Controller{
		client: client, self: self, labels: labels, cluster: cluster, log: log,
		set: kubeclient.PodSet{API: client, Name: kubeclient.StatefulSetOf(self), WithSurplus: true},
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
		_ = k.set.Refresh(ctx, false)
	}
	if promoted {
		for i := range k.set.Pods {
			k.set.Pods[i].Observed = false
		}
	}
	if !promoted || len(k.set.Pods) == 0 {
		if err := k.set.Refresh(ctx, isLeader); err != nil {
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
	label := func(p *kubeclient.Pod) error {
		want, hasRole := roles[p.Metadata.Name]
		current, labeled := p.Metadata.Labels[k.labels.Key]
		if p.Observed && (p.MissingOrTerminating() || current == want && labeled == hasRole) {
			return nil
		}
		return k.client.SetLabel(ctx, p, k.labels.Key, want)
	}
	// The leader goes first, so that its Service is never empty; see leaveServices in package gateway.
	var first error
	if i := slices.Index(k.set.Names(), k.self); i >= 0 {
		first = label(&k.set.Pods[i])
	}
	return errors.Join(first, k.set.ForEach(label))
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
