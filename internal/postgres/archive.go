package postgres

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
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

// Archiver is an archive_command, and the facts about its program that affect the agent's own calls of it.
type Archiver struct {
	Command    string
	PgBackRest bool
	// spools is true if the command line has pgBackRest's --spool-path, which requires the asynchronous mode.
	spools bool
}

// archiver returns the facts about a command. For one that an operator has written, they can only be inferred from its
// text (docs/development/interfaces.md).
func (ar *Archive) archiver(command string) Archiver {
	if ar.Generated != nil {
		if generated := ar.Generated(); generated.Command == command {
			return generated
		}
	}
	return Archiver{
		Command:    command,
		PgBackRest: strings.Contains(command, "pgbackrest"),
		spools:     strings.Contains(command, "--spool-path"),
	}
}

// Archive checks the WAL archiver, archives the files that it has left behind, and looks up files in the archive.
type Archive struct {
	*instance
	config *ConfigFiles
	status *Status
	wal    *WALFiles

	// Generated, if set before the first use, returns the archive_command that pgha generates, or the zero value.
	Generated func() Archiver

	lacking   missingSegment // used by one comparison at a time
	supplying sync.Mutex     // held while the saved files or stagingDir are in use
	marking   sync.Mutex     // held while a standby's status files are changed
	dropped   string         // the last segment that the archiving tool has dropped; used only by ArchiverProblem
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

// Retry limits per file, modeled on PostgreSQL's archiver.
const (
	archiveTries   = 3
	archivePause   = time.Second
	archiveTimeout = 2 * scaled.Minute
)

// Suffixes of the status files in pg_wal/archive_status.
const readySuffix, doneSuffix = ".ready", ".done"

// owedSuffix marks a status file that PostgreSQL ignores. It becomes ".ready" once the server is a standby.
const owedSuffix = ".owed"

// readyToArchive returns the WAL files that are waiting for the archiver, oldest first.
func (ar *Archive) readyToArchive() (names []string, err error) {
	entries, err := os.ReadDir(ar.statusPath(""))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries { // sorted by name, which orders them by timeline and position
		if name, ready := strings.CutSuffix(e.Name(), readySuffix); ready {
			names = append(names, name)
		}
	}
	return names, nil
}

// Unarchived returns the completed WAL files that a stopped primary has not archived.
func (ar *Archive) Unarchived() ([]string, error) {
	names, err := ar.readyToArchive()
	if err != nil || len(names) == 0 {
		return nil, err
	}
	c, err := ar.Data.Control()
	if err != nil {
		return nil, err
	}
	if c.State != wal.ShutDown && c.State != wal.ShuttingDown && c.State != wal.InProduction {
		return nil, nil // on a standby, these status files came with the base backup or are obsolete
	}
	return slices.DeleteFunc(names, ar.superseded(c.Timeline, pgstate.LSN(c.WALSegmentSize))), nil
}

var errNoArchive = errors.New("archive_mode is off")

// configuredArchiver returns the archive_command in the configuration files. It fails if the command is not set or
// archive_mode is off.
func (ar *Archive) configuredArchiver(ctx context.Context) (string, error) {
	mode, err := ar.config.offlineSetting(ctx, "archive_mode")
	if err != nil {
		return "", err
	}
	if mode == "off" {
		return "", errNoArchive
	}
	command, err := ar.config.offlineSetting(ctx, "archive_command")
	if err == nil && (command == "" || command == "(disabled)") {
		err = errors.New("archive_command is not set")
	}
	return command, err
}

// CanArchive returns an error if the running primary could not archive all its WAL, through its archiver and
// ArchiveAll. log is as for ArchiverProblem.
func (ar *Archive) CanArchive(ctx context.Context, log string) error {
	if _, err := ar.configuredArchiver(ctx); err != nil {
		return err
	}
	var a archiverStatus
	if err := ar.status.queryArchiver(ctx, &a); err != nil {
		return err
	}
	if !a.On {
		return errors.New("archive_mode is not in effect until PostgreSQL is restarted")
	}
	found, err := ar.ArchiverProblem(ctx, log)
	if len(found) > 0 {
		return errors.New(found[0].String())
	}
	return err
}

// ArchiveAll archives the remaining WAL of a primary that has shut down. If last is true, it includes the partly filled
// segment with the shutdown checkpoint. The server must never write to that segment again, so it is first turned into a
// standby.
func (ar *Archive) ArchiveAll(ctx context.Context, last bool) error {
	command, err := ar.configuredArchiver(ctx)
	if err != nil {
		return err
	}
	c, err := ar.Data.Control()
	if err != nil {
		return err
	}
	// With archiving enabled, PostgreSQL switches segments before the shutdown checkpoint. Without it, no file has been
	// marked as ready.
	name, fresh := c.CheckpointSegment()
	if !fresh {
		return errors.New("PostgreSQL was running with archive_mode off: restart it first")
	}
	if last {
		status := ar.statusPath(name)
		if err := ar.Data.WriteFile(status+owedSuffix, nil, ar.Data.FileMode()); err != nil {
			return err
		}
		if err := fsutil.Sequence(ar.config.WriteStandbySignal,
			func() error { return os.Rename(status+owedSuffix, status+readySuffix) }); err != nil {
			return err
		}
	}
	names, err := ar.readyToArchive()
	names = slices.DeleteFunc(names, ar.superseded(c.Timeline, pgstate.LSN(c.WALSegmentSize)))
	for i := 0; err == nil && i < len(names); i++ {
		err = ar.archiveFile(ctx, command, names[i])
	}
	return err
}

// ArchiveOwed archives the last segment on a standby if ArchiveAll was interrupted. The standby's archiver does so only
// with archive_mode=always.
func (ar *Archive) ArchiveOwed(ctx context.Context) error {
	c, err := ar.Data.Control()
	if err != nil {
		return err
	}
	name, fresh := c.CheckpointSegment()
	if !fresh {
		return nil
	}
	status := ar.statusPath(name)
	if err := os.Rename(status+owedSuffix, status+readySuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := os.Lstat(status + readySuffix); err != nil {
		return nil //nolint:nilerr // no segment is pending
	}
	if mode, err := ar.config.offlineSetting(ctx, "archive_mode"); err != nil || mode == "always" {
		return err
	}
	command, err := ar.configuredArchiver(ctx)
	if err != nil {
		return err
	}
	return ar.archiveFile(ctx, command, name)
}

// archiveFile archives one file, with retries, and marks it as done, as the archiver would.
func (ar *Archive) archiveFile(ctx context.Context, command, name string) (err error) {
	for try := range archiveTries {
		if try > 0 {
			if err := wait.For(ctx, archivePause); err != nil {
				return err
			}
		}
		if err = ar.archiveOnce(ctx, command, name); err == nil {
			return ar.markDone(name)
		}
	}
	return fmt.Errorf("%s: %w", name, err)
}

// archiveSynchronously turns off pgBackRest's asynchronous mode, which archives the files that are marked as ready,
// and no others.
const archiveSynchronously = "PGBACKREST_ARCHIVE_ASYNC=n"

// archiveOnce runs the command for a file, whose path is relative to pg_wal.
func (ar *Archive) archiveOnce(ctx context.Context, command, path string) error {
	line := strings.NewReplacer("%%", "%", "%p", "pg_wal/"+path, "%f", filepath.Base(path)).Replace(command)
	var env []string
	if !ar.archiver(command).spools {
		env = []string{archiveSynchronously}
	}
	ctx, cancel := context.WithTimeout(ctx, archiveTimeout)
	defer cancel()
	return ar.runner.RunScript(ctx, proc.Cmd{
		Name: "archive_command", Path: "/bin/sh", Args: []string{"-c", line}, Dir: ar.opt.DataDir, Env: env,
	})
}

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

// archiveStalled is how long the archiver may make no progress with a waiting file before it is reported as hanging.
const archiveStalled = 15 * time.Second

// maxToolOutput limits the output of archive_command in a problem, in bytes.
const maxToolOutput = 500

var (
	// serverLine matches a line that PostgreSQL logged: a severity followed by two spaces, or a continuation line.
	serverLine = regexp.MustCompile(`^\t|\b\p{Lu}+\d?:  \S`)
	// archiveStatus matches PostgreSQL's message about the exit status of a failed archive_command.
	archiveStatus = regexp.MustCompile(
		`archive command (failed with exit code \d+|was terminated by signal \d+|exited with unrecognized status \d+)`)
	// toolPrefix matches the time stamps and process numbers of pgBackRest and WAL-G, which differ for each attempt.
	toolPrefix = regexp.MustCompile(`\d{4}[-/]\d\d[-/]\d\d[ T]\d\d:\d\d:\d\d[.\d]*Z?( P\d+)? *`)
	// toolNoise matches the lines of a tool's output that do not describe the failure.
	toolNoise = regexp.MustCompile(`^(INFO|HINT|DETAIL|DEBUG):`)
	// droppedLine matches pgBackRest's warning at archive-push-queue-max.
	droppedLine = regexp.MustCompile(`(?m)^(?:[\d-]+ [\d:.]+ )?(?:P\d+ +)?WARN: dropped WAL file '([0-9A-F]{24})'`)
	// cloneLabel matches the label of a base backup that pgha takes to clone a member.
	cloneLabel = regexp.MustCompile(`(?m)^LABEL: .*pgha \S+ \d+$`)
)

// archiveOutput returns what the last failed archive_command printed, as one line. The command inherits the server's
// standard error, so its output consists of the lines before PostgreSQL's message that lack a severity. If that message
// is translated or in a CSV or JSON log, the last such lines are used.
func archiveOutput(log string) string {
	lines := strings.Split(log, "\n")
	isFailure := func(line string) bool {
		return strings.Contains(line, "archive command ") && serverLine.MatchString(line)
	}
	for i, line := range slices.Backward(lines) {
		if isFailure(line) && !strings.Contains(line, "The failed") {
			lines = lines[:i]
			break
		}
	}
	var output []string
	for _, line := range slices.Backward(lines) {
		fromServer := serverLine.MatchString(line)
		if isFailure(line) || fromServer && len(output) > 0 {
			break
		}
		line = strings.Join(strings.Fields(toolPrefix.ReplaceAllString(line, "")), " ")
		structured := strings.HasPrefix(line, `{"timestamp"`) || strings.Count(line, ",") > 20
		fromTool := !fromServer && !structured
		if fromTool && line != "" && !toolNoise.MatchString(line) {
			output = append(slices.DeleteFunc(output, func(later string) bool { return later == line }), line)
		}
	}
	slices.Reverse(output)
	return SummarizeOutput(strings.Join(output, " "))
}

// SummarizeOutput shortens the error output of a backup tool for the agent's public status, and redacts it.
func SummarizeOutput(text string) string {
	text = redact.Text(strings.TrimSpace(text))
	if len(text) > maxToolOutput { // tools put the operation first and the cause last
		text = strings.ToValidUTF8(text[:maxToolOutput/2]+" … "+text[len(text)-maxToolOutput/2:], "")
	}
	return text
}

// archiveFailure describes the last failed archive_command in a server log, for readers without a login. It includes
// the output of a command that pgha has generated. A user's command may print any secret, so only a standard error
// message is taken from its output.
func archiveFailure(log string, generated bool) string {
	var parts []string
	if all := archiveStatus.FindAllStringSubmatch(log, -1); len(all) > 0 {
		parts = append(parts, "it "+all[len(all)-1][1])
	}
	output := archiveOutput(log)
	if !generated {
		output = systemError(output)
	}
	if output != "" {
		parts = append(parts, output)
	}
	return strings.Join(parts, ": ")
}

// otherFailedLast reports whether a server log names another archive_command as the last that failed, as it does after
// a user has replaced a failing command. It compares the first two words, which pgha's commands do not share with any
// other: the shell and the path of the gate.
func otherFailedLast(log, command string) bool {
	const label = "The failed archive command was: "
	i, words := strings.LastIndex(log, label), strings.SplitN(command, " ", 3)
	return i >= 0 && !strings.HasPrefix(log[i+len(label):], strings.Join(words[:min(2, len(words))], " "))
}

// systemError returns the longest message of the operating system that text contains, or "".
func systemError(text string) (longest string) {
	text = strings.ToLower(text)
	for errno := syscall.EPERM; errno <= syscall.EDQUOT; errno++ {
		if message := errno.Error(); len(message) > len(longest) && strings.Contains(text, message) {
			longest = message
		}
	}
	return longest
}

// retainedQuery returns the oldest WAL position that a checkpoint would keep even if all WAL were archived.
const retainedQuery = `SELECT greatest(0, least(
 (SELECT min(restart_lsn) FROM pg_catalog.pg_replication_slots) - '0/0',
 CASE WHEN pg_catalog.pg_is_in_recovery() THEN (pg_catalog.pg_control_checkpoint()).redo_lsn ELSE pg_catalog.pg_current_wal_lsn() END
  - '0/0' - pg_catalog.pg_size_bytes(current_setting('wal_keep_size'))))::bigint`

// Backlog inspects and discards the WAL that a running server has not archived.
type Backlog struct{ Server *Server }

// Volume returns the size and the free space of the file system of pg_wal, in bytes.
func (b Backlog) Volume() (size, free int64, err error) {
	return datadir.VolumeSpace(b.Server.Data.Path("pg_wal"))
}

// Pending returns the number of files that wait for the archiver. It does not query the server.
func (b Backlog) Pending() (int, error) {
	names, err := b.Server.Archive.readyToArchive()
	return len(names), err
}

// Oldest returns the first file that waits for the archiver, and for how long it has, or "" if there is none.
func (b Backlog) Oldest() (name string, waiting time.Duration) {
	names, _ := b.Server.Archive.readyToArchive() // an unreadable directory shows no progress
	if len(names) == 0 {
		return "", 0
	}
	return names[0], b.Server.Archive.readyFor(names[0])
}

// Observe returns the state of the archiver. The fields that describe the volume and the cluster are left zero.
func (b Backlog) Observe(ctx context.Context) (pgstate.ArchiveBacklog, error) {
	var a archiverStatus
	var retained int64
	var names []string
	err := fsutil.Sequence(
		func() error { return b.Server.Status.queryArchiver(ctx, &a) },
		func() error { return b.Server.Status.queryRow(ctx, retainedQuery, &retained) },
		func() (err error) { names, err = b.Server.Archive.readyToArchive(); return err },
	)
	if err != nil {
		return pgstate.ArchiveBacklog{}, fmt.Errorf("could not check the WAL archiver: %w", err)
	}
	if !a.On {
		return pgstate.ArchiveBacklog{}, nil
	}
	out := pgstate.ArchiveBacklog{SegmentSize: a.Segment, RetainedFrom: pgstate.LSN(retained)}
	size := pgstate.LSN(a.Segment)
	for _, name := range names { // history files are small and essential, so only segments count
		if _, n, ok := wal.ParseFileName(name, size); ok {
			out.Waiting = append(out.Waiting, pgstate.WaitingSegment{Name: name, End: (n + 1) * size})
		}
	}
	out.Stalled = !a.Command || len(names) > 0 && (a.Failing || b.Server.Archive.readyFor(names[0]) > archiveStalled)
	return out, nil
}

// Drop marks segments as archived, so that the next checkpoint removes them. It returns those that were still waiting.
func (b Backlog) Drop(names []string) (dropped []string, err error) {
	for _, name := range names {
		status := b.Server.statusPath(name)
		switch err := os.Rename(status+readySuffix, status+doneSuffix); {
		case err == nil:
			dropped = append(dropped, name)
		case !errors.Is(err, fs.ErrNotExist):
			return dropped, fmt.Errorf("could not drop unarchived WAL: %w", err)
		}
	}
	return dropped, proc.KillAsync(b.Server.Data.Path()) // PostgreSQL would overwrite the files that it is reading
}

// Checkpoint requests an immediate checkpoint, which removes the dropped segments.
func (b Backlog) Checkpoint(ctx context.Context) error { return b.Server.Checkpoint(ctx) }

// BackupAfter reports whether a base backup of this primary began after the WAL position and its backup history file
// has been archived. Clones of other members do not count.
func (b Backlog) BackupAfter(position pgstate.LSN) bool {
	return b.Server.Archive.backupAfter(position)
}

func (ar *Archive) backupAfter(position pgstate.LSN) bool {
	entries, _ := os.ReadDir(ar.statusPath("")) // an unreadable directory proves no backup
	for _, e := range entries {
		name, archived := strings.CutSuffix(e.Name(), doneSuffix)
		if !archived || !strings.HasSuffix(name, ".backup") {
			continue
		}
		text, _ := fsutil.ReadSmall(ar.Data.Path("pg_wal", name), fsutil.SmallFileMax)
		var hi, lo uint64
		if _, err := fmt.Sscanf(string(text), "START WAL LOCATION: %X/%X", &hi, &lo); err != nil {
			continue
		}
		if pgstate.LSN(hi<<32|lo) >= position && !cloneLabel.Match(text) {
			return true
		}
	}
	return false
}

// readyFor returns how long a file has been waiting for the archiver, or zero if it no longer is.
func (ar *Archive) readyFor(name string) time.Duration {
	st, err := os.Stat(ar.statusPath(name + readySuffix))
	if err != nil {
		return 0
	}
	return time.Since(st.ModTime())
}
