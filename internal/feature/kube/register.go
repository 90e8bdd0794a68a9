package kube

import (
	"context"
	"path/filepath"
	"slices"
	"strconv"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// Agent is what the integration needs from the agent in addition to feature.Env.
type Agent interface {
	// Cluster reads the current state of the cluster from the consensus store.
	Cluster(ctx context.Context) (api.ClusterView, error)
	// ReloadNow rereads and applies the configuration file.
	ReloadNow() error
	// LeaderUntil returns the time until which the member passes the leader's health check.
	LeaderUntil() election.Instant
}

// Register adds the Kubernetes integration if pgha.kubernetes enables it. path is the configuration file. The services
// run on every member, because a standby also tracks the proxies and reports its own problems.
func Register(host *feature.Host, agent Agent, path string, permit RestartPermit) {
	c := host.Settings().Config
	k := c.Pgha.Kubernetes
	if k.RoleLabel == "" {
		return
	}
	log := host.Log.Named("kubernetes")
	host.AddService(reloadService(agent, path, c))
	host.AddService(walGrowthService(agent))
	client, err := kubeclient.InCluster()
	if err != nil {
		log.Error("could not create the Kubernetes client; role labels of pods will not be updated", zap.Error(err))
		return
	}
	add := func(name string, run func(context.Context, feature.Env)) {
		host.AddService(feature.Service{Name: name, Run: func(ctx context.Context, env feature.Env) error {
			env.Log = log
			run(ctx, env)
			return nil
		}})
	}
	host.AddService(expectedMembersService(client, c.Name))
	host.AddService(versionService(client, c.Name))
	host.AddService(roleChangeService(client, c.Name))
	labels := Labels{Key: k.RoleLabel, Primary: k.LeaderLabelValue, Replica: k.FollowerLabelValue}
	view := agentView{host.Env, agent}
	add("kubernetes labels", func(ctx context.Context, env feature.Env) {
		controller := NewController(client, c.Name, labels, view, log).WithRestarts(permit)
		controller.problems = env.Problems
		controller.Run(ctx)
	})
	add("kubernetes stuck pod", func(ctx context.Context, env feature.Env) { replaceWhenStuck(ctx, client, env) })
	add("kubernetes volumes", func(ctx context.Context, env feature.Env) { newVolumes(client, c.Name, env).run(ctx, env) })
	if k.Proxy != "" {
		add("kubernetes proxies", func(ctx context.Context, env feature.Env) {
			monitorProxies(ctx, client, env, k.Proxy, HAProxyProbePort, view.Leads)
		})
	}
	if k.Pooler != "" {
		add("kubernetes poolers", func(ctx context.Context, env feature.Env) {
			monitorProxies(ctx, client, env, k.Pooler, PoolerProbePort, view.Leads)
		})
	}
	add("kubernetes events", func(ctx context.Context, env feature.Env) {
		publishProblems(ctx, client, env, c.Name, func() []problem.Problem { return env.Status().Loop.Problems })
	})
}

// DiscoverPoolers returns a function that lists the pods of pgha.kubernetes.pooler, or nil if that is not set.
func DiscoverPoolers(host *feature.Host) func(context.Context) ([]string, error) {
	statefulSet := host.Settings().Config.Pgha.Kubernetes.Pooler
	if statefulSet == "" {
		return nil
	}
	client, err := kubeclient.InCluster()
	if err != nil {
		return func(context.Context) ([]string, error) { return nil, err }
	}
	return newPoolers(client, statefulSet).Addresses
}

// newVolumes returns the growth of the local pod's claims.
func newVolumes(client *kubeclient.Client, pod string, env feature.Env) *Volumes {
	return &Volumes{
		API: client, Pod: pod, Problems: env.Problems, Log: env.Log,
		Leader: func() string { return env.Member.State().Leader },
		Space: func(volume string) (size, free int64) {
			// The member's usage report cannot be used: it omits pg_wal if both claims are on one file system.
			path := env.Postgres.Options().DataDir
			if volume == "wal" {
				path = filepath.Join(path, "pg_wal")
			}
			size, free, _ = datadir.VolumeSpace(path) // zero while there is no data directory
			return size, free
		},
	}
}

// agentView implements Cluster.
type agentView struct {
	env   feature.Env
	agent Agent
}

// Leads follows the health check, because labels route clients. A replaced leader that still holds its lease would
// otherwise take the label back from its successor.
func (v agentView) Leads() bool {
	if v.agent.LeaderUntil() <= v.env.Now() {
		return false
	}
	state := v.env.Status()
	return state.Server.Writable == pgstate.Yes || state.View.StandbyCluster && state.Server.Responding
}

func (v agentView) Changed() (changed <-chan struct{}, holdsKey bool) {
	changed = v.env.Changed()
	state := v.env.Member.State()
	return changed, state.Leader == state.Name
}

func (v agentView) Members(ctx context.Context) ([]Member, bool, error) {
	view, err := v.agent.Cluster(ctx)
	if err != nil {
		return nil, false, err
	}
	autoRestart := v.env.Settings().Dynamic.Maintenance.AutoRestart
	var out []Member
	for _, m := range view.Cluster.Members {
		leads := view.Cluster.Leader.Present && view.Cluster.Leader.Name == m.Name
		out = append(out, Member{
			Name: m.Name, IsLeader: leads, IsKept: m.State == election.StateKept,
			IsRunningStandby: !leads && m.State == election.StateRunning && m.Role == api.RoleReplica,
			IsCloning:        m.State == election.StateCreating, AwaitsRestart: m.PendingRestart && autoRestart,
			AvoidsReads: view.Cluster.AvoidsReads(&m),
		})
	}
	return out, view.Pause, nil
}

// expectedMembersService returns a service that records the pods of the members' StatefulSets in the consensus
// store, so that a member that was scaled away is not reported as missing. self is the local pod.
func expectedMembersService(client *kubeclient.Client, self string) feature.Service {
	run := func(ctx context.Context, env feature.Env) error {
		set := kubeclient.PodSet{API: client, Name: kubeclient.StatefulSetOf(self)}
		// the Controller sends the same request, and warns of its failure
		if err := set.Refresh(ctx, false); err != nil {
			env.Log.Debug("could not read the expected members", zap.Error(err))
			return nil
		}
		names, snapshot := set.Names(), env.Snapshot()
		recorded, _ := cluster.ExpectedMembers.In(snapshot)
		_, initialized := snapshot.Get(dcs.KeyConfig)
		// If this member is not in the list, the cluster is shutting down or the next leader records it.
		if !initialized || !slices.Contains(names, self) || slices.Equal(recorded, names) {
			return nil
		}
		_, err := cluster.ExpectedMembers.Update(ctx, env.Store, func(value *[]string) { *value = names })
		return err
	}
	return feature.Service{
		Name: "record expected members", LeaderOnly: true,
		Run: feature.Repeat(leaderSyncInterval, feature.DefaultTimeout, run),
	}
}

// versionService returns a service that sets VersionAnnotation on self, the local pod.
func versionService(client *kubeclient.Client, self string) feature.Service {
	published := 0
	run := func(ctx context.Context, env feature.Env) error {
		major, err := env.Postgres.Data.MajorVersion()
		if upgrade := cluster.Decode(env.Snapshot(), env.Member.State().Scope).Upgrade; upgrade.Active() {
			major, err = upgrade.To, nil // the data can change at any moment
		}
		if err == nil && major != published {
			err = client.Annotate(ctx, self, kubeclient.VersionAnnotation, strconv.Itoa(major))
		}
		if err != nil { // the Controller warns of an unreachable API server
			env.Log.Debug("could not publish the version of PostgreSQL", zap.Error(err))
			return nil
		}
		published = major
		return nil
	}
	return feature.Service{
		Name: "publish PostgreSQL version", LeaderOnly: true,
		Run: feature.Repeat(leaderSyncInterval, feature.DefaultTimeout, run),
	}
}
