package kube

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// fileCheckInterval is how often mounted files are checked. Kubernetes itself takes up to a minute to update them.
const fileCheckInterval = 5 * time.Second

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
	api, err := InCluster()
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
	host.AddService(expectedMembersService(api, c.Name))
	host.AddService(versionService(api, c.Name))
	host.AddService(roleChangeService(api, c.Name))
	labels := Labels{Key: k.RoleLabel, Primary: k.LeaderLabelValue, Replica: k.FollowerLabelValue}
	view := agentView{host.Env, agent}
	add("kubernetes labels", func(ctx context.Context, env feature.Env) {
		controller := NewController(api, c.Name, labels, view, log).WithRestarts(permit)
		controller.problems = env.Problems
		controller.Run(ctx)
	})
	add("kubernetes stuck pod", api.replaceWhenStuck)
	add("kubernetes volumes", func(ctx context.Context, env feature.Env) { newVolumes(api, c.Name, env).run(ctx, env) })
	if k.Proxy != "" {
		add("kubernetes proxies", func(ctx context.Context, env feature.Env) {
			api.MonitorProxies(ctx, env, k.Proxy, HAProxyProbePort, view.Leads)
		})
	}
	if k.Pooler != "" {
		add("kubernetes poolers", func(ctx context.Context, env feature.Env) {
			api.MonitorProxies(ctx, env, k.Pooler, PoolerProbePort, view.Leads)
		})
	}
	add("kubernetes events", func(ctx context.Context, env feature.Env) {
		api.PublishProblems(ctx, env, c.Name, func() []problem.Problem { return env.Status().Loop.Problems })
	})
}

// DiscoverPoolers returns a function that lists the pods of pgha.kubernetes.pooler, or nil if that is not set.
func DiscoverPoolers(host *feature.Host) func(context.Context) ([]string, error) {
	statefulSet := host.Settings().Config.Pgha.Kubernetes.Pooler
	if statefulSet == "" {
		return nil
	}
	api, err := InCluster()
	if err != nil {
		return func(context.Context) ([]string, error) { return nil, err }
	}
	return api.Poolers(statefulSet).Addresses
}

// reloadService returns a service that reloads the configuration when its file or a certificate has changed.
// Kubernetes does not signal the agent when it updates a volume.
func reloadService(agent Agent, path string, started *config.Config) feature.Service {
	last := fileVersions(path, started)
	run := func(_ context.Context, env feature.Env) error {
		now := fileVersions(path, env.Settings().Config)
		if now == last {
			return nil
		}
		last = now
		env.Log.Info("configuration or certificate file changed; reloading")
		return agent.ReloadNow()
	}
	return feature.Service{
		Name: "reload changed files", Run: feature.Repeat(fileCheckInterval, 30*time.Second, run),
	}
}

// fileVersions returns a string that changes whenever one of the files changes.
func fileVersions(path string, c *config.Config) string {
	server := c.PostgreSQL.Parameters
	var all strings.Builder
	for _, f := range []string{
		path, c.Pgha.Declaration, c.RestAPI.CertFile, c.RestAPI.KeyFile, c.RestAPI.CAFile,
		server["ssl_cert_file"], server["ssl_key_file"], server["ssl_ca_file"],
	} {
		if st, err := os.Stat(f); err == nil {
			fmt.Fprintln(&all, f, st.ModTime().UnixNano(), st.Size())
		}
	}
	return all.String()
}

// walGrowthService returns a service that reloads the configuration when the file system of pg_wal has grown, because
// pgha.tune derives max_wal_size from its size.
func walGrowthService(agent Agent) feature.Service {
	var last int64
	run := func(_ context.Context, env feature.Env) error {
		size, _, _ := datadir.VolumeSpace(env.Postgres.Data.Path("pg_wal")) // zero while there is no data directory
		last = cmp.Or(last, size)
		// The size of a ZFS or Btrfs volume varies slightly.
		if size <= last+last/100 {
			return nil
		}
		last = size
		env.Log.Info("the file system of pg_wal has grown; reloading", zap.Int64("size_bytes", size))
		return agent.ReloadNow()
	}
	return feature.Service{
		Name: "reload after volume growth", Run: feature.Repeat(volumeInterval, feature.DefaultTimeout, run),
	}
}

// newVolumes returns the growth of the local pod's claims.
func newVolumes(api *Client, pod string, env feature.Env) *Volumes {
	return &Volumes{
		API: api, Pod: pod, Problems: env.Problems, Log: env.Log,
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
func expectedMembersService(api *Client, self string) feature.Service {
	run := func(ctx context.Context, env feature.Env) error {
		set := podSet{api: api, name: statefulSetOf(self)}
		// the Controller sends the same request, and warns of its failure
		if err := set.refresh(ctx, false); err != nil {
			env.Log.Debug("could not read the expected members", zap.Error(err))
			return nil
		}
		names, snapshot := set.names(), env.Snapshot()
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

// versionAnnotation on the leader's pod holds the major version of the data. The chart reads it, and rejects an image
// that could not start that data.
const versionAnnotation = "pgha/postgres-version"

// versionService returns a service that sets versionAnnotation on self, the local pod.
func versionService(api *Client, self string) feature.Service {
	published := 0
	run := func(ctx context.Context, env feature.Env) error {
		major, err := env.Postgres.Data.MajorVersion()
		if upgrade := cluster.Decode(env.Snapshot(), env.Member.State().Scope).Upgrade; upgrade.Active() {
			major, err = upgrade.To, nil // the data can change at any moment
		}
		if err == nil && major != published {
			err = api.annotate(ctx, self, versionAnnotation, strconv.Itoa(major))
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

// Codes of the problems that this package reports.
const (
	ProxyUnreachable   problem.Code = "proxy_unreachable"
	RolloutBlocked     problem.Code = "rollout_blocked"
	VolumeGrowthFailed problem.Code = "volume_growth_failed"
	VolumeAtLimit      problem.Code = "volume_at_limit"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: ProxyUnreachable, Severity: problem.Critical, Title: "no HAProxy pod is reachable",
		Explanation: "The leader adds a proxy to the application Service only after it has connected to the " +
			"proxy's port 7000. It cannot connect to any proxy, so applications may be unable to reach PostgreSQL.",
		Action: "Check that the proxy pods are running, and that NetworkPolicies allow connections from the " +
			"members to port 7000 of the proxies.",
	}, {
		Code: RolloutBlocked, Severity: problem.Warning, Title: "a rolling update is blocked",
		Explanation: "The new pods would use another consensus store or could not start the data, or the pods of the " +
			"bundled etcd have not been up to date and ready for ten minutes.",
		Action: "Revert the change of the store or the image, or repair the etcd pod.",
	}, {
		Code: VolumeGrowthFailed, Severity: problem.Warning, Title: "a volume could not be enlarged",
		Explanation: "Kubernetes refused the new size of the member's claim, or the storage driver has not " +
			"provided it within ten minutes.",
		Action: "Check `kubectl describe pvc`, the namespace's ResourceQuota, and `allowVolumeExpansion` " +
			"in the StorageClass. If the driver expands only unmounted volumes, delete the pod.",
	}, {
		Code: VolumeAtLimit, Severity: problem.Warning, Title: "a volume has reached the limit of autoscaling",
		Explanation: "It has less than `minFreePercentage` free, and may not grow beyond `maxCapacity`.",
		Action:      "Raise `autoscaling.maxCapacity` with `helm upgrade`, or free space.",
	}}
}
