package setup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/profile"
)

// quietPeriod exceeds the default archive_timeout, within which a cluster that has writes archives a segment.
const quietPeriod = 70 * time.Second

// confirm checks that the cluster is really lost, shows the plan and requests a confirmation.
func (r *restoration) confirm(ctx context.Context, c command) error {
	if err := r.checkClusterLost(ctx, c.console.Err); err != nil {
		return err
	}
	fmt.Fprint(c.console.Err, r.describe())
	return c.flags.confirm(c.console)
}

// checkClusterLost returns an error if a member of the cluster responds, or if its archive still grows.
func (r *restoration) checkClusterLost(ctx context.Context, progress io.Writer) error {
	const hint = "stop all of its hosts first; to add this host to it, use --join instead of --restore"
	h := r.host
	point := r.point
	urls := memberURLs(r.formerHosts)
	if point.Saved != nil {
		urls = append(urls, strings.TrimSuffix(point.Saved.Leader, "/patroni"))
	}
	var identity *pki.Identity
	if r.flags.Token != "" {
		identity, _ = h.Identity() // findRunning also tries without it
	}
	if url := findRunning(ctx, urls, point.Backup.SystemID, identity); url != "" {
		return errhint.Flag("restore", "", "cluster "+h.Cluster+" is still running at "+url, hint)
	}
	if rest := min(quietPeriod-time.Since(point.Archived), quietPeriod); rest > 0 {
		fmt.Fprintf(progress, "WAL was archived very recently. Checking for %.0f s that no more arrives...\n",
			rest.Seconds())
		if !wait.Sleep(ctx, rest) {
			return ctx.Err()
		}
	}
	now, err := r.repository.find(ctx, r.cluster, r.flags.target())
	if err != nil {
		return err
	}
	for _, ends := range [][2]string{{point.End, now.End}, {point.LastSegment, now.LastSegment}} {
		if ends[0] != ends[1] {
			return errhint.Flag("restore", "", "cluster "+h.Cluster+" is still running: it has just archived "+ends[1], hint)
		}
	}
	return nil
}

func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// describe returns the plan for the operator.
func (r *restoration) describe() string {
	h := r.host
	point := r.point
	target := "the end of the archive, last written at " + stamp(point.Archived) + "; unarchived commits are lost"
	if r.flags.ToTime != "" {
		target = stamp(r.flags.target().Time()) + "; the archive was last written at " + stamp(point.Archived)
	}
	if r.flags.Timeline != 0 {
		target = fmt.Sprintf("timeline %d, %s", r.flags.Timeline, target)
	}
	settings := "as last saved in the repository, including any commands in them"
	if point.Saved == nil {
		settings = "none were saved in the repository, so those of a new cluster apply"
	}
	if r.droppedVIP != "" {
		settings += ",\n               without the virtual IP " + r.droppedVIP + " (see --vip)"
	}
	clients := "keep their passwords, and their ca.crt"
	if r.flags.Token == "" {
		clients = "need the new ca.crt, and keep their passwords"
		if h.Adopted == "" {
			clients += ", except that of the role " + profile.AdminRole
		}
	}
	writes := "begin after the recovery"
	if h.Servers() > 1 {
		writes += fmt.Sprintf("; in strict mode they also wait for the first standby, roughly %s",
			cluster.CloneTime(point.Backup.Size))
	}
	var warnings strings.Builder
	for _, warning := range point.Warnings {
		warnings.WriteString("Warning: " + warning + ".\n")
	}
	return fmt.Sprintf(`
Restore cluster %s (PostgreSQL %d) on %s:
  Backup:      %s, %d MiB, taken at %s
  Recover to:  %s
  Settings:    %s
  Clients:     %s
  Writes:      %s
  Repository:  the restored cluster takes over %s
%sMake sure that no host of the lost cluster can start again.

`, h.Cluster, h.PGVersion, strings.Join(h.Hosts, ", "), point.Backup.Name, point.Backup.Size>>20,
		stamp(point.Backup.Stop), target, settings, clients, writes, cmp.Or(h.Backup, "its repositories"), &warnings)
}
