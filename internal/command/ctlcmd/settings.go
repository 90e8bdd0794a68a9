package ctlcmd

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/accounts"
	"github.com/pgha/pgha/internal/hostfile"
)

// settings identifies a cluster and how to connect to it. In order of precedence, the values come from flags, the
// environment, the configuration file and defaults.
type settings struct {
	// configuredScope is the cluster of the configuration file. A flag or argument may select another.
	configuredScope string
	installation    string   // pgha.installation, which applies to configuredScope
	leftStores      []uint64 // see consensus.LeftStores

	scope     string
	namespace string
	file      string // path of the configuration file; empty if none was read
	localAPI  string // REST API URL, if the file belongs to an agent

	// agents, if set, are the base URLs of the agents through which the store is reached.
	agents []string
	// etcd applies if kubernetes and zookeeper are nil.
	kubernetes   *config.KubernetesStore
	zookeeper    *config.ZooKeeper
	etcd         config.Etcd3
	etcdIdentity *pki.Identity  // nil unless etcd uses pgha.tls
	rest         client.Options // rows C-119 to C-124
	// members verifies the members' PostgreSQL. It is nil unless they use pgha.tls for it.
	members *tls.Config
}

// basePath returns the prefix of the cluster's keys.
func (s settings) basePath() string { return admin.BasePath(s.namespace, s.scope) }

// origin describes the source of the settings, for use in hints.
func (s settings) origin() string {
	if s.file == "" {
		return "no configuration file was read"
	}
	return "settings from " + s.file
}

// globalFlags holds the flags that all commands accept.
type globalFlags struct {
	configFile string
	dcsURL     string
	scope      string
	namespace  string
	insecure   bool
	group      string
}

// resolve combines flags, environment and configuration file. cluster is the CLUSTER argument, and may be empty.
func (g *globalFlags) resolve(e *env, cluster string) (settings, error) {
	path, err := g.findFile(e)
	if err != nil {
		return settings{}, err
	}
	s, err := loadSettings(e, path)
	if err != nil {
		return settings{}, err
	}
	if dcsURL := cmp.Or(g.dcsURL, e.getenv("DCS_URL")); dcsURL != "" {
		if err := s.applyDCSURL(dcsURL); err != nil {
			return settings{}, err
		}
	}
	if g.namespace != "" {
		s.namespace = "/" + strings.Trim(g.namespace, "/")
		if s.kubernetes != nil && !strings.Contains(g.namespace, "/") { // like the top-level namespace in a file
			s.kubernetes.Namespace = g.namespace
		}
	}
	s.scope = cmp.Or(cluster, g.scope, s.scope)
	s.rest.Insecure = s.rest.Insecure || g.insecure
	if len(s.etcd.Endpoints()) == 0 && s.etcd.SRV == "" {
		s.etcd.URL = "http://127.0.0.1:2379"
	}
	return s, nil
}

// resolveCluster is like resolve, but fails if no cluster name is set.
func (g *globalFlags) resolveCluster(e *env, cluster string) (settings, error) {
	s, err := g.resolve(e, cluster)
	if err != nil {
		return s, err
	}
	if s.scope == "" {
		return s, errhint.With(usagef("no cluster specified"),
			"pass the cluster name as an argument, or use -c FILE with a file that sets scope (%s)", s.origin())
	}
	return s, nil
}

// findFile returns the path of the configuration file, or "". A file named by -c or the environment must exist.
// Otherwise it returns the first default location that exists.
func (g *globalFlags) findFile(e *env) (string, error) {
	named, from := g.configFile, "-c"
	for _, name := range []string{"PGHACTL_CONFIG_FILE", "PATRONICTL_CONFIG_FILE"} {
		if named == "" {
			named, from = e.getenv(name), name
		}
	}
	if named != "" {
		if _, err := os.Stat(named); err != nil {
			return "", errhint.With(fmt.Errorf("could not read the configuration file: %w", err),
				"the path comes from %s", from)
		}
		return named, nil
	}
	if e.configDir != "" {
		for _, name := range []string{"pgha/pghactl.yaml", "patroni/patronictl.yaml"} {
			path := filepath.Join(e.configDir, name)
			if _, err := os.Stat(path); err == nil {
				return path, nil
			}
		}
	}
	return onlyFile(e.etcDir), nil
}

