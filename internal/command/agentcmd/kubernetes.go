package agentcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/restapi"
)

// fileCheckInterval is how often mounted files are checked. Kubernetes itself takes up to a minute to update them.
const fileCheckInterval = 5 * time.Second

// reloadTask returns a task that reloads the configuration when its file or a certificate has changed. Kubernetes does
// not signal the agent when it updates a volume.
func (p *parts) reloadTask(path string) feature.Task {
	last := p.fileVersions(path)
	run := func(_ context.Context, env feature.Env) error {
		now := p.fileVersions(path)
		if now == last {
			return nil
		}
		last = now
		env.Log.Info("configuration or certificate file changed; reloading")
		return p.agent.ReloadNow()
	}
	return feature.Task{Name: "reload changed files", Interval: fileCheckInterval, Timeout: 30 * time.Second, Run: run}
}

// fileVersions returns a string that changes whenever one of the files changes.
func (p *parts) fileVersions(path string) string {
	c := p.started
	if n := p.newest.Load(); n != nil {
		c = n
	}
	server := c.PostgreSQL.Parameters
	var all strings.Builder
	for _, f := range []string{
		path, c.Pgha.Declaration,
		c.RestAPI.CertFile, c.RestAPI.KeyFile, c.RestAPI.CAFile, server["ssl_cert_file"], server["ssl_key_file"], server["ssl_ca_file"],
	} {
		if st, err := os.Stat(f); err == nil {
			fmt.Fprintln(&all, f, st.ModTime().UnixNano(), st.Size())
		}
	}
	return all.String()
}

// addKubernetes registers the Kubernetes integration if pgha.kubernetes enables it. Its services run on every member,
// because a standby also probes the proxies and reports its own problems.
func (p *parts) addKubernetes(host *feature.Host, c *config.Config, path string, gate kube.RestartGate, log *zap.Logger) {
	k := c.Pgha.Kubernetes
	if k.RoleLabel == "" {
		return
	}
	log = log.Named("kubernetes")
	p.agent.AddTask(host.Isolate(p.reloadTask(path)))
	api, err := kube.InCluster()
	if err != nil {
		log.Error("could not create the Kubernetes client; role labels of pods will not be updated", zap.Error(err))
		return
	}
	add := func(name string, run func(context.Context, feature.Env)) {
		host.AddService(feature.Service{Name: name, Run: func(ctx context.Context, env feature.Env) error {
			run(ctx, env)
			return nil
		}})
	}
	labels := kube.Labels{Key: k.RoleLabel, Primary: k.LeaderLabelValue, Replica: k.FollowerLabelValue}
	cluster := clusterAdapter{p.agent, func() bool { return p.agent.Settings().Dynamic.Maintenance.AutoRestart }}
	add("kubernetes labels", func(ctx context.Context, _ feature.Env) {
		kube.NewController(api, c.Name, labels, cluster, log).WithRestarts(gate).Run(ctx)
	})
	add("kubernetes volumes", func(ctx context.Context, env feature.Env) { p.newVolumes(api, c.Name, env, log).Run(ctx) })
	if k.Proxy != "" {
		add("kubernetes proxies", func(ctx context.Context, env feature.Env) {
			api.MonitorProxies(ctx, k.Proxy, kube.HAProxyProbePort, cluster.Leads, env.Problems, log)
		})
	}
	if k.Pooler != "" {
		add("kubernetes poolers", func(ctx context.Context, env feature.Env) {
			api.MonitorProxies(ctx, k.Pooler, kube.PoolerProbePort, cluster.Leads, env.Problems, log)
		})
	}
	add("kubernetes events", func(ctx context.Context, _ feature.Env) {
		api.PublishProblems(ctx, c.Name, func() []problem.Problem { return p.agent.State().Loop.Problems }, log)
	})
}

