package backupclient

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// RestorePlan describes how a target is reached. It is stored in etcd and contains no secrets.
type RestorePlan struct {
	Target config.RecoveryTarget `json:"target"`
	Backup backupapi.Backup      `json:"backup"`
	// Timeline is the timeline whose history is replayed, and End the end of its archived WAL at the time of planning.
	Timeline pgstate.Timeline `json:"timeline"`
	End      pgstate.LSN      `json:"end_lsn"`
	// Truncated is true if WAL after End exists but is not in the archive. A time target must then be confirmed by a
	// later commit, because the time at which a segment was archived does not show which commits it holds.
	Truncated bool `json:"truncated,omitempty"`
	// Current is true if the primary archived all its WAL for this plan.
	Current bool `json:"current,omitempty"`
	// Foreign holds the timelines of other clusters in the archive.
	Foreign []pgstate.Timeline `json:"foreign_timelines,omitempty"`
	// WALBytes is the estimated amount of WAL to replay.
	WALBytes int64 `json:"wal_bytes"`
	// ArchiveTimeline is the highest timeline in the archive.
	ArchiveTimeline pgstate.Timeline `json:"archive_timeline"`
	// Seconds is a rough estimate of the duration.
	Seconds int64 `json:"estimated_seconds"`
	// Declared is the ID from pgha.restore, or empty if an operator requested the restore.
	Declared string    `json:"declared_id,omitempty"`
	Created  time.Time `json:"created_at"`
}

// FirstStandbyTime estimates how long the restored cluster has no standby. A rewind usually takes less than this clone.
func (p RestorePlan) FirstStandbyTime() time.Duration { return cluster.CloneTime(p.Backup.Size) }

// RestorePlanOf decodes the plan of a restore.
func RestorePlanOf(r election.Restore) (RestorePlan, error) {
	var p RestorePlan
	if err := json.Unmarshal([]byte(r.Plan), &p); err != nil {
		return p, fmt.Errorf("could not read the plan of the restore from the consensus store: %w", err)
	}
	return p, nil
}