// onlyFile returns the YAML file in dir if there is exactly one, besides its local file. With several agents on a host,
// the choice would be ambiguous.
func onlyFile(dir string) string {
	var found []string
	for _, pattern := range []string{"*.yml", "*.yaml"} {
		matches, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil {
			return ""
		}
		found = append(found, matches...)
	}
	found = slices.DeleteFunc(found, func(path string) bool { return filepath.Base(path) == hostfile.OtherSiteFile })
	if len(found) == 2 && found[0] == config.LocalFile(found[1]) {
		return found[1]
	}
	if len(found) != 1 {
		return ""
	}
	return found[0]
}

// applyDCSURL parses "[scheme://]host[:port][,host…][/namespace]" (row L-03) and replaces all configured endpoints.
func (s *settings) applyDCSURL(text string) error {
	scheme, rest, ok := strings.Cut(text, "://")
	if !ok {
		scheme, rest = "etcd3", text
	}
	transport := "http"
	switch strings.ToLower(scheme) {
	case "etcd", "etcd3", "http":
	case "https", "etcds", "etcd3s":
		transport = "https"
	case "kubernetes":
		name, namespace, _ := strings.Cut(rest, "/")
		s.kubernetes, s.zookeeper = &config.KubernetesStore{Context: name, Namespace: strings.Trim(namespace, "/")}, nil
		return nil
	case "pgha", "pgha+http":
		transport = map[string]string{"pgha": "https", "pgha+http": "http"}[strings.ToLower(scheme)]
		for host := range strings.SplitSeq(strings.TrimSuffix(rest, "/"), ",") {
			if _, _, err := net.SplitHostPort(host); err != nil {
				return errhint.With(usagef("missing host or port in URL %q", text), "use pgha://HOST:8008")
			}
			s.agents = append(s.agents, transport+"://"+host)
		}
		return nil
	case "zookeeper":
	default:
		return errhint.With(usagef("unsupported consensus store %q in URL %q", scheme, text),
			"use etcd3://HOST:PORT, https://HOST:PORT, zookeeper://HOST:PORT or kubernetes://[CONTEXT]/NAMESPACE")
	}
	hosts, namespace, _ := strings.Cut(rest, "/")
	if transport == "http" && s.etcd.CACert != "" && strings.HasPrefix(scheme, "etcd") {
		transport = "https"
	}
	list := strings.Split(hosts, ",")
	if slices.Contains(list, "") {
		return errhint.With(usagef("missing host in URL %q", text), "use etcd3://HOST:PORT")
	}
	var zookeeper *config.ZooKeeper
	if strings.EqualFold(scheme, "zookeeper") {
		zookeeper = cmp.Or(s.zookeeper, &config.ZooKeeper{}) // keeps the credentials
		zookeeper.SetHosts(list)
	}
	s.kubernetes, s.zookeeper = nil, zookeeper
	e := &s.etcd
	e.Protocol = transport
	e.Port = 2379
	e.Hosts = list
	e.Host = ""
	e.URL = ""
	e.Proxy = ""
	e.SRV = ""
	namespace = strings.Trim(namespace, "/")
	if namespace != "" {
		s.namespace = "/" + namespace
	}
	return nil
}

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
	s.leftStores = consensus.LeftStores(cfg)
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
	return slices.ContainsFunc(environ, func(entry string) bool {
		return strings.HasPrefix(entry, "PGHA_") || strings.HasPrefix(entry, "PATRONI_")
	})
}

// newAgentClient returns a client for the members' REST API.
func newAgentClient(s settings) (*client.Client, error) {
	s.rest.Scope = s.scope
	s.rest.UserAgent = "pghactl/" + buildinfo.Version()
	return client.New(s.rest)
}

// openStore creates the client of the consensus store. It connects lazily, so an error indicates invalid settings.
func openStore(_ context.Context, s settings) (store, error) {
	if len(s.agents) > 0 {
		agents, err := newAgentClient(s)
		return accounts.Store{Scope: s.scope, Agents: agents, URLs: s.agents}, err
	}
	options := consensus.Options{Identity: s.etcdIdentity, Refused: s.leftStores}
	if s.scope == s.configuredScope {
		options.Installation = s.installation
	}
	return consensus.Open(config.Store{Etcd3: s.etcd, Kubernetes: s.kubernetes, ZooKeeper: s.zookeeper},
		strings.TrimSuffix(s.namespace, "/"), s.scope, options)
}
