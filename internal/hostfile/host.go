package hostfile

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pki"
)

// The fixed paths of a host.
const (
	// DefaultConfig is the configuration file that the systemd units read.
	DefaultConfig = "/etc/pgha/pgha.yml"
	// BaseDir contains the data of etcd and, by default, of PostgreSQL.
	BaseDir = "/var/lib/pgha"
	// BackupOptionsFile has the options of pgBackRest that must not be in the cluster's settings, such as credentials.
	// Init creates it, and afterwards only reads it: it is the documented place for the operator's own options.
	BackupOptionsFile = "/etc/pgbackrest/conf.d/pgha.conf"

	etcdDir = BaseDir + "/etcd"
)

// The members of an adopted cluster have roles of their own, so that no existing role changes.
const (
	AdoptedReplicationRole = "pgha_replicator"
	AdoptedRewindRole      = "pgha_rewind"
)

// MaxDelay is the longest whole number of days that recovery_min_apply_delay accepts.
const MaxDelay = 24 * 24 * time.Hour

// DelayTag is the tag in which a delayed member publishes Host.Delay.
const DelayTag = "delay"

// Host describes all that init has set up on this machine. It is stored in host.json, beside the configuration file,
// and the generated files follow from it alone.
type Host struct {
	Choices
	Name    string `json:"name"`
	Site    string `json:"site,omitempty"`
	Address string `json:"address"` // at which the others reach this host

	// Secrets holds the trusted cluster secrets, of which there are several only during a rotation. The first one issues
	// the certificates, and is that of the token.
	Secrets []string `json:"secrets"`
	// PasswordSecret is the secret from which the passwords derive. A rotation replaces it last.
	PasswordSecret string `json:"password_secret"`
	// AdminVerifier stands for the password of admin on a command line, which other users can read.
	AdminVerifier string `json:"admin,omitempty"`

	Voter      bool   `json:"voter"`       // this host runs etcd
	EtcdListen string `json:"etcd_listen"` // the local IP address that etcd binds to
	// Seeds holds Hosts as of this host's last join. Unlike Hosts, it changes only with a restart of the agent.
	Seeds []string `json:"seeds"`
	// Members holds the hosts of the other members that run no etcd.
	Members []string `json:"members,omitempty"`

	// Passive is set on a delayed or a report-only member, which never leads, confirms commits or serves the read ports.
	Passive      bool `json:"passive,omitempty"`
	DelaySeconds int  `json:"delay_seconds,omitempty"`

	BinDir     string            `json:"bin_dir,omitempty"`
	DataDir    string            `json:"data_dir,omitempty"`
	Parameters map[string]string `json:"parameters,omitempty"` // of PostgreSQL, for this host only

	// Settings is bootstrap.dcs. It is empty on a host that must not create a database.
	Settings json.RawMessage `json:"settings,omitempty"`
	// Restored is set on all hosts of a restore. DataSource is bootstrap.data_source, on the first host of a
	// restore or a copy.
	Restored   bool        `json:"restored,omitempty"`
	DataSource *DataSource `json:"data_source,omitempty"`
	// ResetsAdmin is set if the restore gives admin the password of a new token.
	ResetsAdmin bool `json:"resets_admin,omitempty"`
	// Adoption is set until the server of this host has been handed over to the agent.
	Adoption *Adoption `json:"adoption,omitempty"`

	// Layout is set until a migration is finished.
	Layout *Layout `json:"layout,omitempty"`

	PoolerNames       []string `json:"pooler_names,omitempty"` // in the poolers' certificate
	PoolerConnections int      `json:"pooler_connections,omitempty"`
	VIPDevice         string   `json:"vip_device,omitempty"`

	// Checksums has the SHA-256 sum of each generated file, by path. It tells an edited file from an outdated one.
	Checksums map[string]string `json:"checksums,omitempty"`
	// Pending has the sums of the files that an unfinished command may have written.
	Pending []string `json:"pending,omitempty"`

	// ConfigFile is the path of pgha.yml, which determines those of the other files.
	ConfigFile string `json:"-"`
}

