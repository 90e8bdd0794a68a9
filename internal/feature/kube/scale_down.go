package kube

import (
	"context"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// leaveTimeout limits how long a removed member delays its shutdown. It covers the delivery of the new settings.
const leaveTimeout = configMapDelay + time.Minute

// Leave returns when the local member may begin to shut down. That is at once, unless a scale-down removes it: a leader
// then switches over to a member that stays, and a standby keeps confirming commits until strict mode has ended.
func Leave(ctx context.Context, env feature.Env, members *admin.Client) {
	c := env.Settings().Config
	client, err := kubeclient.InCluster()
	if c.Pgha.Kubernetes.RoleLabel == "" || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	set := kubeclient.PodSet{API: client, Name: kubeclient.StatefulSetOf(c.Name)}
	for logged := false; ; logged = true {
		lookup, cancel := context.WithTimeout(ctx, lookupTimeout)
		err := set.Refresh(lookup, false) // after a failure, the last result remains
		cancel()
		state := cluster.Decode(env.Snapshot(), c.Scope)
		successor, needed := planLeave(state, c.Name, set.Names())
		if !needed || kubeapi.IsStatus(err, http.StatusNotFound) {
			return
		}
		if !logged {
			env.Log.Info("delaying the shutdown of this removed member until the others no longer need it")
		}
		if successor != "" {
			move := cluster.Move{Leader: c.Name, Candidate: successor, Requester: "scale-down"}
			if _, err := members.Switchover(ctx, state, move, leaveTimeout); err != nil {
				env.Log.Warn("could not switch over before the scale-down; shutting down", zap.Error(err))
				return
			}
		}
		if !wait.Sleep(ctx, retryInterval) {
			return
		}
	}
}

// planLeave reports whether the members in staying still need self, and to which of them it should switch over now.
func planLeave(state *cluster.State, self string, staying []string) (successor string, needed bool) {
	if len(staying) == 0 || slices.Contains(staying, self) || state.Config.Pause {
		return "", false
	}
	leaves := func(m cluster.Member) bool {
		return !slices.Contains(staying, m.Name) || !state.IsLeader(m) && m.ReplicationState != "streaming"
	}
	remaining := slices.DeleteFunc(slices.Clone(state.Members), leaves)
	successors := slices.DeleteFunc(state.Eligible(cluster.Move{}), leaves)
	switch leader := state.Leader.Name; {
	case leader == self && len(successors) > 0:
		return successors[0].Name, true
	case len(remaining) == 0: // they are restarting, and could not lead without the last commits
		return "", true
	case leader == self: // one of them becomes synchronous when the other removed members have stopped
		return "", slices.ContainsFunc(remaining, func(m cluster.Member) bool {
			return !m.Member.Tags.NoFailover && !m.Member.Tags.NoSync
		})
	case leader != "" && !slices.Contains(staying, leader) && len(successors) == 0:
		return "", false
	case leader != "" && isConnectingVoter(state, self):
		return "", true
	}
	copies := slices.DeleteFunc(remaining, func(m cluster.Member) bool {
		return m.Member.Tags.NoSync && !state.IsLeader(m)
	})
	return "", state.Config.StrictSync() && len(copies) < 2
}

// isConnectingVoter reports whether commits may be waiting for self, which does not stream yet. That is the state of a
// leader that has just switched over. If it stopped now, its successor would wait for it for pgha.failover_timeout,
// whereas a streaming standby is removed from the synchronous set before it stops.
func isConnectingVoter(state *cluster.State, self string) bool {
	e := state.Sync.QuorumConfig
	if m, _ := state.Find(self); e == nil || len(e.Sets) == 0 || m.ReplicationState == "streaming" {
		return false
	}
	return slices.Contains(e.Sets[len(e.Sets)-1].Names(), self)
}