// discoverPoolers returns a function that lists the pods of a StatefulSet of poolers, or nil if there is none.
func discoverPoolers(statefulSet string) func(context.Context) ([]string, error) {
	if statefulSet == "" {
		return nil
	}
	api, err := kube.InCluster()
	if err != nil {
		return func(context.Context) ([]string, error) { return nil, err }
	}
	return api.Poolers(statefulSet).Addresses
}

// clusterAdapter presents the agent's view of the cluster to package kube.
type clusterAdapter struct {
	node        restapi.Node
	autoRestart func() bool
}

func (s clusterAdapter) Leads() bool {
	if s.node.Now() >= s.node.LeaderUntil() {
		return false
	}
	state := s.node.State()
	return state.Server.Writable == election.Yes || state.View.StandbyCluster && state.Server.Responding
}

func (s clusterAdapter) Members(ctx context.Context) ([]kube.Member, bool, error) {
	view, err := s.node.Cluster(ctx)
	if err != nil {
		return nil, false, err
	}
	var out []kube.Member
	for _, m := range view.Cluster.Members {
		leads := view.Cluster.Leader.Present && view.Cluster.Leader.Name == m.Name
		out = append(out, kube.Member{
			Name: m.Name, IsLeader: leads, IsRunningStandby: !leads && m.State == election.StateRunning && m.Role == restapi.RoleReplica,
			IsCloning: m.State == election.StateCreating, AwaitsRestart: m.PendingRestart && s.autoRestart(),
		})
	}
	return out, view.Pause, nil
}

const credentialsTimeout = 2 * time.Minute

func newCredentialsCommand() *cobra.Command {
	var clusterSecret string
	cmd := &cobra.Command{
		Use:   "credentials [SECRET KEY...]",
		Short: "Generate missing passwords in a Kubernetes Secret",
		Long: `Runs in a pod before the agent starts, and generates a password for each KEY that the Secret does
not contain. Existing keys are not changed. The service account needs the verbs get and patch on
the Secrets.`,
		Example:       "  pgha-agent credentials --cluster-secret pg-pgha-cluster-secret pg-pgha-credentials superuser standby",
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 || len(args) == 0 && clusterSecret == "" {
				return errors.New("nothing to generate: name a Secret and its keys, or use --cluster-secret")
			}
			api, err := kube.InCluster()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), credentialsTimeout)
			defer cancel()
			for {
				err := fillSecrets(ctx, cmd, api, clusterSecret, args)
				refused, responded := errors.AsType[*kube.StatusError](err)
				_, invalid := errors.AsType[*pki.Error](err)
				if err == nil || invalid || responded && refused.Code < http.StatusInternalServerError {
					return err
				}
				cmd.PrintErrln("could not reach the Kubernetes API server; retrying:", err)
				select {
				case <-ctx.Done():
					return err
				case <-time.After(time.Second):
				}
			}
		},
	}
	cmd.Flags().StringVar(&clusterSecret, "cluster-secret", "",
		`Secret in which to generate the key "secret", and to keep its CA in "ca.crt"`)
	return cmd
}

func fillSecrets(ctx context.Context, cmd *cobra.Command, api *kube.Client, clusterSecret string, args []string) error {
	if clusterSecret != "" {
		if err := api.UpdateSecret(ctx, clusterSecret, completeClusterSecret); err != nil {
			return err
		}
	}
	if len(args) == 0 {
		return nil
	}
	made, err := api.FillSecret(ctx, args[0], args[1:])
	if len(made) > 0 {
		cmd.Println("generated passwords in Secret", args[0]+":", fmt.Sprint(made))
	}
	return err
}

// completeClusterSecret returns the keys to write, if the secret is missing or ca.crt does not match it.
func completeClusterSecret(data map[string][]byte) (map[string][]byte, error) {
	secret := cmp.Or(string(data["secret"]), pki.NewSecret())
	identity, err := pki.Load(pki.Options{Secret: secret})
	if err != nil || bytes.Equal(identity.BundlePEM(), data["ca.crt"]) {
		return nil, err
	}
	return map[string][]byte{"secret": []byte(secret), "ca.crt": identity.BundlePEM()}, nil
}