// DataSource is bootstrap.data_source; see config.DataSource.
type DataSource struct {
	Backup     any    `json:"backup"`
	Cluster    string `json:"cluster,omitempty"`
	Detach     bool   `json:"detach,omitempty"`
	TakeOverAt string `json:"take_over_at,omitempty"`
	ToTime     string `json:"to_time,omitempty"`
	Timeline   uint32 `json:"timeline,omitempty"`
}

// Adoption is the record of an unfinished adoption. Once the server is stopped, it cannot be inspected again.
type Adoption struct {
	DataDir   string `json:"data_dir"`
	ConfigDir string `json:"config_dir"`
	Unit      string `json:"unit,omitempty"`
	Standby   bool   `json:"standby"`
	Prepared  bool   `json:"prepared"` // the first phase is complete
}

// Layout holds the settings with which another manager has started the server of this host.
type Layout struct {
	ConfigDir       string `json:"config_dir"`
	ListenAddresses string `json:"listen_addresses"`
}

// Delay returns DelaySeconds in the largest of the units h, min and s that fits. PostgreSQL accepts that text.
func (h *Host) Delay() string {
	switch seconds := h.DelaySeconds; {
	case seconds%3600 == 0:
		return strconv.Itoa(seconds/3600) + "h"
	case seconds%60 == 0:
		return strconv.Itoa(seconds/60) + "min"
	default:
		return strconv.Itoa(seconds) + "s"
	}
}

// SourceOptionsFile returns the file with which the first host of a copy reads the source's repository.
func (h *Host) SourceOptionsFile() string { return h.Path("source/pgha.conf") }

// Clone returns a copy of h that shares its slices, maps and pointers. Replace those instead of modifying them.
func (h *Host) Clone() *Host { return new(*h) }

// Path returns the path of a file in the directory of the configuration.
func (h *Host) Path(name string) string { return filepath.Join(filepath.Dir(h.ConfigFile), name) }

// CAFile returns the path of the CA certificates for clients.
func (h *Host) CAFile() string { return h.Path(pki.CAFileName) }

// IsWitness reports whether this host runs only etcd. Its name identifies a witness in etcd's member list, so there is
// no setting that could disagree with the membership.
func (h *Host) IsWitness() bool { return cluster.IsWitness(h.Name) }

// IsFirst reports whether this host is the first of Hosts, which creates a new cluster.
func (h *Host) IsFirst() bool { return h.Address == h.Hosts[0] }

// ClientHosts returns the hosts of all members, without the witness.
func (h *Host) ClientHosts() (hosts []string) {
	for _, address := range slices.Concat(h.Hosts, h.Members, []string{h.Address}) {
		if address != h.WitnessHost && !slices.Contains(hosts, address) {
			hosts = append(hosts, address)
		}
	}
	return hosts
}

// SetMembers sets Members from the hosts of all registered members. It skips invalid ones, which any member can publish.
func (h *Host) SetMembers(hosts []string) {
	h.Members = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(hosts))), func(address string) bool {
		return !IsHost(address) || address == h.Address || slices.Contains(h.Hosts, address)
	})
}

// Units returns the systemd units of this host.
func (h *Host) Units() []string { return append(h.MemberUnits(), h.ClientUnits()...) }

// MemberUnits returns the units that take part in the cluster.
func (h *Host) MemberUnits() (units []string) {
	if h.Voter {
		units = append(units, "pgha-etcd")
	}
	if !h.IsWitness() {
		units = append(units, "pgha-agent")
	}
	return units
}

// ClientUnits returns the units through which clients reach the cluster.
func (h *Host) ClientUnits() (units []string) {
	if !h.IsWitness() {
		units = append(units, "pgha-proxy")
	}
	if h.VIP != "" {
		units = append(units, "pgha-vip")
	}
	if h.Pooler {
		units = append(units, "pgha-pooler", "pgha-pooler-read")
	}
	return units
}
