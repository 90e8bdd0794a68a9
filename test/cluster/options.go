package cluster

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// EtcdKind selects the program that provides the consensus store.
type EtcdKind uint8

const (
	// EtcdEmbedded is `pgha-agent etcd` on each of the first EtcdMembers members, as a service of its own.
	EtcdEmbedded EtcdKind = iota
	// EtcdExternal is the system's etcd binary, on separate addresses.
	EtcdExternal
	// EtcdSeparate is `pgha-agent etcd` on separate addresses. It is newer than most distributions' etcd.
	EtcdSeparate
	// ZooKeeper is Debian's ZooKeeper.
	ZooKeeper
	// KubernetesAPI is one kube-apiserver from the PATH, with its own etcd.
	KubernetesAPI
)

// NetworkKind selects how members are connected.
type NetworkKind uint8

const (
	// Loopback gives every member an address in 127.0.0.0/8. It needs no privileges.
	Loopback NetworkKind = iota
	// Namespaces puts each member, each external etcd member and the clients (this process and HAProxy) in separate
	// network namespaces, connected by a bridge. It needs root, and leaves the host's network untouched.
	Namespaces
)

// Options configures a cluster. The zero value is what `pgha-agent init` sets up on three hosts: TLS, quorum commit,
// failsafe mode, the embedded etcd and the shipped timeouts. See Member.config for how it is fitted onto one machine.
type Options struct {
	// Scope is the cluster's name. Default "it".
	Scope string
	// Names of the members. Default a, b, c. With fewer than three, init chooses asynchronous replication, and only the
	// first etcd member votes.
	Names []string
	// PatroniConfig replaces the file from init with one that Patroni accepts too: an external etcd, password logins
	// without TLS, a role for pg_rewind, an open REST API, asynchronous replication and no failsafe mode.
	PatroniConfig bool
	// Etcd and EtcdMembers select the consensus store and its number of servers. Default: up to three if embedded, and
	// otherwise one.
	Etcd        EtcdKind
	EtcdMembers int
	// StartEtcd, if set, starts the external member in place of Etcdd. Such a member cannot be killed or frozen.
	StartEtcd func(client, peer string)
	// ZooKeeperConfig is appended to the configuration of each ZooKeeper server.
	ZooKeeperConfig string
	// NoTLS removes pgha.tls, and lets pg_hba.conf accept unencrypted connections.
	NoTLS bool
	// Secret is the cluster secret. Default random. Clusters that replicate from each other need the same one.
	Secret string
	// NoFailsafe turns failsafe_mode off, so that a primary without the store steps down.
	NoFailsafe bool
	// NoFailoverBackoff keeps repeated failovers from lengthening the timeouts and from being reported as a problem.
	NoFailoverBackoff bool
	// ExternalEtcdTLS makes an external etcd require mutual TLS, with the settings in etcd3 that Patroni has too.
	ExternalEtcdTLS bool
	// HAProxy starts a proxy with a primary and a replica port.
	HAProxy bool
	// ProxyChecks selects its configuration. Default the shipped one.
	ProxyChecks ProxyChecks
	// Poolers is the number of poolers that the members list. See Cluster.StartPoolers.
	Poolers int
	// MemberPoolers instead puts a proxy and a pooler for writes on each member's host, as `init --pooler` does.
	// Member.PowerOn starts them. It requires Namespaces.
	MemberPoolers bool
	// PoolerConnections is the limit of each of those poolers. Default that of `init` for three hosts.
	PoolerConnections int
	// ProxyAddress and the ports are preferences. Other ports are used if these are busy.
	ProxyAddress                       string
	ProxyPrimaryPort, ProxyReplicaPort int
	Network                            NetworkKind
	// Block is the first three octets of the loopback addresses. Default random.
	Block string
	// TTL, LoopWait and RetryTimeout default to the values from init. With a shorter TTL, the other two default to 1 s.
	TTL, LoopWait, RetryTimeout time.Duration
	// DCS replaces keys of bootstrap.dcs, and Parameters those of its postgresql.parameters.
	DCS, Parameters map[string]any
	// Config can modify a member's configuration before it is written.
	Config func(member string, config map[string]any)
	// Env adds variables (NAME=value) to the environment of a member's agent, its children and its embedded etcd.
	Env func(member string) []string
	// Mode is the replication mode. The default is the one that init chooses.
	Mode Mode
	// ClientUser is the superuser in the connection strings. Default postgres; the caller must create any other.
	ClientUser string
	// BackupWorker starts a backup worker with each agent, as the packaged units do.
	BackupWorker bool
	// AsPostgres starts the agents as the PostgreSQL user. Otherwise they start as this process's user, and drop root
	// privileges themselves.
	AsPostgres bool
	// Volumes puts a member's data on a separate file system with the given size in bytes.
	Volumes map[string]int64
	// Disks puts the data and the state directory of these members on block devices of their own. See StallDisk.
	Disks []string
	// Dir is the parent of the run directory. Default: the temporary directory.
	Dir string
	// KeepDir keeps logs and data after the run.
	KeepDir bool
	// Idle starts the consensus store and the proxy, but no agent.
	Idle bool
	// Paths of programs; see findPrograms.
	Agent, Ctl, Etcdd, Proxy, PostgresBin string
	// PostgresUser runs PostgreSQL when this process is root.
	PostgresUser string
}

