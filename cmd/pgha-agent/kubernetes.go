package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/kube"
	"github.com/pgha/pgha/internal/restapi"
)

// fileCheckInterval is how often mounted files are checked. Kubernetes itself takes up to a minute to update them.
const fileCheckInterval = 5 * time.Second

// watchFiles reloads the configuration when it or a certificate changes, because Kubernetes sends no signal when it
// updates a volume.
func (p *parts) watchFiles(ctx context.Context, path string, log *zap.Logger) {
	last := p.fileVersions(path)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(fileCheckInterval):
		}
		if now := p.fileVersions(path); now != last {
			last = now
			log.Info("configuration or certificate file changed; reloading")
			if err := p.agent.ReloadNow(); err != nil {
				log.Error("could not reload the configuration; the previous settings remain in effect", zap.Error(err))
			}
		}
	}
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
		path, c.RestAPI.CertFile, c.RestAPI.KeyFile, c.RestAPI.CAFile, server["ssl_cert_file"], server["ssl_key_file"], server["ssl_ca_file"],
	} {
		if st, err := os.Stat(f); err == nil {
			fmt.Fprintln(&all, f, st.ModTime().UnixNano(), st.Size())
		}
	}
	return all.String()
}

// startKubernetes maintains pod labels and Events until ctx is canceled, if pgha.kubernetes is configured.
func (p *parts) startKubernetes(ctx context.Context, c *config.Config, path string, log *zap.Logger) {
	k := c.Pgha.Kubernetes
	if k.RoleLabel == "" {
		return
	}
	log = log.Named("kubernetes")
	go p.watchFiles(ctx, path, log)
	api, err := kube.InCluster()
	if err != nil {
		log.Error("could not create the Kubernetes client; role labels of pods will not be updated", zap.Error(err))
		return
	}
	labels := kube.Labels{Key: k.RoleLabel, Primary: k.LeaderLabelValue, Replica: k.FollowerLabelValue}
	go kube.NewKeeper(api, c.Name, labels, clusterAdapter{p.agent}, log).Run(ctx)
	if k.Proxy != "" {
		go api.Proxies(ctx, k.Proxy, clusterAdapter{p.agent}.Leads, p.agent.Reporter(), log)
	}
	go api.TellProblems(ctx, c.Name, func() []string { return p.agent.State().Loop.Problems }, log)
}

// clusterAdapter presents the agent's view of the cluster to package kube.
type clusterAdapter struct{ node restapi.Node }

func (s clusterAdapter) Leads() bool {
	return s.node.Now() < s.node.LeaderUntil() && s.node.State().Server.Writable == election.Yes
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
			Name: m.Name, Leads: leads, Serves: !leads && m.State == election.StateRunning && m.Role == restapi.RoleReplica,
			Copying: m.State == election.StateCreating,
		})
	}
	return out, view.Pause, nil
}

const credentialsTimeout = 2 * time.Minute

func newCredentialsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "credentials SECRET KEY...",
		Short: "Generate missing passwords in a Kubernetes Secret",
		Long: `Runs in a pod before the agent starts, and generates a password for each KEY that the Secret does
not contain. Existing keys are not changed. The service account needs the verbs get and patch on
the Secret.`,
		Example:       "  pgha-agent credentials pg-pgha-credentials superuser-password replication-password",
		Args:          cobra.MinimumNArgs(2),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			api, err := kube.InCluster()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), credentialsTimeout)
			defer cancel()
			for {
				made, err := api.FillSecret(ctx, args[0], args[1:])
				var refused *kube.StatusError
				if err == nil || errors.As(err, &refused) && refused.Code < http.StatusInternalServerError {
					if len(made) > 0 {
						cmd.Println("generated passwords in Secret", args[0]+":", fmt.Sprint(made))
					}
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
}
