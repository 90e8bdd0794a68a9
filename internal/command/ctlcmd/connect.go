package ctlcmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/accounts"
	"github.com/pgha/pgha/internal/restapi/client"
	"github.com/pgha/pgha/internal/restapi/memberkey"
)

// loadSettings reads a configuration file and the agents' environment variables. It returns the defaults if there are
// neither.
func loadSettings(e *env, path string) (settings, error) {
	s := settings{file: path, namespace: "/service", etcd: config.Default().Etcd3}
	if path == "" && !hasAgentVariables(e.environ) {
		return s, nil
	}
	cfg, err := config.LoadClient(path, e.environ)
	if err != nil {
		return s, fmt.Errorf("could not load the configuration: %w", err)
	}
	s.scope = cfg.Scope
	s.configuredScope = cfg.Scope
	s.namespace = cfg.Namespace
	s.installation = cfg.Pgha.Installation
	s.etcd = cfg.CurrentStore().Etcd3
	s.kubernetes = cfg.Kubernetes
	s.zookeeper = cfg.ZooKeeper
	if address := cfg.RestAPI.ConnectAddress; address != "" {
		s.localAPI = cfg.APIScheme() + "://" + address + "/patroni"
	}
	ctl := cfg.Ctl
	s.rest = client.Options{
		Username: ctl.Authentication.Username, Password: ctl.Authentication.Password.Reveal(), CertFile: ctl.CertFile,
		KeyFile:         ctl.KeyFile,
		KeyFilePassword: ctl.KeyFilePassword.Reveal(), CAFile: ctl.CACert, Insecure: ctl.Insecure,
	}
	if !ctl.Authentication.IsSet() { // pgha's own routes then need member credentials
		s.rest.MemberKeys = memberkey.New(cfg.MemberPassword(), cfg.Scope)
	}
	if s.rest.Identity, err = cfg.Identity(); err != nil {
		return s, fmt.Errorf("could not load the cluster certificate: %w", err)
	}
	ownTLS := e.getenv("PGSSLMODE")+e.getenv("PGSSLROOTCERT")+e.getenv("PGSSLCERT") != ""
	if t := cfg.Pgha.TLS; t.Required() && t.ForPostgreSQL() && !ownTLS {
		s.members = s.rest.Identity.ClientConfig()
	}
	if cfg.StoreUsesTLS() {
		s.etcdIdentity = s.rest.Identity
	}
	return s, nil
}

func hasAgentVariables(environ []string) bool {
	for _, entry := range environ {
		if strings.HasPrefix(entry, "PGHA_") || strings.HasPrefix(entry, "PATRONI_") {
			return true
		}
	}
	return false
}

// newAgentClient returns a client for the members' REST API.
func newAgentClient(s settings) (*client.Client, error) {
	s.rest.UserAgent = "pghactl/" + buildinfo.Version()
	return client.New(s.rest)
}

// openStore creates the client of the consensus store. It connects lazily, so an error indicates invalid settings.
func openStore(_ context.Context, s settings) (store, error) {
	if len(s.agents) > 0 {
		agents, err := newAgentClient(s)
		return accounts.Store{Scope: s.scope, Agents: agents, URLs: s.agents}, err
	}
	options := consensus.Options{Identity: s.etcdIdentity}
	if s.scope == s.configuredScope {
		options.Installation = s.installation
	}
	return consensus.Open(config.Store{Etcd3: s.etcd, Kubernetes: s.kubernetes, ZooKeeper: s.zookeeper},
		strings.TrimSuffix(s.namespace, "/"), s.scope, options)
}