// WithDefaults fills in the defaults, except the mode and the timeouts, which Start takes from init.
func (o Options) WithDefaults() (Options, error) {
	if o.Scope == "" {
		o.Scope = "it"
	}
	if len(o.Names) == 0 {
		o.Names = defaultNames()
	}
	if o.PatroniConfig {
		o.NoTLS = true
		o.NoFailsafe = true
		o.Etcd = cmp.Or(o.Etcd, EtcdExternal)
		o.Mode = cmp.Or(o.Mode, Asynchronous)
	}
	store, err := ParseStore(os.Getenv(StoreVariable))
	if err != nil {
		return o, err
	}
	if !store.IsEtcd() && o.Etcd.IsEtcd() {
		o.Etcd = store
	}
	if o.Etcd == KubernetesAPI {
		o.EtcdMembers = 1
	}
	if o.EtcdMembers == 0 {
		o.EtcdMembers = 1
		if o.Etcd == EtcdEmbedded {
			o.EtcdMembers = 3
		}
	}
	if o.Etcd == EtcdEmbedded && o.EtcdMembers > len(o.Names) {
		o.EtcdMembers = len(o.Names)
	}
	setString(&o.ClientUser, superuser)
	setString(&o.PostgresUser, "postgres")
	setString(&o.PostgresBin, postgresBin())
	setString(&o.Dir, os.TempDir())
	if o.Network == Namespaces && os.Geteuid() != 0 {
		return o, fmt.Errorf("cluster options: network namespaces need root")
	}
	return o, o.findPrograms()
}

// findPrograms fills in the paths of programs. It fails early, so that a missing program does not show up later as a
// timeout.
func (o *Options) findPrograms() error {
	if o.Agent == "" || o.Ctl == "" {
		dir, err := BinDir()
		if err != nil {
			return err
		}
		setString(&o.Agent, filepath.Join(dir, "pgha-agent"))
		setString(&o.Ctl, filepath.Join(dir, "pghactl"))
	}
	setString(&o.Etcdd, firstProgram("etcd", "/usr/bin/etcd", "/usr/local/bin/etcd"))
	setString(&o.Proxy, firstProgram("haproxy", "/usr/sbin/haproxy", "/usr/local/sbin/haproxy"))
	need := []string{filepath.Join(o.PostgresBin, "postgres")}
	if !o.Idle || o.Etcd == EtcdEmbedded {
		need = append(need, o.Agent)
	}
	if o.Etcd == EtcdExternal {
		need = append(need, o.Etcdd)
	}
	if o.HAProxy {
		need = append(need, o.Proxy)
	}
	for _, path := range need {
		if _, err := os.Stat(path); err != nil {
			return fmt.Errorf("cluster options: program missing: %w", err)
		}
	}
	return nil
}

// BinDir returns the directory of the programs under test: $PGHA_BIN, or bin/ in the repository.
func BinDir() (string, error) {
	if dir := os.Getenv("PGHA_BIN"); dir != "" {
		return filepath.Abs(dir)
	}
	root, err := RepoRoot()
	if err != nil {
		return "", err
	}
	return filepath.Join(root, "bin"), nil
}

// RepoRoot returns the nearest directory at or above the working directory that has a go.mod.
func RepoRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", fmt.Errorf("repository root: %w", err)
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", fmt.Errorf("repository root: no go.mod above the working directory")
		}
		dir = parent
	}
}

// postgresBin returns $PGHA_PG_BIN, or the directory of the newest PostgreSQL from Debian's packages.
func postgresBin() string {
	if dir := os.Getenv("PGHA_PG_BIN"); dir != "" {
		return dir
	}
	found, err := filepath.Glob("/usr/lib/postgresql/[0-9]*/bin")
	if err != nil || len(found) == 0 {
		return "/usr/lib/postgresql/15/bin"
	}
	return found[len(found)-1]
}

func firstProgram(name string, paths ...string) string {
	for _, path := range paths {
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}
	if path, err := exec.LookPath(name); err == nil {
		return path
	}
	return paths[0]
}

func setString(s *string, value string) {
	if *s == "" {
		*s = value
	}
}

func setDuration(d *time.Duration, value time.Duration) {
	if *d == 0 {
		*d = value
	}
}
