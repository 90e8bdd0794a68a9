package config

import (
	"cmp"
	"maps"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// Default returns the default settings. Load fills in those derived from other settings, such as state_dir from
// data_dir.
func Default() *Config {
	c := &Config{}
	bind("", c).setDefaults()
	return c
}

// complete fills in derived settings and normalizes values.
func (c *Config) complete() {
	c.Namespace = cleanNamespace(c.Namespace)
	for i, entry := range c.RestAPI.Allowlist {
		c.RestAPI.Allowlist[i] = withoutNetmask(entry)
	}
	if portOptional(c.RestAPI.Listen) {
		c.RestAPI.Listen = withPort(c.RestAPI.Listen, portRestAPI)
	}
	c.RestAPI.ConnectAddress = cmp.Or(c.RestAPI.ConnectAddress, c.RestAPI.Listen)
	c.RestAPI.ConnectAddress = withPort(c.RestAPI.ConnectAddress, portRestAPI)
	if own := c.Ctl.Authentication; !own.IsSet() && !own.Password.IsSet() {
		c.Ctl.Authentication = c.RestAPI.Authentication
	}
	c.Ctl.CACert = cmp.Or(c.Ctl.CACert, c.RestAPI.CAFile)
	if b := c.Bootstrap; b != nil {
		b.Method = cmp.Or(b.Method, "initdb")
	}
	c.Pgha.DeclaredID = c.Pgha.declaredID()
	c.completeZone()
	c.completePostgreSQL()
	c.completeTLS()
	c.completePoolers()
	c.completeStore()
	c.completeEmbeddedEtcd()
	c.completeEtcd()
}

func (c *Config) completePostgreSQL() {
	p := &c.PostgreSQL
	for _, dir := range []*string{&p.DataDir, &p.ConfigDir, &p.BinDir, &c.Pgha.StateDir, &c.Pgha.Etcd.DataDir} {
		if *dir != "" {
			*dir = filepath.Clean(*dir)
		}
	}
	if filepath.IsAbs(p.DataDir) {
		p.ConfigDir = cmp.Or(p.ConfigDir, p.DataDir)
		c.Pgha.StateDir = cmp.Or(c.Pgha.StateDir, p.DataDir+".pgha")
		p.Pgpass = cmp.Or(p.Pgpass, filepath.Join(c.Pgha.StateDir, "pgpass"))
	}
	_, hasNoSync := c.Tags[tagNoSync]
	_, hasPriority := c.Tags[tagSyncPriority]
	hasSyncTag := hasNoSync || hasPriority
	delay := p.RecoveryConf["recovery_min_apply_delay"] + p.Parameters["recovery_min_apply_delay"]
	isDelayed := strings.ContainsAny(delay, "123456789")
	if isDelayed && pgoptions.Truthy(c.Tags[tagNoFailover]) && !hasSyncTag {
		// A delayed standby must not be a voter: voting would replay all WAL and defeat the delay.
		c.Tags = maps.Clone(c.Tags)
		c.Tags[tagNoSync] = true
	}
	if hosts, port := p.ListenAddresses(); p.ConnectAddress == "" && len(hosts) > 0 && !isAnyHost(hosts[0]) {
		p.ConnectAddress = hostPort(hosts[0], port)
	}
	p.ConnectAddress = withPort(p.ConnectAddress, portPostgreSQL)
	p.ProxyAddress = withPort(p.ProxyAddress, portPostgreSQL)
	if p.Authentication.Rewind.Username == "" {
		p.Authentication.Rewind = p.Authentication.Superuser
	}
}

func (c *Config) completeEmbeddedEtcd() {
	e := &c.Pgha.Etcd
	for i, addr := range e.Seeds {
		e.Seeds[i] = withPort(addr, portEtcd)
	}
	if !e.Enabled {
		if len(e.Seeds) > 0 && !c.Etcd3.named() {
			c.Etcd3.Hosts = slices.Clone(e.Seeds)
		}
		return
	}
	e.ListenClient = cmp.Or(e.ListenClient, hostPort("127.0.0.1", portEtcd))
	e.ListenPeer = cmp.Or(e.ListenPeer, hostPort("127.0.0.1", portEtcdPeer))
	if portOptional(e.ListenClient) {
		e.ListenClient = withPort(e.ListenClient, portEtcd)
	}
	if portOptional(e.ListenPeer) {
		e.ListenPeer = withPort(e.ListenPeer, portEtcdPeer)
	}
	e.AdvertiseClient = cmp.Or(e.AdvertiseClient, e.ListenClient)
	e.AdvertisePeer = cmp.Or(e.AdvertisePeer, e.ListenPeer)
	e.AdvertiseClient, e.AdvertisePeer = withPort(e.AdvertiseClient, portEtcd), withPort(e.AdvertisePeer, portEtcdPeer)
	e.Name = cmp.Or(e.Name, c.Name)
	// Without an etcd3 section, the client uses the members listed here.
	if c.Etcd3.named() {
		return
	}
	c.Etcd3.Hosts = slices.Concat([]string{e.AdvertiseClient}, e.Seeds)
}

func (c *Config) completeEtcd() {
	e := &c.Etcd3
	for _, field := range []*string{&e.URL, &e.Proxy} {
		u, err := url.Parse(*field)
		if err != nil || u.Host == "" {
			continue
		}
		if u.Scheme == "http" || u.Scheme == "https" {
			e.Protocol = u.Scheme
		}
		if u.User == nil {
			continue
		}
		e.Username = cmp.Or(e.Username, u.User.Username())
		if password, ok := u.User.Password(); ok && !e.Password.IsSet() {
			e.Password = NewSecret(password)
		}
		u.User = nil
		*field = u.String()
	}
}

// named reports whether the section names any server.
func (e Etcd3) named() bool {
	return len(e.Hosts) > 0 || cmp.Or(e.Host, e.URL, e.Proxy, e.SRV) != ""
}

// Endpoints returns the URLs of the servers. It is empty if they come only from SRV records.
func (e Etcd3) Endpoints() []string {
	switch {
	case e.Proxy != "":
		return []string{e.endpoint(e.Proxy)}
	case e.URL != "":
		return []string{e.endpoint(e.URL)}
	}
	hosts := e.Hosts
	if len(hosts) == 0 && e.Host != "" {
		hosts = []string{e.Host}
	}
	list := make([]string, 0, len(hosts))
	for _, host := range hosts {
		if endpoint := e.endpoint(host); !slices.Contains(list, endpoint) {
			list = append(list, endpoint)
		}
	}
	return list
}

// endpoint completes an address with protocol and port, and drops a path.
func (e Etcd3) endpoint(address string) string {
	protocol, rest, ok := strings.Cut(address, "://")
	if !ok {
		protocol, rest = e.Protocol, address
	}
	rest, _, _ = strings.Cut(rest, "/")
	return protocol + "://" + withPort(rest, e.Port)
}

// withPort adds the default port to an address without one. An invalid address is returned unchanged, for Validate to
// report.
func withPort(address string, port int) string {
	host, p, err := SplitHostPort(address, port)
	if err != nil {
		return address
	}
	return hostPort(host, p)
}

// cleanNamespace normalizes a key prefix to the form /a/b. The root is "".
func cleanNamespace(s string) string {
	s = regexp.MustCompile(`/+`).ReplaceAllString("/"+s, "/")
	return strings.TrimRight(s, "/")
}

// ElectionTimeoutFor returns etcd's election timeout. The default is a sixth of the failover timeout: etcd waits for up
// to twice that time, and the voters need a working store for the second half of the failover timeout.
func (e EmbeddedEtcd) ElectionTimeoutFor(d Dynamic) time.Duration {
	if e.ElectionTimeout != 0 {
		return e.ElectionTimeout
	}
	return min(max(d.FailoverTimeout/6, 5*e.HeartbeatInterval), maxElectionTimeout)
}

// maxElectionTimeout is the longest election timeout that etcd accepts.
const maxElectionTimeout = 50 * time.Second
