package config

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// DocumentStoreMinTTL is the shortest ttl with Kubernetes or ZooKeeper as the consensus store. The API server's own
// objective allows a second for a write, and a renewal needs time for a second attempt.
const DocumentStoreMinTTL = 5 * time.Second

const portZooKeeper = 2181

// Store holds the sections that locate the consensus store. Etcd3 applies if the other two are nil.
type Store struct {
	Etcd3      Etcd3
	Kubernetes *KubernetesStore
	ZooKeeper  *ZooKeeper
}

// Store returns the settings of the consensus store.
func (c *Config) Store() Store { return Store{c.Etcd3, c.Kubernetes, c.ZooKeeper} }

// IsEtcd reports whether the store is etcd.
func (s Store) IsEtcd() bool { return s.Kubernetes == nil && s.ZooKeeper == nil }

// SetHosts sets Hosts, and adds the default port where it is missing.
func (z *ZooKeeper) SetHosts(hosts []string) {
	z.Hosts = nil
	for _, host := range hosts {
		z.Hosts = append(z.Hosts, withPort(host, portZooKeeper))
	}
}

// Permissions returns the names of the permissions that SetACLs grants to a principal.
func (z *ZooKeeper) Permissions(principal string) []string {
	return strings.FieldsFunc(z.SetACLs[principal], func(r rune) bool { return r == ',' || r == ' ' })
}

// modernizeZooKeeper parses auth_data if it is given as one string, as in an environment variable.
func modernizeZooKeeper(root *node) {
	section := root.get("zookeeper")
	if auth := section.get("auth_data"); auth != nil && auth.kind == scalarNode {
		parsed, err := parsePairs(auth.text, auth.origin)
		if err != nil { // the value must not appear in the error message
			parsed = newText("(hidden)", auth.origin)
		}
		section.set("auth_data", parsed)
	}
}

// applyKubernetesNamespace uses a top-level namespace as that of the Lease, because Patroni keeps its lock there
// (get_dcs in patroni/dcs/__init__.py). A path such as /service cannot be a Kubernetes namespace, and is ignored.
func applyKubernetesNamespace(root *node) Problems {
	section, top := root.get("kubernetes"), root.get("namespace")
	usesKubernetes := section != nil && section.kind == mapNode
	namesNamespace := top != nil && objectName.MatchString(top.text)
	if !usesKubernetes || !namesNamespace {
		return nil
	}
	if own := section.get("namespace"); own != nil && own.text != "" && own.text != top.text {
		return Problems{{
			Path: "namespace", Value: quoteValue(top.text), Origin: top.origin,
			Want: fmt.Sprintf("conflicts with kubernetes.namespace %s, which Patroni ignores in this case: "+
				"keep only the one that contains the cluster", quoteValue(own.text)),
		}}
	}
	section.set("namespace", newText(top.text, top.origin))
	return nil
}

// statefulSetPod matches the name of a pod of a StatefulSet.
var statefulSetPod = regexp.MustCompile(`.-[0-9]+$`)

func (c *Config) completeStore() {
	if z := c.ZooKeeper; z != nil {
		z.SetHosts(z.Hosts)
	}
	k, own := c.Kubernetes, &c.Pgha.Kubernetes
	if k == nil {
		return
	}
	k.ScopeLabel = cmp.Or(k.ScopeLabel, "cluster-name")
	if own.RoleLabel == "" && k.Context == "" && statefulSetPod.MatchString(c.Name) {
		own.RoleLabel = cmp.Or(k.RoleLabel, "role")
		own.LeaderLabelValue = cmp.Or(k.LeaderLabelValue, own.LeaderLabelValue)
		own.FollowerLabelValue = cmp.Or(k.FollowerLabelValue, own.FollowerLabelValue)
	}
}

// objectName matches a name that is valid both for a Kubernetes object and as a label value.
var objectName = regexp.MustCompile(`^[a-z0-9]([-a-z0-9.]{0,61}[a-z0-9])?$`)

// store checks the section of the consensus store.
func (v *validator) store() {
	switch c := v.c; {
	case c.Store().IsEtcd():
		v.etcd()
		return
	case c.Pgha.Etcd.Enabled:
		v.bad("pgha.etcd.enabled", "true", "expected false, because another consensus store is configured")
	case c.ZooKeeper != nil:
		v.zooKeeper(c.ZooKeeper)
	case c.Scope != "" && !objectName.MatchString(c.Scope):
		v.bad("scope", c.Scope,
			"expected at most 63 lower-case letters, digits, dots and hyphens, because it names a Kubernetes Lease")
	}
	if k := v.c.Kubernetes; k != nil && k.Namespace == "" {
		v.warn("kubernetes.namespace", "not set: pgha uses the namespace of the pod or context, "+
			`but Patroni uses the namespace "default"; set it explicitly`)
	}
}

