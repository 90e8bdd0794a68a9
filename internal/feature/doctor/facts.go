// Package doctor finds weaknesses of a cluster before they cause an incident.
//
// On each member, a Collector gathers Facts about its host. Examine compares the facts of all members. It performs no
// I/O, and returns findings and a forecast of what would happen if each member failed.
package doctor

import (
	"time"

	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// Path is the REST endpoint that returns a member's Facts. Its query parameter "timeout" is a Go duration.
const Path = "/pgha/doctor"

// Facts describes one member and its host. A part that could not be collected is empty and has an entry in Errors.
type Facts struct {
	Member string `json:"member"`
	// StartedAt and FinishedAt bound the collection, on the member's clock.
	StartedAt  time.Time `json:"started_at"`
	FinishedAt time.Time `json:"finished_at"`
	// View is the input of the member's failover rules.
	View   *election.View `json:"view,omitempty"`
	Fencer Fencer         `json:"fencer"`
	// OtherStore is true if the consensus store is not etcd. Its servers are not examined.
	OtherStore bool `json:"other_store,omitempty"`
	// EmbeddedEtcd is the name of the etcd member that pgha runs on this host, if any.
	EmbeddedEtcd string           `json:"embedded_etcd,omitempty"`
	Etcd         []etcd.Diagnosis `json:"etcd,omitempty"`
	Volumes      []Volume         `json:"volumes,omitempty"`
	Certificates []Certificate    `json:"certificates,omitempty"`
	// MemoryBytes is the memory of the host or the container, or zero if it is unknown. Tune is pgha.tune.
	MemoryBytes int64 `json:"memory_bytes,omitempty"`
	Tune        bool  `json:"tune,omitempty"`
	// RemovesIPC is true if systemd-logind deletes PostgreSQL's shared memory when a login session of its user ends.
	RemovesIPC bool      `json:"removes_ipc,omitempty"`
	Postgres   *Postgres `json:"postgres,omitempty"`
	Backups    *Backups  `json:"backups,omitempty"`
	// ModuleNotLoaded is true while the member reports the problem module_not_loaded.
	ModuleNotLoaded bool `json:"module_not_loaded,omitempty"`
	// Errors maps the subject of each failed check to the cause.
	Errors map[string]string `json:"errors,omitempty"`
}

// Fencer describes the privileges of the fencer and its agent.
type Fencer struct {
	Priority     string `json:"priority"`      // fifo, nice or normal
	NetworkFence string `json:"network_fence"` // off, ready, up or failed
	// AgentLowPriority is true if the agent has no precedence over the running server for the CPU.
	AgentLowPriority bool `json:"agent_low_priority,omitempty"`
}

// Volume is a file system that holds data, WAL, a tablespace or the embedded etcd.
type Volume struct {
	Path      string `json:"path"`
	SizeBytes int64  `json:"size_bytes"`
	FreeBytes int64  `json:"free_bytes"`
}

// Certificate is a configured certificate file.
type Certificate struct {
	Setting  string    `json:"setting"`
	Path     string    `json:"path"`
	NotAfter time.Time `json:"not_after"`
}

// Postgres describes the local server.
type Postgres struct {
	Checksums      bool `json:"checksums"`
	Fsync          bool `json:"fsync"`
	FullPageWrites bool `json:"full_page_writes"`
	Archives       bool `json:"archives"` // archive_mode is on, with a command or a library
	// Sizes holds the memory and WAL parameters in effect, by name.
	Sizes map[string]string `json:"sizes,omitempty"`
	// Trusted lists the pg_hba.conf rules that admit other hosts without a password.
	Trusted    []string    `json:"trusted,omitempty"`
	Collations []Collation `json:"collations,omitempty"`
	// MissingExtensions and MissingLibraries list what the databases or settings use and this host lacks.
	MissingExtensions []string `json:"missing_extensions,omitempty"`
	MissingLibraries  []string `json:"missing_libraries,omitempty"`
	// LowersCommit is true if synchronous_commit is below "on" for the server, a database or a role.
	LowersCommit bool `json:"lowers_commit,omitempty"`
	// AsyncSubscriptions lists the subscriptions on a primary that do not wait for its synchronous standbys.
	AsyncSubscriptions []postgres.Subscription `json:"async_subscriptions,omitempty"`
}

// Collation is the default collation of a database, or a collation that an object in it uses.
type Collation struct {
	Database string `json:"database"`
	Name     string `json:"name,omitempty"` // empty for the default
	// Recorded is the version that the catalog has, which PostgreSQL 14 lacks for the default. Actual is the host's.
	Recorded string `json:"recorded,omitempty"`
	Actual   string `json:"actual"`
}

// Backups describes the backups that pgha manages.
type Backups struct {
	Configured      bool      `json:"configured"`
	VerifyScheduled bool      `json:"verify_scheduled"`
	LastBackup      time.Time `json:"last_backup,omitzero"`
	LastVerify      time.Time `json:"last_verify,omitzero"`
}
