package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// archiverQuery: what the archiver's last try came to, where it is to archive at all. The server would look at each file that waits,
// of which there can be a hundred thousand, and nothing else can be asked over this session meanwhile: they are counted here.
const archiverQuery = `SELECT json_build_object(
 'on', current_setting('archive_mode') = 'always' OR current_setting('archive_mode') = 'on' AND NOT pg_catalog.pg_is_in_recovery(),
 'command', current_setting('archive_command') NOT IN ('', '(disabled)') OR coalesce(current_setting('archive_library', true), '') <> '',
 'failing', a.last_failed_time IS NOT NULL AND a.last_failed_time > coalesce(a.last_archived_time, '-infinity'),
 'last', a.last_archived_time, 'file', a.last_failed_wal, 'segment', pg_catalog.pg_size_bytes(current_setting('wal_segment_size')))
 FROM pg_catalog.pg_stat_archiver a`

// archiveLate is how long a file may wait while the command does not fail.
const archiveLate = 5 * time.Minute

type archiverAnswer struct {
	On      bool       `json:"on"`
	Command bool       `json:"command"`
	Failing bool       `json:"failing"`
	Last    *time.Time `json:"last"`
	File    string     `json:"file"`
	Segment int64      `json:"segment"`
	Waiting int64      `json:"-"`
	Late    bool       `json:"-"` // one of them has waited for long
}

// ArchiverTrouble says that log does not get to the archive, which fills the volume; empty: all is well. log is the file of the
// server's standard error, where a command that fails may say why.
func (s *Server) ArchiverTrouble(ctx context.Context, log string) (string, error) {
	var a archiverAnswer
	if err := s.askKept(ctx, archiverQuery, &a); err != nil {
		return "", fmt.Errorf("archiver: %w", err)
	}
	if !a.On {
		return "", nil
	}
	names, err := s.readyToArchive()
	if err != nil {
		return "", fmt.Errorf("archiver: %w", err)
	}
	if a.Waiting = int64(len(names)); a.Waiting > 0 {
		first, err := os.Stat(s.Data.Path("pg_wal", "archive_status", names[0]+readySuffix))
		a.Late = err == nil && time.Since(first.ModTime()) > archiveLate
	}
	if a.Waiting == 0 || a.Command && !a.Failing && !a.Late || !a.Command && a.Waiting < 2 {
		return "", nil
	}
	files := StartLog{path: log, data: s.opt.DataDir}
	said := []string{tailOf(log, 0)}
	for _, path := range files.collected() {
		said = append(said, tailOf(path, 0))
	}
	return a.words(lastArchiveFailure(strings.Join(said, "\n"))), nil
}

// words change only when there is news: people read them, and each new text is logged.
func (a archiverAnswer) words(failure string) string {
	size := a.Segment
	for size*2 <= a.Waiting*a.Segment {
		size *= 2
	}
	space := fmt.Sprintf("%s of WAL or more wait for it, and fill the volume until that ends", conf.FormatBytes(size))
	if !a.Command {
		return "archive_mode is on, and there is no archive_command: " + space + ". Set one: pghactl edit-config -p archive_command=…"
	}
	since := "nothing has been archived yet"
	if a.Last != nil {
		since = "nothing was archived since " + a.Last.UTC().Format(time.RFC3339)
	}
	if !a.Failing {
		return "archive_command hangs, or is too slow for what is written: " + since + ", " + space
	}
	if failure != "" {
		failure = " (" + failure + ")"
	}
	return fmt.Sprintf("archive_command fails for %s%s: %s, %s. Run it by hand as the user of PostgreSQL to see why", a.File, failure, since, space)
}

// lastArchiveFailure finds in a log how the command ended. What it was may hold secrets, and everybody reads this.
func lastArchiveFailure(log string) string {
	lines := strings.Split(log, "\n")
	for _, line := range slices.Backward(lines) {
		_, how, found := strings.Cut(line, "archive command ")
		if !found || strings.Contains(line, "The failed") {
			continue
		}
		return "it " + strings.TrimSpace(how)
	}
	return ""
}

// A primary that ended before its archiver had done everything leaves WAL that nobody archives any more: its successor
// received it as a standby, and takes it for archived. A rewind, a new copy or the life of a standby removes it here, and
// no recovery to a point in time gets past the gap. So it goes to the archive before (row H-085).

// Of one file: as patient as the archiver itself.
const (
	archiveTries = 3
	archivePause = time.Second
	archiveTime  = 2 * election.Minute
)

// The archiver's marks in pg_wal/archive_status.
const readySuffix, doneSuffix = ".ready", ".done"

// owedSuffix is a mark of ours beside them, which no archiver heeds: the file is ready once the server is a standby.
const owedSuffix = ".owed"

