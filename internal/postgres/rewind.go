package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// RewindOptions of Rewind.
type RewindOptions struct {
	// Options are the operator's (row C-093), without leading dashes.
	Options []Option
	// Spare: whatever only this directory has is kept elsewhere, or there is nothing. Should the rewind
	// not finish, its mark says so.
	Spare bool
}

// ErrCannotRewind says that this data directory cannot be rewound, now or ever; the error that
// wraps it says why.
var ErrCannotRewind = errors.New("cannot rewind")

// Rewind makes the stopped data directory follow the source's history, with pg_rewind as the
// rewind role. The source should be a primary that has a checkpoint on its timeline. From before
// the first write until the result is durable the directory reads as DataPartial, and stays so
// when it fails half-way: then only a clone helps, or another Rewind. WAL that the directory lacks
// comes from the archive where restore_command is set.
//
// This member's own files come through unchanged (ownfiles.go); postgresql.conf is for WriteConfig to render
// afterwards. The result starts as a standby. done is false if pg_rewind found nothing to do.
func (s *Server) Rewind(ctx context.Context, src Source, o RewindOptions, progress Progress) (done bool, err error) {
	src = s.primaryAmong(ctx, src)
	c, err := s.rewindPreconditions(ctx, src)
	if err != nil {
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	major, err := s.Data.MajorVersion()
	if err != nil {
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	src.Database = s.openDatabase(ctx, src)
	args, err := s.rewindArgs(src, o, major)
	if err != nil {
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	env, cleanup, err := s.helperPassFile(src, s.now.Load().Rewind)
	if err != nil {
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	defer cleanup()
	before, err := s.Data.Unfinished()
	if err != nil {
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	if err := s.Data.Begin(datadir.Marker{Operation: "rewind", Source: src.String(), Spare: o.Spare}); err != nil {
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	// pg_rewind removes what the source does not have, and refuses a link where the source has a directory.
	if err := s.Data.SaveLocalFiles(before, true); err != nil {
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	restore, err := s.prepareRecovery(c)
	if err != nil {
		return false, fmt.Errorf("rewind from %s: crash recovery: %w", src, err)
	}
	s.log.Info("rewind started", zap.String("source", src.String()))
	env = append(env, "PGOPTIONS="+sessionOptions(sessionSettings(major, connectionSettings(), transactionSettings(), readingSettings())))
	var writing atomic.Bool
	out, err := s.runner.Run(ctx, proc.Cmd{
		Name: "pg_rewind", Path: s.bin("pg_rewind"), Args: args, Env: env,
		OnLine: func(line string) {
			// pg_rewind says this once it has read both sides, before its first write.
			if strings.Contains(line, "need to copy") {
				writing.Store(true)
			}
			reportProgress(line, progress)
		},
	})
	if err != nil {
		if !writing.Load() {
			err = errors.Join(err, restore(), s.Data.RestoreMarker(before), s.Data.RecoverLocalFiles())
		}
		return false, fmt.Errorf("rewind from %s: %w", src, err)
	}
	done = !strings.Contains(out, "no rewind required")
	if err := fsutil.Sequence(restore, s.finishRewind); err != nil {
		return done, fmt.Errorf("rewind from %s: %w", src, err)
	}
	return done, nil
}

// primaryAmong narrows several hosts to the primary, if it is among them. pg_rewind would take the first that answers. A standby has no checkpoint
// on the timeline of a new primary for minutes, and pg_rewind finds nothing to do there.
func (s *Server) primaryAmong(ctx context.Context, src Source) Source {
	if !strings.Contains(src.Host, ",") {
		return src
	}
	for host := range strings.SplitSeq(src.Host, ",") {
		one := src
		one.Host = host
		if info, err := s.IdentifySource(ctx, one); err == nil && info.InRecovery == election.No {
			return one
		}
	}
	return src
}

// rewindPreconditions refuses what would fail or harm.
func (s *Server) rewindPreconditions(ctx context.Context, src Source) (wal.ControlData, error) {
	if err := s.Data.RequireStopped(); err != nil {
		return wal.ControlData{}, err
	}
	st, err := s.Data.State()
	if err != nil {
		return wal.ControlData{}, err
	}
	if st != datadir.Cluster {
		mark, err := s.Data.Unfinished()
		if err != nil || st != datadir.Partial || mark == nil || mark.Operation != "rewind" {
			return wal.ControlData{}, errors.Join(fmt.Errorf("%w: %w: it is %s", ErrCannotRewind, datadir.ErrWrongState, st), err)
		}
	}
	c, err := s.Data.Control()
	if err != nil {
		return c, fmt.Errorf("%w: %w", ErrCannotRewind, err)
	}
	if !c.CanRewind() {
		return c, fmt.Errorf("%w: neither data checksums nor wal_log_hints are on", ErrCannotRewind)
	}
	info, err := s.IdentifySource(ctx, src)
	if err != nil {
		return c, err
	}
	if info.SystemID != c.SystemID {
		return c, fmt.Errorf("%w: the system identifiers differ: here %d, there %d", ErrCannotRewind, c.SystemID, info.SystemID)
	}
	if conn, err := s.connectSource(ctx, src); err == nil { // else pg_rewind will say what is wrong
		defer closeConn(conn)
		on := ""
		if err := conn.QueryRow(ctx, "SHOW data_checksums").Scan(&on); err == nil && on == "on" && !c.DataChecksums {
			// The setting comes with the source's pg_control, and the pages that stay here have none.
			return c, fmt.Errorf("%w: data checksums are on at the source, and not here", ErrCannotRewind)
		}
	}
	return c, nil
}

// openDatabase names the database of the source that pg_rewind can connect to.
func (s *Server) openDatabase(ctx context.Context, src Source) string {
	if conn, err := s.connectSource(ctx, src); err == nil {
		defer closeConn(conn)
		return conn.Config().Database
	}
	return cmp.Or(src.Database, s.opt.Database) // pg_rewind will say what is wrong
}

func (s *Server) rewindArgs(src Source, o RewindOptions, major int) ([]string, error) {
	dsn, err := conf.RenderConnInfo(s.helperConnInfo(src, s.now.Load().Rewind, cmp.Or(src.Database, s.opt.Database), major))
	if err != nil {
		return nil, err
	}
	args := []string{"--target-pgdata=" + s.opt.DataDir, "--source-server=" + dsn, "--progress", "--no-sync"}
	// pg_rewind gives up where the file that it reads has no restore_command.
	usual := sameFile(s.mainFile(), s.Data.Path("postgresql.conf"))
	if archive, _, err := s.fileSetting("restore_command"); err == nil && archive != "" && (major >= 15 || usual) {
		args = append(args, "--restore-target-wal")
	}
	if major >= 15 && !usual {
		args = append(args, "--config-file="+s.mainFile())
	}
	for _, op := range s.judged(pgoptions.Rewind(), o.Options, major) {
		args = append(args, op.String())
	}
	return args, nil
}

func sameFile(a, b string) bool {
	one, err1 := os.Stat(a)
	other, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(one, other)
}

// canRecover says whether all the WAL is there with which a rewound directory has to begin. pg_rewind leaves no
// more of it than the source has, and its own before the fork: the server would ask for what lies in between
// for ever.
func (s *Server) canRecover() error {
	label, err := fsutil.ReadSmall(s.Data.Path("backup_label"), fsutil.SmallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // nothing was rewound
	}
	if err != nil {
		return err
	}
	if archive, _, err := s.fileSetting("restore_command"); err != nil || archive != "" {
		return nil //nolint:nilerr // an archive may have it
	}
	c, err := s.Data.Control()
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(s.Data.Path("pg_wal"))
	if err != nil {
		return err
	}
	var last election.LSN
	have := map[election.LSN]bool{} // whatever the timeline: a later one's segment begins with its parent's log
	for _, e := range entries {
		if _, n, ok := wal.ParseFileName(e.Name(), election.LSN(c.WALSegmentSize)); ok {
			have[n], last = true, max(last, n)
		}
	}
	var hi, lo uint64
	if _, err := fmt.Sscanf(string(label), "START WAL LOCATION: %X/%X", &hi, &lo); err != nil {
		return fmt.Errorf("backup_label: %.60q: no start of recovery", label)
	}
	for n := election.LSN(hi<<32|lo) / election.LSN(c.WALSegmentSize); n < last; n++ {
		if !have[n] {
			return fmt.Errorf("%w: the source has removed the WAL from %s on, which recovery needs", ErrCannotRewind, n*election.LSN(c.WALSegmentSize))
		}
	}
	return nil
}

// finishRewind puts the member's own files back, removes what marks the source's role, makes everything durable and takes the mark
// away. Started without a signal, the directory would recover and then write on a timeline of its own.
func (s *Server) finishRewind() error {
	return fsutil.Sequence(s.Data.RestoreLocalFiles, s.canRecover, s.dropRole, s.WriteStandbySignal, s.Data.SyncAll, s.Data.Finish)
}

// prepareRecovery makes way for the crash recovery of a directory that was not shut down cleanly, which
// pg_rewind does itself, in single-user mode: that refuses to run with a signal
// file, and takes the postmaster.pid of a lost power supply for a running server once its number is
// another process's. Before 15 it looks for a postgresql.conf in the data directory alone. restore puts back what a start as a standby needs.
func (s *Server) prepareRecovery(c wal.ControlData) (restore func() error, err error) {
	if c.State == wal.ShutDown || c.State == wal.ShutDownInRecovery {
		return func() error { return nil }, nil
	}
	for _, name := range []string{"standby.signal", "recovery.signal", "postmaster.pid"} {
		if err := fsutil.Remove(s.Data.Path(name)); err != nil {
			return nil, err
		}
	}
	path := s.Data.Path("postgresql.conf")
	if _, err := os.Lstat(path); s.major() >= 15 || !errors.Is(err, fs.ErrNotExist) {
		return s.WriteStandbySignal, nil
	}
	text, err := conf.RenderFile(nil, []conf.Setting{{Name: "include", Value: s.mainFile()}})
	if err != nil {
		return nil, err
	}
	restore = func() error { return errors.Join(fsutil.Remove(path), s.WriteStandbySignal()) }
	return restore, s.Data.WriteFile(path, []byte(text), 0o600)
}
