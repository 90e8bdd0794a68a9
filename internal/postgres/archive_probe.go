package postgres

import (
	"context"
	"crypto/rand"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// archiveMissingTimeout is how long restore_command must fail before a segment is considered missing. Most archive
// outages are shorter.
const archiveMissingTimeout = 10 * time.Minute

// archiveProbeTimeout is shorter than the timeout of the comparison that probes the archive.
const archiveProbeTimeout = 10 * time.Second

// missingSegment records a segment that could not be restored, and since when.
type missingSegment struct {
	name  string
	since time.Time
}

// archiveLacks reports whether restore_command has failed for all of names for longer than archiveMissingTimeout. names
// are the files of one segment, one per timeline.
func (ar *Archive) archiveLacks(ctx context.Context, command string, names []string) bool {
	probe, cancel := context.WithTimeout(ctx, archiveProbeTimeout) // an archive that hangs does not help either
	defer cancel()
	if slices.ContainsFunc(names, func(name string) bool { return ar.canRestore(probe, command, name) }) ||
		ctx.Err() != nil || len(names) == 0 {
		ar.lacking = missingSegment{}
		return false
	}
	if ar.lacking.name != names[0] {
		ar.lacking = missingSegment{names[0], time.Now()}
	}
	return time.Since(ar.lacking.since) > archiveMissingTimeout
}

// canRestore reports whether restore_command can fetch a file.
func (ar *Archive) canRestore(ctx context.Context, command, name string) bool {
	return ar.restoreTemporarily(ctx, command, name, func(string) {})
}

// restoreTemporarily runs restore_command as PostgreSQL would, and reports whether it fetched the file. The file is
// passed to use and then deleted.
func (ar *Archive) restoreTemporarily(ctx context.Context, command, name string, use func(path string)) bool {
	to := "pg_wal/RECOVERYPGHA" + rand.Text() // several tasks may probe at once
	defer func() { _ = os.Remove(ar.Data.Path(to)) }()
	none := strings.Repeat("0", 24) // some commands delete archived files older than %r
	line := strings.NewReplacer("%%", "%", "%p", to, "%f", name, "%r", none).Replace(command)
	_, err := ar.runner.Run(ctx, proc.Cmd{
		Name: "restore_command", Path: "/bin/sh", Args: []string{"-c", line}, Dir: ar.opt.DataDir,
		Script: true, // not RunScript, which would log the message about each missing file
	})
	if _, missing := os.Lstat(ar.Data.Path(to)); err != nil || missing != nil {
		return false
	}
	use(ar.Data.Path(to))
	return true
}