// readyToArchive lists the WAL files that wait for the archiver, the oldest first.
func (s *Server) readyToArchive() (names []string, err error) {
	entries, err := os.ReadDir(s.Data.Path("pg_wal", "archive_status"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries { // sorted by name: a timeline's history comes after its segments
		if name, ready := strings.CutSuffix(e.Name(), readySuffix); ready {
			names = append(names, name)
		}
	}
	return names, nil
}

// Unarchived lists the finished WAL files that a stopped server wrote as a primary and that did not get to the archive.
func (s *Server) Unarchived() ([]string, error) {
	names, err := s.readyToArchive()
	if err != nil {
		return nil, fmt.Errorf("unarchived wal: %w", err)
	}
	if len(names) == 0 {
		return nil, nil
	}
	c, err := s.Data.Control()
	if err != nil {
		return nil, fmt.Errorf("unarchived wal: %w", err)
	}
	if c.State != wal.ShutDown && c.State != wal.ShuttingDown && c.State != wal.InProduction {
		return nil, nil // a standby's marks came with its copy, or were its business long ago
	}
	return names, nil
}

// ArchiveLeft runs the server's archive_command for files that Unarchived named, as far as they are of the history that
// is common with d's source: what lies beyond the fork would lead others astray. It returns
// how many were left out although they are common.
func (s *Server) ArchiveLeft(ctx context.Context, names []string, d Divergence) (left int, err error) {
	c, err := s.Data.Control()
	if err != nil {
		return 0, fmt.Errorf("archive: %w", err)
	}
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !commonWAL(name, d, election.LSN(c.WALSegmentSize)) })
	if len(names) == 0 {
		return 0, nil
	}
	command, err := s.configuredArchiver(ctx)
	switch {
	case errors.Is(err, errNoArchive):
		return 0, nil
	case err != nil:
		return len(names), fmt.Errorf("archive: %w", err)
	}
	s.log.Info("archiving what the last primary here had not archived", zap.Int("files", len(names)))
	// One file may be there already, and be refused for that. Two in a row are an archive that fails.
	var failed error
	refused := false
	for i, name := range names {
		err := s.archiveFile(ctx, command, name)
		if err != nil && (refused || ctx.Err() != nil) {
			return left + len(names) - i, err
		}
		if refused = err != nil; refused {
			left, failed = left+1, err
		}
	}
	s.log.Info("archived", zap.Int("files", len(names)-left))
	return left, failed
}

var errNoArchive = errors.New("archive_mode is off")

// configuredArchiver is the archive_command that the server's files have. An error says that there is none, or that it would not be run.
func (s *Server) configuredArchiver(ctx context.Context) (string, error) {
	mode, err := s.offlineSetting(ctx, "archive_mode")
	if err != nil {
		return "", err
	}
	if mode == "off" {
		return "", errNoArchive
	}
	command, err := s.offlineSetting(ctx, "archive_command")
	if err == nil && (command == "" || command == "(disabled)") {
		err = errors.New("no archive_command is set")
	}
	return command, err
}

// CanArchive says why the running primary could not bring all of its WAL to the archive, by itself and by ArchiveAll. log is as for ArchiverTrouble.
func (s *Server) CanArchive(ctx context.Context, log string) error {
	if _, err := s.configuredArchiver(ctx); err != nil {
		return err
	}
	var a archiverAnswer
	if err := s.askKept(ctx, archiverQuery, &a); err != nil {
		return err
	}
	if !a.On {
		return errors.New("archive_mode waits for a restart of the server")
	}
	trouble, err := s.ArchiverTrouble(ctx, log)
	if trouble != "" {
		return errors.New(trouble)
	}
	return err
}

// ArchiveAll does what the archiver of a primary that has shut down has left. last: for the segment of the shutdown checkpoint too, which
// is not full. The server must never write to that one again, so it is made a standby first.
func (s *Server) ArchiveAll(ctx context.Context, last bool) error {
	command, err := s.configuredArchiver(ctx)
	if err != nil {
		return err
	}
	c, err := s.Data.Control()
	if err != nil {
		return err
	}
	// A server that archives changes to a new segment before it shuts down. One that does not has marked nothing as ready.
	name, fresh := c.CheckpointSegment()
	if !fresh {
		return errors.New("the server ran without archive_mode: restart it first")
	}
	if last {
		status := s.Data.Path("pg_wal", "archive_status", name)
		if err := s.Data.WriteFile(status+owedSuffix, nil, s.Data.FileMode()); err != nil {
			return err
		}
		if err := fsutil.Sequence(s.WriteStandbySignal, func() error { return os.Rename(status+owedSuffix, status+readySuffix) }); err != nil {
			return err
		}
	}
	names, err := s.readyToArchive()
	for i := 0; err == nil && i < len(names); i++ {
		err = s.archiveFile(ctx, command, names[i])
	}
	return err
}