// documentStoreBootstrap checks the section bootstrap for Kubernetes and ZooKeeper. It does not concern clients.
func (v *validator) documentStoreBootstrap() {
	b := v.c.Bootstrap
	if b == nil || v.c.Store().IsEtcd() {
		return
	}
	if v.c.Pgha.BootstrapMembers == 0 {
		v.warn("pgha.bootstrap_members",
			"not set: if the Lease or the znode is lost, a member with an empty data directory "+
				"may create an empty cluster; set it to the number of members")
	}
	if err := CheckDocumentStoreTTL(b.DCS); err != nil {
		v.bad("bootstrap.dcs.ttl", fmt.Sprint(b.DCS["ttl"]), err.Error())
	}
}

func (v *validator) zooKeeper(z *ZooKeeper) {
	if len(z.Hosts) == 0 {
		v.missing("zookeeper.hosts", "the servers, e.g. [10.0.0.1:2181, 10.0.0.2:2181, 10.0.0.3:2181]")
	}
	for i, address := range z.Hosts {
		if host, _, err := SplitHostPort(address, portZooKeeper); err != nil || isAnyHost(host) ||
			strings.Contains(address, "/") {
			v.bad(fmt.Sprintf("zookeeper.hosts[%d]", i), address, wantHostPort+"2181; set a path with namespace")
		}
	}
	for _, principal := range slices.Sorted(maps.Keys(z.SetACLs)) {
		for _, name := range z.Permissions(principal) {
			if !slices.Contains([]string{"CREATE", "READ", "WRITE", "DELETE", "ADMIN", "ALL"}, strings.ToUpper(name)) {
				v.bad("zookeeper.set_acls", name, "expected CREATE, READ, WRITE, DELETE, ADMIN or ALL")
			}
		}
	}
	v.pair("zookeeper", "cert", z.Cert, "key", z.Key)
	if !z.UseSSL && (z.CACert != "" || z.Cert != "") {
		v.warn("zookeeper.use_ssl", "the connection is not encrypted, although certificates are given")
	}
	if digest := z.AuthData.Digest; digest.IsSet() && !strings.Contains(digest.Reveal(), ":") {
		v.bad("zookeeper.auth_data.digest", "(hidden)", "expected user:password")
	}
	if z.AuthData.SASL.IsSet() {
		v.bad("zookeeper.auth_data.sasl", "(hidden)", "pgha does not support SASL: use digest, or a client certificate")
	}
}

// CheckDocumentStoreTTL returns an error if a dynamic configuration sets a ttl below DocumentStoreMinTTL.
func CheckDocumentStoreTTL(dynamic map[string]any) error {
	least := int64(DocumentStoreMinTTL / time.Second)
	if ttl, err := parseInt(fmt.Sprint(dynamic["ttl"])); err == nil && ttl < least {
		return fmt.Errorf("expected at least %d with Kubernetes or ZooKeeper as the consensus store; only etcd supports a shorter ttl", least)
	}
	return nil
}

// FollowsEtcdMembers reports whether the consensus store is an embedded etcd whose members this host saves.
func (c *Config) FollowsEtcdMembers() bool {
	return c.Store().IsEtcd() && (len(c.Pgha.Etcd.Seeds) > 0 || c.StoreUsesTLS())
}

// EtcdMembersFile returns the file in which the agent saves the client addresses of etcd's members.
func (c *Config) EtcdMembersFile() string { return filepath.Join(c.Pgha.StateDir, "etcd_members") }

// KnownEtcdMembers reads EtcdMembersFile. It returns sorted addresses as host:port, or nil if there are none.
func (c *Config) KnownEtcdMembers() []string {
	if !c.FollowsEtcdMembers() || c.Pgha.StateDir == "" {
		return nil
	}
	return ReadAddresses(c.EtcdMembersFile())
}

// CurrentStore is like Store, but adds KnownEtcdMembers to the configured addresses, which may all have been replaced.
func (c *Config) CurrentStore() Store {
	s := c.Store()
	known := c.KnownEtcdMembers()
	if len(known) == 0 || len(s.Etcd3.Hosts) == 0 {
		return s
	}
	current := slices.DeleteFunc(slices.Clone(s.Etcd3.Hosts), func(a string) bool { return !slices.Contains(known, a) })
	if len(c.Pgha.Etcd.Seeds) == 0 {
		current = s.Etcd3.Hosts
	}
	s.Etcd3.Hosts = slices.Concat(current, known, s.Etcd3.Hosts) // Endpoints removes the duplicates
	return s
}

var addressLine = regexp.MustCompile(`(?m)^(\w[\w.-]*|\[[\da-fA-F:.]+\]):\d+$`)

// ReadAddresses returns the lines of a file that have the form host:port. A missing file has none.
func ReadAddresses(path string) []string {
	text, _ := fsutil.ReadSmall(path, fsutil.SmallFileMax)
	return addressLine.FindAllString(string(text), -1)
}

// SaveAddresses durably replaces a file with the sorted addresses, unless it already has them.
func SaveAddresses(path string, addresses []string) error {
	addresses = slices.Compact(slices.Sorted(slices.Values(addresses)))
	if slices.Equal(addresses, ReadAddresses(path)) {
		return nil
	}
	if err := fsutil.Replace(path, []byte(strings.Join(addresses, "\n")+"\n"), (*os.File).Sync); err != nil {
		return err
	}
	return fsutil.Sync(filepath.Dir(path))
}
