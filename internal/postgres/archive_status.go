package postgres

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// archivingText is an expression for whether the archiver runs.
const archivingText = `current_setting('archive_mode') = 'always' OR
 current_setting('archive_mode') = 'on' AND NOT pg_catalog.pg_is_in_recovery()`

// archiverQuery returns whether archiving is active and the result of the last attempt. The agent counts the pending
// files itself: the server would stat each of them, possibly 100,000, and block the shared session meanwhile.
const archiverQuery = `SELECT json_build_object(
 'on', ` + archivingText + `,
 'command', current_setting('archive_command') NOT IN ('', '(disabled)') OR coalesce(current_setting('archive_library', true), '') <> '',
 'line', current_setting('archive_command'),
 'failing', a.last_failed_time IS NOT NULL AND a.last_failed_time > coalesce(a.last_archived_time, '-infinity'),
 'last', a.last_archived_time, 'file', a.last_failed_wal, 'segment', pg_catalog.pg_size_bytes(current_setting('wal_segment_size')))
 FROM pg_catalog.pg_stat_archiver a`

// archiveLate is how long a file may be pending before a non-failing archive_command is reported as slow.
const archiveLate = 5 * time.Minute

// archiveSetup is how long the failure of an archiver that has never succeeded is only a warning. The repository of a
// new cluster is created after PostgreSQL has started.
const archiveSetup = time.Minute

type archiverStatus struct {
	On      bool       `json:"on"`
	Command bool       `json:"command"`
	Line    string     `json:"line"` // the text of archive_command
	Failing bool       `json:"failing"`
	Last    *time.Time `json:"last"`
	File    string     `json:"file"`
	Segment int64      `json:"segment"`
	Waiting int64      `json:"-"`
	Late    bool       `json:"-"` // the oldest pending file is older than archiveLate, or the archiver is stalled
}

// queryArchiver runs archiverQuery. The other fields of a are valid only if On is true.
//
// In version 14, pg_stat_archiver waits up to 10 s for the statistics collector to write a file. The query then gets
// its own session, so that a slow disk does not block the one that observations and failovers need.
func (s *Status) queryArchiver(ctx context.Context, a *archiverStatus) error {
	if s.major() != 14 {
		return s.queryRow(ctx, archiverQuery, a)
	}
	if err := s.queryRow(ctx, "SELECT "+archivingText, &a.On); err != nil || !a.On {
		return err
	}
	conn, err := s.conns.adminConnect(ctx, s.opt.Database)
	if _, refused := Refusal(err); refused { // pg_wal must be protected even if no connection slot is free
		return s.queryRow(ctx, archiverQuery, a)
	} else if err != nil {
		return err
	}
	defer closeConn(conn)
	return conn.QueryRow(ctx, archiverQuery).Scan(a)
}

// ArchiverProblem describes why WAL is not being archived and is filling the volume. It returns nil if archiving works.
// log is the path of the server's stderr, which may contain the cause.
func (ar *Archive) ArchiverProblem(ctx context.Context, log string) ([]problem.Problem, error) {
	var a archiverStatus
	if err := ar.status.queryArchiver(ctx, &a); err != nil {
		return nil, fmt.Errorf("could not check the WAL archiver: %w", err)
	}
	if !a.On {
		ar.dropped = ""
		return nil, nil
	}
	names, err := ar.readyToArchive()
	if err != nil {
		return nil, fmt.Errorf("could not check the WAL archiver: %w", err)
	}
	files := StartLog{path: log, data: ar.opt.DataDir}
	var logged []string
	for _, path := range append([]string{log}, files.collected()...) {
		tail := tailOf(path, 0)
		logged = append(logged, tail)
		// In a CSV log, any client can begin a line.
		if all := droppedLine.FindAllStringSubmatch(tail, -1); len(all) > 0 && filepath.Ext(path) != ".csv" {
			ar.dropped = max(ar.dropped, all[len(all)-1][1])
		}
	}
	problems := ar.droppedByTool(a.Segment)
	a.Waiting = int64(len(names))
	if a.Waiting > 0 {
		age := ar.readyFor(names[0])
		a.Late = age > archiveLate || age > archiveStalled && (a.Last == nil || time.Since(*a.Last) > archiveStalled)
	}
	healthy := a.Command && !a.Failing && !a.Late
	justUnconfigured := !a.Command && a.Waiting < 2
	if a.Waiting == 0 || healthy || justUnconfigured {
		return problems, nil
	}
	text := strings.Join(logged, "\n")
	generated := ar.Generated != nil && ar.Generated().Command == a.Line && !otherFailedLast(text, a.Line)
	p := a.describe(archiveFailure(text, generated))
	if left, known := ar.untilFull(names, pgstate.LSN(a.Segment)); known {
		p = withForecast(p, left)
	}
	if a.Last == nil && ar.readyFor(names[0]) < archiveSetup {
		p = p.WithSeverity(problem.Warning)
	}
	return append(problems, p), nil
}

// droppedByTool reports the last segment that pgBackRest has acknowledged without storing it, until a later backup or
// the next timeline. If archive_command is a script, the server's log is the only evidence.
func (ar *Archive) droppedByTool(segmentSize int64) []problem.Problem {
	tl, number, ok := wal.ParseFileName(ar.dropped, pgstate.LSN(segmentSize))
	if !ok || ar.wal.HasFutureHistories(tl) || ar.backupAfter((number+1)*pgstate.LSN(segmentSize)) {
		return nil
	}
	return []problem.Problem{problem.New(problem.ArchiveGap,
		"pgBackRest has dropped WAL up to segment %s, so nothing after the gap in the archive can be restored",
		ar.dropped).
		WithRemedy("repair archiving or raise archive-push-queue-max, and take a new backup")}
}

// describe returns the problem of an archiver that makes no progress. The summary rounds the backlog down to a power of
// two, because every new summary is logged. The fields have the exact values.
func (a archiverStatus) describe(failure string) problem.Problem {
	size := a.Segment
	for size*2 <= a.Waiting*a.Segment {
		size *= 2
	}
	since := "nothing has been archived yet"
	if a.Last != nil {
		since = "nothing has been archived since " + a.Last.UTC().Format(time.RFC3339)
	}
	if failure != "" {
		failure = " (" + failure + ")"
	}
	var cause string
	remedy := "find the command's output in PostgreSQL's log, or run the command as the PostgreSQL user"
	switch {
	case !a.Command:
		cause, remedy = "archive_mode is on but archive_command is not set", "pghactl edit-config -p archive_command=…"
	case !a.Failing:
		cause = "archive_command is hanging or cannot keep up: " + since
	default:
		cause = fmt.Sprintf("archive_command is failing for %s%s: %s", a.File, failure, since)
	}
	return problem.New(problem.ArchivingFailed,
		"%s; at least %s of WAL is waiting to be archived",
		cause, conf.FormatBytes(size)).
		WithRemedy("%s; as a last resort, pghactl backup drop-wal gives the WAL up", remedy).
		WithField("waiting_files", float64(a.Waiting)).WithField("waiting_bytes", float64(a.Waiting*a.Segment))
}

// archiveStalled is how long the archiver may make no progress with a waiting file before it is reported as hanging.
const archiveStalled = 15 * time.Second
