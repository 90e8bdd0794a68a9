package ownership

import (
	"context"
	"os"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

const (
	// A listing is followed by a pause that is listPauseFactor times as long, so a large archive is listed rarely.
	listPauseFactor = 50
	maxListPause    = 10 * time.Minute
)

// watchGaps reports WAL that a hand-written archive_command has acknowledged but not stored, as pgBackRest does when it
// reaches archive-push-queue-max. Package backup does the same for the repositories of pgha.backup.
func (g *Guard) watchGaps(ctx context.Context, env feature.Env) error {
	const source = "archive gaps"
	defer env.Problems.Clear(source)
	var command string
	var list func(context.Context) (repo.Catalog, error)
	var listed time.Time // the last change of the archiver's status files that a listing covers
	var due time.Time
	for range env.Every(ctx, idleInterval, g.protected) {
		applied := g.applied.Load()
		if applied.command != command {
			command = applied.command
			list = g.commandRepository().catalog()
			listed = time.Time{}
		}
		if list == nil || !applied.allowed || g.opt.Tool() != nil || !env.Member.State().Writable {
			env.Problems.Clear(source)
			continue
		}
		status, err := os.Stat(g.opt.Data.Path("pg_wal", "archive_status"))
		if err != nil || status.ModTime().Equal(listed) || time.Now().Before(due) {
			continue
		}
		began := time.Now()
		listCtx, cancel := context.WithTimeout(ctx, inspectTimeout)
		catalog, err := list(listCtx)
		cancel()
		due = time.Now().Add(min(listPauseFactor*time.Since(began), maxListPause))
		if err != nil { // archiving then fails too, which is reported
			env.Log.Debug("could not list the WAL archive", zap.Error(err))
			continue
		}
		listed = status.ModTime()
		env.Problems.Set(source, openGap(catalog.Window(0))...)
	}
	return nil
}

// openGap returns a problem if WAL is missing after the last backup.
func openGap(w repo.Window) []problem.Problem {
	if len(w.Gaps) == 0 || !w.NeedsBackup() {
		return nil
	}
	gap := w.Gaps[len(w.Gaps)-1]
	return []problem.Problem{problem.New(problem.ArchiveGap,
		"the WAL archive lacks %d segments from %s on, so nothing after them can be restored",
		gap.Missing, gap.FirstMissing).
		WithRemedy("take a new backup; if pgBackRest has dropped the segments, raise archive-push-queue-max").
		WithField("missing_files", float64(gap.Missing))}
}
