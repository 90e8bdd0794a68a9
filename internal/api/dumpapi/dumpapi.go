// Package dumpapi defines the JSON forms of logical dumps, which pgha-dump, the agent and their clients exchange.
package dumpapi

import (
	"time"

	"github.com/pgha/pgha/internal/election"
)

const (
	// Kind is the kind of the operation that makes a dump. It has no parameters, and its result is a dump.Result.
	Kind = "dump"
	// Listing is the key under which GET /pgha/backup returns the Summaries, in "extra".
	Listing = "dumps"
)

// Status is the condition of a dump at its destination.
type Status string

// The statuses. Only a complete dump counts for retention.
const (
	Complete   Status = "complete"
	Incomplete Status = "incomplete" // no manifest: the dump is running or was interrupted
	Damaged    Status = "damaged"    // the manifest is invalid, or a file is missing or has another size
	// Unsupported means that this version cannot read the format of the manifest. Such a dump never expires.
	Unsupported Status = "unsupported"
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

// Stored describes the dump for the retention of a cluster. owns comes from Writer.Owns.
func (s Summary) Stored(owns func(name string) bool) election.StoredDump {
	return election.StoredDump{
		Name: s.Name, Own: owns(s.Name) && s.Status != Unsupported,
		Finished: s.Status != Incomplete, Intact: s.Status == Complete,
	}
}
