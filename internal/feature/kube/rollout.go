package kube

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// rollOut deletes at most one outdated pod, which Kubernetes then recreates from the current template.
func (k *Controller) rollOut(ctx context.Context, members []Member) error {
	name := ""
	if k.set.Current {
		name = nextToReplace(k.set.Pods, members)
	}
	if i := slices.Index(k.set.Names(), k.self); i >= 0 && k.problems != nil {
		if refused := checkTemplate(k.set.Pods[i].Metadata.Annotations, k.set.Template); refused != nil {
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
	i := slices.IndexFunc(k.set.Pods, func(p kubeclient.Pod) bool { return p.Metadata.Name == name })
	k.log.Info("rolling update: deleting outdated pod", zap.String("pod", name),
		zap.String("revision", k.set.Pods[i].Revision))
	return k.client.DeletePod(ctx, name, k.set.Pods[i].Metadata.UID)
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
			"has pods that are outdated or not ready", k.set.Etcd).WithRemedy("run: kubectl describe statefulset %s",
			k.set.Etcd))
	}
}

// etcdAllows reports whether the bundled etcd, if there is one, allows the replacement of a pod. An upgrade usually
// replaces the etcd pods as well, and they go first: the primary confirms its leadership through either its standbys or
// etcd, and must not lose both at once. A member that is down does not wait.
func (k *Controller) etcdAllows(ctx context.Context, name string, members []Member) (bool, error) {
	running := slices.ContainsFunc(members, func(m Member) bool {
		return m.Name == name && (m.IsLeader || m.IsRunningStandby)
	})
	if k.set.Etcd == "" || !running && name != k.self {
		return true, nil
	}
	etcd, err := k.client.GetStatefulSet(ctx, k.set.Etcd)
	if err != nil {
		return false, err
	}
	ready := etcd.RolledOut()
	if !ready && !k.waitingForEtcd {
		k.log.Info("rolling update: waiting for all etcd pods to be updated and ready",
			zap.String("statefulset", k.set.Etcd), zap.String("next_pod", name))
	}
	k.waitingForEtcd = !ready
	return ready, nil
}

// nextToReplace returns the pod to delete next in a rolling update. Failed members go first, then the
// standbys in descending order, and the leader last. It returns "" if all pods are current or the update must wait.
// pods has one entry for each replica of the StatefulSets.
func nextToReplace(pods []kubeclient.Pod, members []Member) string {
	var standby, leader, failed string
	mustWait := false
	for _, p := range pods {
		i := slices.IndexFunc(members, func(m Member) bool { return m.Name == p.Metadata.Name })
		var m Member
		if i >= 0 {
			m = members[i]
		}
		outdated := p.Outdated()
		switch {
		case p.MissingOrTerminating():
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
	othersCurrent := k.set.Current && !slices.ContainsFunc(k.set.Pods, func(p kubeclient.Pod) bool {
		return p.MissingOrTerminating() || p.Outdated() && p.Metadata.Name != k.self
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
		!slices.ContainsFunc(k.set.Pods, kubeclient.Pod.Outdated))
	return busy || leaderWaits
}

// forbidRestarts applies while the state of the pods is unknown.
func (k *Controller) forbidRestarts() {
	if k.restarts != nil {
		k.restarts.Allow(false, false)
	}
}
