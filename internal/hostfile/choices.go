package hostfile

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/config"
)

// Choices holds the options that are equal on all members. Their JSON form is part of the token.
type Choices struct {
	Cluster string   `json:"cluster"`
	Hosts   []string `json:"hosts"` // addresses of the etcd members; the first one creates the etcd cluster
	// WitnessHost is the one of Hosts that runs only etcd, or "".
	WitnessHost     string `json:"witness,omitempty"`
	Port            int    `json:"port"`              // of PostgreSQL
	PGVersion       int    `json:"version,omitempty"` // major version
	SynchronousMode string `json:"mode,omitempty"`
	Pooler          bool   `json:"pooler,omitempty"`
	VIP             string `json:"vip,omitempty"`      // virtual IP address for clients
	DNSName         string `json:"dns_name,omitempty"` // name of a load balancer

	// SiteID is empty at the first site of a cluster. OtherSite is nil if this host has no record of another one.
	SiteID    string     `json:"site_id,omitempty"`
	OtherSite *OtherSite `json:"other_site,omitempty"`
	// Copy is set if the cluster was made from the backups of another one, which continues.
	Copy bool `json:"copy,omitempty"`

	// These keep what the clients and the operators of a migrated cluster rely on.

	PrimaryPorts   []int             `json:"primary_ports,omitempty"` // of the proxy, besides PrimaryPort
	ReplicaPorts   []int             `json:"replica_ports,omitempty"`
	PoolMode       string            `json:"pool_mode,omitempty"`
	PoolerSettings map[string]string `json:"pooler_settings,omitempty"` // of PgBouncer
	// Etcd3 is the section etcd3 of a cluster on an external etcd. No host runs etcd then, and Hosts are the first members.
	Etcd3 json.RawMessage `json:"etcd3,omitempty"`

	Backup string `json:"backup,omitempty"` // directory or bucket URL
	// PgBackRest is the cluster setting pgha.backup.pgbackrest. It lists the repositories if Backup is empty.
	PgBackRest json.RawMessage `json:"pgbackrest,omitempty"`
	// BackupOptions holds further options of pgBackRest for the repositories, which may be secrets.
	BackupOptions map[string]string `json:"backup_options,omitempty"`
	// BackupMarker is the value of the marker that the first host has written into the directory Backup, or "".
	BackupMarker string `json:"backup_marker,omitempty"`

	// AppVerifier is the SCRAM verifier of the role app. It is empty if init has not created that role, or if the
	// cluster was restored without its token.
	AppVerifier string `json:"app,omitempty"`
	// Former holds the secrets that rotations have replaced, for the clients that still have their CA certificates.
	Former []string `json:"former,omitempty"`
	// Adopted is the system identifier of the server from which the cluster was made, or "".
	Adopted string `json:"adopted,omitempty"`
	// Needs is set if the data came from an adopted server, the first site or the source of a copy.
	Needs *Needs `json:"needs,omitempty"`
}

// Needs lists what a host must have to run a copy of existing data. Its JSON form is part of the token.
type Needs struct {
	Libraries   []string `json:"libraries,omitempty"`
	Locales     []string `json:"locales,omitempty"`
	Tablespaces []string `json:"tablespaces,omitempty"`
}

// ForWitness returns the choices that a witness keeps. It needs no others, such as the credentials of the backups.
func (c Choices) ForWitness() Choices {
	return Choices{Cluster: c.Cluster, Hosts: c.Hosts, WitnessHost: c.WitnessHost, Port: c.Port, SiteID: c.SiteID}
}

// IsCloned reports whether the data came from another cluster, so that no host may create an empty database.
func (c Choices) IsCloned() bool { return c.SiteID != "" || c.Copy }

// HasExternalEtcd reports whether the cluster's keys are in an etcd that pgha does not run.
func (c Choices) HasExternalEtcd() bool { return len(c.Etcd3) > 0 }

// StoreConfig returns a configuration whose section etcd3 is Etcd3, or else the default one.
func (c Choices) StoreConfig() (*config.Config, error) {
	if !c.HasExternalEtcd() {
		return config.Default(), nil
	}
	return config.ParseClient("the cluster's etcd3", fmt.Appendf(nil, `{"etcd3": %s}`, c.Etcd3))
}

// PoolerLines returns PgBouncer's own settings, as name=value.
func (c Choices) PoolerLines() (lines []string) {
	const ignored = "ignore_startup_parameters"
	settings := map[string]string{}
	maps.Copy(settings, c.PoolerSettings)
	// pgx sends the drivers' TCP settings to the server, like all keywords that it lacks.
	settings[ignored] = strings.TrimSuffix(
		"extra_float_digits,tcp_user_timeout,keepalives_idle,keepalives_interval,"+settings[ignored], ",")
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		lines = append(lines, name+"="+settings[name])
	}
	return lines
}

// Servers returns the number of hosts without the witness.
func (c Choices) Servers() int {
	if slices.Contains(c.Hosts, c.WitnessHost) {
		return len(c.Hosts) - 1
	}
	return len(c.Hosts)
}

// Strict reports whether commits of a new cluster block without a standby.
func (c Choices) Strict() bool {
	return c.SynchronousMode != "off" && c.Servers() >= config.StrictServers
}
