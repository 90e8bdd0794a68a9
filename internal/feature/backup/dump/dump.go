// Package dump makes logical dumps of a cluster: one compressed SQL file per database, one for the roles and
// tablespaces, and a manifest.
//
// This package is the agent's side. The work is done by the program pgha-dump (package worker), so that neither
// compression nor a cloud SDK runs in the agent's process.
package dump

import (
	"time"
)

const (
	// Kind is the kind of the operation that makes a dump. It has no parameters, and its result is a Result.
	Kind = "dump"
	// Listing is the key under which GET /pgha/backup returns the Summaries, in "extra".
	Listing = "dumps"
)

// RequestVariable is the environment variable in which pgha-dump receives a Request as JSON. A request contains a
// password, so it must not be an argument.
const RequestVariable = "PGHA_DUMP_SECRET_REQUEST"

// Action selects what pgha-dump does.
type Action string

// The actions.
const (
	ActionDump  Action = "dump"  // make a dump, then apply the retention
	ActionList  Action = "list"  // list the dumps of all clusters at the destination
	ActionCheck Action = "check" // write, list and delete a small object
)

// Request is the input of one run of pgha-dump. Only ActionDump uses the fields after To.
type Request struct {
	Action Action `json:"action"`
	To     string `json:"to"` // s3://, gs://, azblob:// or file:// URL

	Keep   int    `json:"keep,omitempty"` // number of complete dumps to retain; values below 1 mean 1
	Source Source `json:"source,omitzero"`
}

// Source describes the server to dump.
type Source struct {
	Scope string `json:"scope"`
	// Env holds the libpq variables with which a superuser connects, as NAME=value.
	Env []string `json:"env"`
	// Databases restricts the dump to these databases. The default is all except template0 and template1.
	Databases []string `json:"databases,omitempty"`
	// Custom selects the custom format of pg_dump instead of compressed SQL.
	Custom bool `json:"custom,omitempty"`
	// BinDir contains pg_dump, pg_dumpall and psql. If it is empty, they are looked up in PATH.
	BinDir string `json:"bin_dir,omitempty"`
	// AgentRoles are the roles that the agents log in with. Their passwords and attributes are left out, because
	// restoring them would lock out the agents of the target cluster.
	AgentRoles []string `json:"agent_roles,omitempty"`
	// LockTimeout replaces the default of 10 minutes for which pg_dump may wait for one lock.
	LockTimeout time.Duration `json:"lock_timeout_ns,omitempty"`
}

// Status is the condition of a dump at its destination.
type Status string

// The statuses. Only a complete dump counts for retention.
const (
	Complete   Status = "complete"
	Incomplete Status = "incomplete" // no manifest: the dump is running or was interrupted
	Damaged    Status = "damaged"    // the manifest is invalid, or a file is missing or has another size
)

// Summary describes one dump. An incomplete dump has only a name, a status, a start time and a size.
type Summary struct {
	Name       string    `json:"name"`
	Status     Status    `json:"status"`
	Scope      string    `json:"scope,omitempty"`
	StartedAt  time.Time `json:"started_at"`
	FinishedAt time.Time `json:"finished_at,omitzero"`
	Databases  int       `json:"databases,omitempty"`
	Bytes      int64     `json:"bytes"`               // as stored
	SQLBytes   int64     `json:"sql_bytes,omitempty"` // as produced by pg_dump
}

// Result is the outcome of a dump that was completed.
type Result struct {
	Summary
	Member  string `json:"member,omitempty"`  // whose server was dumped
	Removed int    `json:"removed,omitempty"` // number of dumps that retention removed
	// RetentionError is set if old dumps could not be removed. The new dump is valid nevertheless.
	RetentionError string `json:"retention_error,omitempty"`
}

// Progress describes a running dump.
type Progress struct {
	Message  string `json:"message"`
	SQLBytes int64  `json:"sql_bytes"`
	// Expected is SQLBytes of the previous dump, or zero if there is none or this one is already larger.
	Expected int64 `json:"expected,omitempty"`
}

// Event is one line of the output of pgha-dump. Exactly one field is set.
type Event struct {
	Progress *Progress `json:"progress,omitempty"`
	Listed   *Summary  `json:"listed,omitempty"`
	Result   *Result   `json:"result,omitempty"`
	Error    string    `json:"error,omitempty"`
}
