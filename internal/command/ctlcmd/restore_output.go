package ctlcmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/restore"
)

// restoreFields formats label and value pairs, one per line, and omits empty values.
func restoreFields(fields ...[2]string) string {
	var lines []string
	for _, f := range fields {
		if f[1] != "" {
			lines = append(lines, fmt.Sprintf("%-14s%s", f[0]+":", f[1]))
		}
	}
	return strings.Join(lines, "\n")
}

func planText(c *cluster.State, choice restore.Choice, p restore.Plan, accept bool) string {
	member := fmt.Sprintf("%s leaves service; %s keeps accepting writes", choice.Member, c.Leader.Name)
	switch {
	case choice.InPlace:
		member = choice.Member + " is overwritten in place; the cluster accepts no writes meanwhile"
	case choice.Standbys == 0:
		member += ", but has no standby"
	}
	discards := "nothing, unless you accept the restore: then every commit after the target"
	if accept {
		discards = "every commit after the target, as soon as the target is reached"
	}
	if choice.InPlace && p.Target.ToLatest && p.Timeline == p.ArchiveTimeline && !c.Leader.Present {
		discards = "no archived commit"
	}
	afterwards := ""
	if c.Config.SyncMode != "" {
		afterwards = "once accepted, commits do not wait for a standby until one is rewound or cloned"
	}
	return restoreFields(
		[2]string{"Cluster", c.Scope},
		[2]string{"Target", fmt.Sprintf("%s, following timeline %d", p.Target, p.Timeline)},
		[2]string{"Member", member},
		[2]string{
			"Backup", fmt.Sprintf("%s, %s, finished %s UTC", p.Backup.Name, humanize.IBytes(uint64(p.Backup.Size)),
				operationTime(p.Backup.Stop)),
		},
		[2]string{"WAL", "up to " + humanize.IBytes(uint64(p.WALBytes)) + " to replay"},
		[2]string{"Duration", "roughly " + roundDuration(time.Duration(p.Seconds)*time.Second).String()},
		[2]string{"Discards", discards},
		[2]string{"Unprotected", afterwards},
	)
}

func (r *restoreRun) printStatus(ctx context.Context) error {
	s := r.client.Status(ctx, r.state)
	if s.Plan == nil {
		return r.result(s, "Cluster %s has not been restored", s.Cluster)
	}
	phase, next := string(s.Phase), ""
	switch s.Phase {
	case election.RestoreReady:
		phase = "ready: member " + s.Member + " is paused at the target"
		next = "pghactl restore accept, or pghactl restore abandon"
	case election.RestoreAccepted:
		phase = fmt.Sprintf("accepted: member %s continued on timeline %d", s.Member, s.Timeline)
	default:
		phase += ": member " + s.Member
	}
	progress, lastCommit := "", ""
	if s.Step != "" {
		progress = progressText(s.Step, s.Done, s.Total, 0)
	}
	if at, err := time.Parse(time.RFC3339Nano, s.LastCommit); err == nil {
		lastCommit = at.Format("2006-01-02 15:04:05.999999 UTC")
	}
	return r.result(s, "%s", restoreFields(
		[2]string{"Restore", phase},
		[2]string{"Declared as", s.Plan.Declared},
		[2]string{"Target", fmt.Sprintf("%s, following timeline %d", s.Plan.Target, s.Plan.Timeline)},
		[2]string{"Backup", s.Plan.Backup.Name},
		[2]string{"Progress", progress},
		[2]string{"Stopped at", s.LSN},
		[2]string{"Last commit", lastCommit},
		[2]string{"Connect to", s.ConnURL},
		[2]string{"Error", s.Error},
		[2]string{"Next", next},
	))
}
