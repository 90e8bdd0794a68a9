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

// filesLook is how often mounted files are looked at. Kubernetes itself takes up to a minute to bring a change to them.
const filesLook = 5 * time.Second

// followFiles reloads the configuration whenever it or a certificate has changed: of what Kubernetes changes in a volume nobody tells
// the agent.
func (p *parts) followFiles(ctx context.Context, path string, log *zap.Logger) {
	last := p.fileVersions(path)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(filesLook):
		}
		if now := p.fileVersions(path); now != last {
			last = now
			log.Info("the configuration, or a certificate that it names, has changed")
			if err := p.agent.ReloadNow(); err != nil {
				log.Error("reload", zap.Error(err))
			}
		}
	}
}

// fileVersions tells one state of the files from another.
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

// tellKubernetes keeps pods informed until ctx ends, where pgha.kubernetes asks for it.
func (p *parts) tellKubernetes(ctx context.Context, c *config.Config, path string, log *zap.Logger) {
	k := c.Pgha.Kubernetes
	if k.RoleLabel == "" {
		return
	}
	log = log.Named("kubernetes")
	go p.followFiles(ctx, path, log)
	api, err := kube.InCluster()
	if err != nil {
		log.Error("pods show no roles (pgha.kubernetes)", zap.Error(err))
		return
	}
	labels := kube.Labels{Key: k.RoleLabel, Primary: k.LeaderLabelValue, Replica: k.FollowerLabelValue}
	go kube.NewKeeper(api, c.Name, labels, shownCluster{p.agent}, log).Run(ctx)
	if k.Proxy != "" {
		go api.Proxies(ctx, k.Proxy, shownCluster{p.agent}.Leads, p.agent.Reporter(), log)
	}
	go api.TellProblems(ctx, c.Name, func() []string { return p.agent.State().Loop.Problems }, log)
}

// shownCluster is what the agent shows everybody, as the keeper of pods wants it.
type shownCluster struct{ node restapi.Node }

func (s shownCluster) Leads() bool {
	return s.node.Now() < s.node.LeaderUntil() && s.node.State().Server.Writable == election.Yes
}

func (s shownCluster) Members(ctx context.Context) ([]kube.Member, bool, error) {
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

const credentialsPatience = 2 * time.Minute

func newCredentialsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "credentials SECRET KEY…",
		Short: "Give a Secret of Kubernetes the passwords that nobody has chosen, once",
		Long: `Runs in a pod before the agent. Keys that the Secret has are left as they are. The service account needs the verbs get and patch
for that Secret.`,
		Example:       "  pgha-agent credentials pg-pgha-credentials superuser-password replication-password",
		Args:          cobra.MinimumNArgs(2),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			api, err := kube.InCluster()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), credentialsPatience)
			defer cancel()
			for {
				made, err := api.FillSecret(ctx, args[0], args[1:])
				var refused *kube.StatusError
				if err == nil || errors.As(err, &refused) && refused.Code < http.StatusInternalServerError {
					if len(made) > 0 {
						cmd.Println("made and kept in Secret", args[0]+":", fmt.Sprint(made))
					}
					return err
				}
				cmd.PrintErrln("the API server does not answer, and is asked again:", err)
				select {
				case <-ctx.Done():
					return err
				case <-time.After(time.Second):
				}
			}
		},
	}
}
