package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/restapi/client"
)

// settings is where the cluster is and how to talk to it, put together from flags, environment,
// file and defaults, in this order.
type settings struct {
	scope     string
	namespace string
	file      string // the configuration file that was read, empty if none
	localAPI  string // of the agent whose file that is, empty if it is none

	etcd config.Etcd3
	rest client.Options // how to talk to the agents (rows C-119 to C-124)
}

// basePath is the prefix of the cluster's keys (row D-01).
func (s settings) basePath() string { return admin.BasePath(s.namespace, s.scope) }

// origin says where the settings come from, for hints.
func (s settings) origin() string {
	if s.file == "" {
		return "no configuration file was read"
	}
	return "read from " + s.file
}

// globalFlags are the options that every command has.
type globalFlags struct {
	configFile string
	dcsURL     string
	scope      string
	namespace  string
	insecure   bool
	group      string
}

// resolve finds out which cluster is meant. cluster is the name given as an argument, if any.
func (g *globalFlags) resolve(e *env, cluster string) (settings, error) {
	path, err := g.findFile(e)
	if err != nil {
		return settings{}, err
	}
	s, err := loadSettings(e, path)
	if err != nil {
		return settings{}, err
	}
	dcsURL := g.dcsURL
	if dcsURL == "" {
		dcsURL = e.getenv("DCS_URL")
	}
	if dcsURL != "" {
		if err := s.applyDCSURL(dcsURL); err != nil {
			return settings{}, err
		}
	}
	if g.namespace != "" {
		s.namespace = "/" + strings.Trim(g.namespace, "/")
	}
	if g.scope != "" {
		s.scope = g.scope
	}
	if cluster != "" {
		s.scope = cluster
	}
	if g.insecure {
		s.rest.Insecure = true
	}
	if len(s.etcd.Endpoints()) == 0 && s.etcd.SRV == "" {
		s.etcd.URL = "http://127.0.0.1:2379"
	}
	return s, nil
}

// resolveCluster is resolve for a command that needs to know the cluster.
func (g *globalFlags) resolveCluster(e *env, cluster string) (settings, error) {
	s, err := g.resolve(e, cluster)
	if err != nil {
		return s, err
	}
	if s.scope == "" {
		return s, admin.WithHint(usagef("which cluster?"),
			"name it as an argument, or give a configuration file with a scope (-c FILE); %s", s.origin())
	}
	return s, nil
}

// findFile chooses the configuration file: the flag, the environment, then the usual places. A file
// that was named must exist; of the usual places the first that exists is taken.
func (g *globalFlags) findFile(e *env) (string, error) {
	named, from := g.configFile, "-c"
	for _, name := range []string{"PGHACTL_CONFIG_FILE", "PATRONICTL_CONFIG_FILE"} {
		if named == "" {
			named, from = e.getenv(name), name
		}
	}
	if named != "" {
		if _, err := os.Stat(named); err != nil {
			return "", admin.WithHint(fmt.Errorf("configuration file: %w", err), "it was named by %s", from)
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

// onlyFile is the one configuration file of a directory, or nothing: with two agents on a machine
// nobody can know which one is meant.
func onlyFile(dir string) string {
	var found []string
	for _, pattern := range []string{"*.yml", "*.yaml"} {
		matches, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil {
			return ""
		}
		found = append(found, matches...)
	}
	if len(found) != 1 {
		return ""
	}
	return found[0]
}

// applyDCSURL reads "[scheme://]host[:port][,host…][/namespace]" (row L-03). It replaces whatever
// the file says about the store's endpoints.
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
	default:
		return admin.WithHint(usagef("unknown store %q in the URL %q", scheme, text),
			"pgha keeps its state in etcd v3: write etcd3://HOST:PORT or https://HOST:PORT")
	}
	hosts, namespace, _ := strings.Cut(rest, "/")
	if transport == "http" && s.etcd.CACert != "" && strings.HasPrefix(scheme, "etcd") {
		transport = "https"
	}
	list := strings.Split(hosts, ",")
	if slices.Contains(list, "") {
		return admin.WithHint(usagef("no host in the URL %q", text), "write etcd3://HOST:PORT")
	}
	e := &s.etcd
	e.Protocol, e.Port, e.Hosts = transport, 2379, list
	e.Host, e.URL, e.Proxy, e.SRV = "", "", "", ""
	if namespace = strings.Trim(namespace, "/"); namespace != "" {
		s.namespace = "/" + namespace
	}
	return nil
}
