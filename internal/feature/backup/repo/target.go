package repo

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
)

// Target is a point to restore. At most one of Time, LSN, XID and Name is set; none means the end of the WAL.
type Target struct {
	Time time.Time
	LSN  pgstate.LSN
	XID  string
	Name string // of a restore point
	// Exclusive stops just before the time, position or transaction.
	Exclusive bool
	// Backup and Timeline override the automatic choice.
	Backup   string
	Timeline pgstate.Timeline
}

// TargetOf converts a valid target as the user wrote it.
func TargetOf(t config.RecoveryTarget) Target {
	return Target{
		Time: t.Time(), LSN: pgstate.LSN(t.LSN()), XID: t.ToXID, Name: t.ToName, Exclusive: t.Exclusive,
		Backup: t.Backup, Timeline: pgstate.Timeline(t.Timeline),
	}
}

// String describes the target in a few words.
func (t Target) String() string {
	written := config.RecoveryTarget{ToXID: t.XID, ToName: t.Name, Exclusive: t.Exclusive}
	if !t.Time.IsZero() {
		written.ToTime = t.Time.Format(time.RFC3339Nano)
	}
	if t.LSN != 0 {
		written.ToLSN = t.LSN.String()
	}
	return written.String()
}

// Selection is the way to reach a target.
type Selection struct {
	Backup backupapi.Backup
	// Timeline is the value for recovery_target_timeline.
	Timeline pgstate.Timeline
	// EndLSN is the end of the last segment that recovery can read without a gap.
	EndLSN pgstate.LSN
	// Truncated is true if WAL after EndLSN exists but is not in the archive. Current is true if the primary has just
	// archived all its WAL, which only the caller can determine.
	Truncated, Current bool
	// WALBytes is an upper bound for the WAL to replay.
	WALBytes int64
	// Foreign holds the timelines of other clusters in the archive.
	Foreign []pgstate.Timeline
	// LastConfirmed is set if no leader has confirmed Timeline, which continues all archived WAL of this earlier one.
	LastConfirmed pgstate.Timeline
}

// Warnings returns what an operator should know before the restore, as sentences without a full stop.
func (s Selection) Warnings() (list []string) {
	if s.Backup.PageErrors {
		list = append(list, "backup "+s.Backup.Name+" contains damaged pages; run pghactl check-pages after the restore")
	}
	if len(s.Foreign) > 0 {
		list = append(list, fmt.Sprintf("%s; this restore follows timeline %d",
			backupapi.DescribeForeign(s.Foreign), s.Timeline))
	}
	if s.LastConfirmed != 0 {
		list = append(list, fmt.Sprintf("no leader has confirmed timeline %d, which this restore follows; if a stray "+
			"server began it, choose timeline %d", s.Timeline, s.LastConfirmed))
	}
	return list
}
