package backupclient

import (
	"encoding/json"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/feature"
)

// Path returns the Overview.
const Path = "/pgha/backup"

// ListTimeout is how long a request waits for an Overview. A listing that takes longer continues; see Pending.
const ListTimeout = 50 * time.Second

// Overview describes the backups of a cluster. Reading it requires no authentication, so it has no secrets.
type Overview struct {
	Tool  string         `json:"tool,omitempty"`
	Repos []RepoOverview `json:"repos"`
	Jobs  []JobOverview  `json:"jobs"`
	// Pending is true if the listing is still running. The same request then waits for it again.
	Pending bool `json:"pending,omitempty"`
	// Extra holds the results of the functions given to backup.Manager.AddListing, and ExtraErrors their errors.
	Extra       map[string]json.RawMessage `json:"extra,omitempty"`
	ExtraErrors map[string]string          `json:"extra_errors,omitempty"`
}

// RepoOverview is the content of a repository according to its own listing.
type RepoOverview struct {
	Name string `json:"name"`
	// Error is why the repository could not be listed. The other fields are then empty.
	Error   string             `json:"error,omitempty"`
	Backups []backupapi.Backup `json:"backups"` // oldest first
	// Window is for the newest timeline of the repository's owner.
	Window backupapi.Window  `json:"window,omitzero"`
	WAL    []backupapi.Range `json:"wal"`
	// Foreign holds the timelines that other clusters have archived there.
	Foreign []pgstate.Timeline `json:"foreign_timelines,omitempty"`
	// Waiting is the number of complete segments that the listing member has yet to archive.
	Waiting int `json:"waiting_segments,omitempty"`
}

// JobOverview is the schedule and the last outcome of a job.
type JobOverview struct {
	Name     string `json:"name"`
	Schedule string `json:"schedule,omitempty"`
	// Next is when the job is due. It may lie in the past.
	Next time.Time `json:"next,omitzero"`
	// Running is the unfinished operation, if there is one.
	Running *feature.Record `json:"running,omitempty"`
	JobStatus
}

// JobStatus is the outcome of the runs of one job, whether they were scheduled or requested.
type JobStatus struct {
	Kind string `json:"kind"`
	// LastSuccess is when the last successful run ended. Seconds and Result belong to that run.
	LastSuccess time.Time       `json:"last_success,omitzero"`
	Seconds     float64         `json:"duration_seconds,omitempty"`
	Result      json.RawMessage `json:"result,omitempty"`
	LastFailure time.Time       `json:"last_failure,omitzero"`
	// Failures counts the failed runs since the last success, and Error is the cause of the last one.
	Failures int    `json:"failures,omitempty"`
	Error    string `json:"error,omitempty"`

	// Since is the start of the last finished run, or when the job was configured. Scheduled times until then are done.
	Since time.Time `json:"since,omitzero"`
	// Owed means that a run is due regardless of the schedule, because the last one did not complete.
	Owed bool `json:"owed,omitempty"`
	// Request and Reason are those of the last backup that succeeded or was canceled.
	Request uint64 `json:"request,omitempty"`
	Reason  string `json:"reason,omitempty"`
}
