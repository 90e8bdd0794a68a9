package ctlcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/restore"
)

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
	return fields(14, [][2]string{
		{"Cluster", c.Scope},
		{"Target", fmt.Sprintf("%s, following timeline %d", p.Target, p.Timeline)},
		{"Member", member},
		{
			"Backup", fmt.Sprintf("%s, %s, finished %s UTC", p.Backup.Name, humanize.IBytes(uint64(p.Backup.Size)),
				operationTime(p.Backup.Stop)),
		},
		{"WAL", "up to " + humanize.IBytes(uint64(p.WALBytes)) + " to replay"},
		{"Duration", "roughly " + roundDuration(time.Duration(p.Seconds)*time.Second).String()},
		{"Discards", discards},
		{"Unprotected", afterwards},
	})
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
	return r.result(s, "%s", fields(14, [][2]string{
		{"Restore", phase},
		{"Declared as", s.Plan.Declared},
		{"Target", fmt.Sprintf("%s, following timeline %d", s.Plan.Target, s.Plan.Timeline)},
		{"Backup", s.Plan.Backup.Name},
		{"Progress", progress},
		{"Stopped at", s.LSN},
		{"Last commit", lastCommit},
		{"Connect to", s.ConnURL},
		{"Error", s.Error},
		{"Next", next},
	}))
}
