// Package backupapi defines the JSON forms of physical backups, which the agent, pghactl and the web UI exchange.
package backupapi

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Kind is the kind of the operation that takes a physical backup. Its parameters are Params, and its result is the
// Backup.
const Kind = "backup"

// Params are the parameters of a backup.
type Params struct {
	Repo string `json:"repo,omitempty"` // default: the first one
	Type Type   `json:"type,omitempty"` // default: full
	// Reason and Request are set by the scheduler for a full backup outside the schedule.
	Reason  string `json:"reason,omitempty"`
	Request uint64 `json:"request,omitempty"`
}

// Type is the type of a backup.
type Type string

// The types of backups.
const (
	Full         Type = "full"
	Differential Type = "differential" // the changes since the last full backup
	Incremental  Type = "incremental"  // the changes since the last backup of any type
)

// Backup is a complete backup in a repository.
type Backup struct {
	Name     string           `json:"name"`
	Repo     string           `json:"repo"`
	Type     Type             `json:"type"`
	Start    time.Time        `json:"start"`
	Stop     time.Time        `json:"stop"`
	Timeline pgstate.Timeline `json:"timeline"`
	StartLSN pgstate.LSN      `json:"start_lsn"`
	// StopLSN is where a restored server becomes consistent.
	StopLSN pgstate.LSN `json:"stop_lsn"`
	// Size is the size of the restored files, and StoredSize what this backup added to the repository, in bytes.
	Size        int64             `json:"size_bytes"`
	StoredSize  int64             `json:"stored_bytes"`
	SystemID    uint64            `json:"system_id,string"`
	Major       int               `json:"major_version"`
	Annotations map[string]string `json:"annotations,omitempty"`
	// Note is the text of Annotator.SetNote. It is not public.
	Note string `json:"-"`
	// PageErrors is true if the backup contains pages with a wrong checksum.
	PageErrors bool `json:"page_errors,omitempty"`
}