// ArchiveOwed does on a standby what ArchiveAll has left of the last segment. Its archiver does not, unless archive_mode is always.
func (s *Server) ArchiveOwed(ctx context.Context) error {
	c, err := s.Data.Control()
	if err != nil {
		return err
	}
	name, fresh := c.CheckpointSegment()
	if !fresh {
		return nil
	}
	status := s.Data.Path("pg_wal", "archive_status", name)
	if err := os.Rename(status+owedSuffix, status+readySuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := os.Lstat(status + readySuffix); err != nil {
		return nil //nolint:nilerr // nothing is owed
	}
	if mode, err := s.offlineSetting(ctx, "archive_mode"); err != nil || mode == "always" {
		return err
	}
	command, err := s.configuredArchiver(ctx)
	if err != nil {
		return err
	}
	return s.archiveFile(ctx, command, name)
}

// archiveFile does for one file what the archiver does.
func (s *Server) archiveFile(ctx context.Context, command, name string) error {
	err := s.archive(ctx, command, name)
	if err == nil {
		status := s.Data.Path("pg_wal", "archive_status", name)
		err = os.Rename(status+readySuffix, status+doneSuffix)
	}
	return err
}

// archive runs an archive_command for one file.
func (s *Server) archive(ctx context.Context, command, name string, env ...string) (err error) {
	line := strings.NewReplacer("%%", "%", "%p", "pg_wal/"+name, "%f", name).Replace(command)
	for try := range archiveTries {
		if try > 0 {
			if err := pause(ctx, archivePause); err != nil {
				return err
			}
		}
		actx, cancel := context.WithTimeout(ctx, archiveTime)
		err = s.runner.RunScript(actx, proc.Cmd{Name: "archive_command", Path: "/bin/sh", Args: []string{"-c", line}, Dir: s.opt.DataDir, Env: env})
		cancel()
		if err == nil {
			return nil
		}
	}
	return fmt.Errorf("%s: %w", name, err)
}

// commonWAL says that all of a WAL file lies before the point where the histories part.
func commonWAL(name string, d Divergence, segSize election.LSN) bool {
	if len(name) < 8 || segSize == 0 || d.Verdict == VerdictUnknown || d.Verdict == VerdictDifferentSystem {
		return false
	}
	number, err := strconv.ParseUint(name[:8], 16, 32)
	tl := election.Timeline(number)
	if err != nil || tl > d.ForkTimeline {
		return false
	}
	if tl < d.ForkTimeline || strings.HasSuffix(name, ".history") {
		return true
	}
	_, segment, ok := wal.ParseFileName(name[:min(len(name), 24)], segSize)
	return ok && (segment+1)*segSize <= d.ForkLSN
}

// offlineSetting is what a server that does not run would begin with, whichever file says so.
func (s *Server) offlineSetting(ctx context.Context, name string) (string, error) {
	_, args, _ := s.StartArgs()
	out, err := s.runner.Run(ctx, proc.Cmd{Name: "postgres", Path: s.bin("postgres"), Args: append(args, "-C", name)})
	if err != nil {
		return "", err
	}
	out = strings.TrimRight(out, "\n")
	return out[strings.LastIndexByte(out, '\n')+1:], nil // warnings come first
}

// archivePatience is how long an archive may fail to bring the next segment before it counts as lacking it. One that is out of order mostly comes back.
const archivePatience = 10 * time.Minute

// lackingSegment is what an archive did not bring, and since when.
type lackingSegment struct {
	name  string
	since time.Time
}

// archiveLacks says that restore_command has brought none of these files for so long: a segment has one for each timeline that reaches into it.
func (s *Server) archiveLacks(ctx context.Context, command string, names []string) bool {
	if slices.ContainsFunc(names, func(name string) bool { return s.restores(ctx, command, name) }) || ctx.Err() != nil || len(names) == 0 {
		s.lacking = lackingSegment{}
		return false
	}
	if s.lacking.name != names[0] {
		s.lacking = lackingSegment{names[0], time.Now()}
	}
	return time.Since(s.lacking.since) > archivePatience
}

// restores says that a restore_command brings a file. It is asked as the server would ask it, and the file is removed.
func (s *Server) restores(ctx context.Context, command, name string) bool {
	const to = "pg_wal/RECOVERYPGHA"
	defer func() { _ = os.Remove(s.Data.Path(to)) }()
	none := strings.Repeat("0", 24) // some commands remove from the archive what comes before %r
	line := strings.NewReplacer("%%", "%", "%p", to, "%f", name, "%r", none).Replace(command)
	return s.runner.RunScript(ctx, proc.Cmd{Name: "restore_command", Path: "/bin/sh", Args: []string{"-c", line}, Dir: s.opt.DataDir}) == nil
}
