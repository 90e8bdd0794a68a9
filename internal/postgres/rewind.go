package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// RewindOptions configures Rewind.
type RewindOptions struct {
	// Options are the user's pg_rewind options (row C-093), without leading dashes.
	Options []Option
	// Redundant is true if the directory has no unique data, or that data has been saved. It is recorded in the marker
	// in case the rewind does not finish.
	Redundant bool
	// RestoreCommand fetches missing WAL from the archive if the server's configuration has no such command.
	RestoreCommand string
}

// rewindStallTimeout is how long pg_rewind may be idle. It allows for the source to list millions of files.
const rewindStallTimeout = 5 * scaled.Minute

// ErrCannotRewind means that the data directory cannot be rewound and a retry will not help. The wrapping error gives
// the reason.
var ErrCannotRewind = errors.New("rewind is not possible")

// Rewinder compares the local history with that of a source, and runs pg_rewind if they have diverged.
type Rewinder struct {
	*instance
	conns    *connector
	archive  *Archive
	config   *ConfigFiles
	commands *RecoveryCommands
	sources  *Sources
	status   *Status
	wal      *WALFiles
}

// Rewind runs pg_rewind as the rewind role, so that the stopped data directory can follow src. The source should be a
// primary with a checkpoint on its current timeline. Missing WAL is fetched from the archive if restore_command is set.
//
// The directory is datadir.Partial from before the first write until the result is durable. After a failure midway it
// stays so, and needs another Rewind or a clone. Local files are kept, and the caller must call WriteConfig afterward.
// The result starts as a standby. done is false if no rewind was required.
func (rw *Rewinder) Rewind(ctx context.Context, src Source, o RewindOptions, progress Progress) (done bool, err error) {
	src = rw.primaryAmong(ctx, src)
	c, err := rw.rewindPreconditions(ctx, src)
	if err != nil {
		return false, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	major, err := rw.Data.MajorVersion()
	if err != nil {
		return false, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	if err := rw.config.enableArchiveForRewind(o.RestoreCommand); err != nil {
		rw.log.Warn("pg_rewind cannot use the WAL archive", zap.Error(err))
	}
	var cred Credentials
	src.Database, cred = rw.rewindLogin(ctx, src)
	args, err := rw.rewindArgs(src, cred, o, major)
	if err != nil {
		return false, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	env, cleanup, err := rw.conns.helperPassFile(src, cred)
	if err != nil {
		return false, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	defer cleanup()
	before, err := rw.Data.Unfinished()
	if err != nil {
		return false, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	if err := rw.Data.Begin(datadir.Marker{
		Operation: datadir.OpRewind,
		Source:    src.String(),
		Redundant: o.Redundant,
	}); err != nil {
		return false, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	// pg_rewind removes files that the source lacks, and fails on a symbolic link where the source has a directory.
	if err := rw.Data.SaveLocalFiles(before, true); err != nil {
		return false, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	restore, err := rw.prepareRecovery(c)
	undo := func() error {
		return errors.Join(restore(), rw.Data.RestoreMarker(before), rw.Data.RecoverLocalFiles())
	}
	if err != nil {
		return false, fmt.Errorf("could not rewind from %s: could not prepare crash recovery: %w", src,
			errors.Join(err, undo()))
	}
	rw.log.Info("pg_rewind started", zap.String("source", src.String()))
	env = append(env, "PGOPTIONS="+sessionOptions(sessionSettings(major, connectionSettings, transactionSettings,
		querySettings)))
	if err := rw.commands.BypassArchive(false); err != nil {
		rw.log.Warn("pg_rewind cannot use the WAL archive", zap.Error(err))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go rw.commands.limitRewindRestores(ctx, rewindRestoreTimeout)
	var writing atomic.Bool
	writing.Store(major > newestVerifiedMajor) // its message may differ, so a missing one proves nothing
	out, err := rw.runner.Run(ctx, proc.Cmd{
		Name: "pg_rewind", Path: rw.bin("pg_rewind"), Args: args, Env: env,
		OnLine: func(line string) {
			// pg_rewind prints this after reading both sides and before its first write.
			if strings.Contains(line, "need to copy") {
				writing.Store(true)
			}
			reportProgress(line, progress)
		},
		IdleTimeout: rewindStallTimeout,
	})
	if err != nil {
		if !writing.Load() {
			err = errors.Join(err, undo())
		}
		return false, fmt.Errorf("could not rewind from %s: %w", src, rw.blameSource(ctx, src, err))
	}
	done = !strings.Contains(out, "no rewind required")
	if err := fsutil.Sequence(restore, rw.finishRewind); err != nil {
		return done, fmt.Errorf("could not rewind from %s: %w", src, err)
	}
	rw.writeRecord(ctx, src)
	return done, nil
}

// blameSource marks a failure of pg_rewind for Unreachable if the source is unreachable now. pg_rewind has one exit
// status for all failures, and its message may be that of any layer of the connection.
func (rw *Rewinder) blameSource(ctx context.Context, src Source, failure error) error {
	ignoreForeignOutput(failure)
	conn, err := rw.sources.Connect(ctx, src)
	switch {
	case err == nil:
		closeConn(conn)
	case Unreachable(err):
		return fmt.Errorf("%w; %w", failure, err)
	}
	return failure
}

// writeRecord makes an idle source write WAL. pg_rewind requires recovery to reach the source's insert position. After
// a segment switch, that is behind the header of the next segment, where no record ends.
func (rw *Rewinder) writeRecord(ctx context.Context, src Source) {
	ctx, cancel := context.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	if conn, err := rw.sources.Connect(ctx, src); err == nil {
		defer closeConn(conn)
		// Such a commit waits for no standby. If it fails, the next write has the same effect.
		_, _ = conn.Exec(ctx, "SELECT pg_catalog.pg_current_xact_id()")
	}
}

// primaryAmong narrows a list of hosts to the primary, if there is one. pg_rewind would use the first host that
// responds. A standby may lack a checkpoint on the new timeline for minutes, and pg_rewind would then find nothing to
// do.
func (rw *Rewinder) primaryAmong(ctx context.Context, src Source) Source {
	if !strings.Contains(src.Host, ",") {
		return src
	}
	for host := range strings.SplitSeq(src.Host, ",") {
		one := src
		one.Host = host
		if info, err := rw.sources.IdentifySource(ctx, one); err == nil && info.InRecovery == pgstate.No {
			return one
		}
	}
	return src
}

// rewindPreconditions returns an error if the rewind would fail or cause damage.
func (rw *Rewinder) rewindPreconditions(ctx context.Context, src Source) (wal.ControlData, error) {
	if err := rw.Data.RequireStopped(); err != nil {
		return wal.ControlData{}, err
	}
	st, err := rw.Data.State()
	if err != nil {
		return wal.ControlData{}, err
	}
	if st != datadir.Cluster {
		mark, err := rw.Data.Unfinished()
		halfRewound := st == datadir.Partial && mark != nil && mark.Operation == datadir.OpRewind
		if err != nil || !halfRewound {
			return wal.ControlData{}, errors.Join(fmt.Errorf("%w: %w: its state is %s", ErrCannotRewind,
				datadir.ErrWrongState, st), err)
		}
	}
	c, err := rw.Data.Control()
	if err != nil {
		return c, fmt.Errorf("%w: %w", ErrCannotRewind, err)
	}
	if !c.CanRewind() {
		return c, fmt.Errorf("%w: neither data checksums nor wal_log_hints are enabled", ErrCannotRewind)
	}
	info, err := rw.sources.IdentifySource(ctx, src)
	if err != nil {
		return c, err
	}
	if info.SystemID != c.SystemID {
		return c, fmt.Errorf("%w: the system identifiers differ: local %d, source %d", ErrCannotRewind, c.SystemID,
			info.SystemID)
	}
	checksums := ""
	conn, err := rw.sources.Connect(ctx, src)
	if err == nil {
		defer closeConn(conn)
		err = markUnreachable(conn.QueryRow(ctx, "SHOW data_checksums").Scan(&checksums))
	}
	switch {
	case Unreachable(err): // pg_rewind reports any other error, because it meets it too
		return c, err
	case checksums == "on" && !c.DataChecksums:
		// The source's pg_control would enable checksums, but the unchanged local pages have none.
		return c, fmt.Errorf("%w: data checksums are enabled on the source but not locally", ErrCannotRewind)
	}
	return c, nil
}

// rewindLogin returns a database on the source and a role with which pg_rewind can connect.
func (rw *Rewinder) rewindLogin(ctx context.Context, src Source) (database string, cred Credentials) {
	now := rw.now.Load()
	conn, err := rw.sources.Connect(ctx, src)
	if err != nil {
		return cmp.Or(src.Database, rw.opt.Database), now.Rewind // pg_rewind reports the error
	}
	defer closeConn(conn)
	if conn.Config().User == now.Rewind.Username {
		return conn.Config().Database, now.Rewind
	}
	rw.log.Warn("the source has no free connection for the rewind role; running pg_rewind as the superuser",
		zap.String("source", src.String()))
	return conn.Config().Database, now.Superuser
}

func (rw *Rewinder) rewindArgs(src Source, cred Credentials, o RewindOptions, major int) ([]string, error) {
	dsn, err := conf.RenderConnInfo(rw.conns.helperConnInfo(src, cred, cmp.Or(src.Database, rw.opt.Database), major))
	if err != nil {
		return nil, err
	}
	args := []string{"--target-pgdata=" + rw.opt.DataDir, "--source-server=" + dsn, "--progress", "--no-sync"}
	// With --restore-target-wal, pg_rewind fails if the file that it reads has no restore_command.
	usual := sameFile(rw.mainFile(), rw.Data.Path("postgresql.conf"))
	if archive, _, err := rw.config.fileSetting("restore_command"); err == nil && archive != "" &&
		(major >= 15 || usual) {
		args = append(args, "--restore-target-wal")
	}
	if major >= 15 && !usual {
		args = append(args, "--config-file="+rw.mainFile())
	}
	for _, op := range rw.validOptions(pgoptions.Rewind(), o.Options, major) {
		args = append(args, op.String())
	}
	return args, nil
}

func sameFile(a, b string) bool {
	one, err1 := os.Stat(a)
	other, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(one, other)
}

// canRecover checks that a rewound directory has all the WAL needed to start recovery. It has the local WAL before the
// fork and whatever the source still had. The server would wait forever for a gap between the two.
func (rw *Rewinder) canRecover() error {
	label, err := fsutil.ReadSmall(rw.Data.Path("backup_label"), fsutil.SmallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // no rewind was required
	}
	if err != nil {
		return err
	}
	if archive, _, err := rw.config.fileSetting("restore_command"); err != nil || archive != "" {
		return nil //nolint:nilerr // an archive may have it
	}
	c, err := rw.Data.Control()
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(rw.Data.Path("pg_wal"))
	if err != nil {
		return err
	}
	var last pgstate.LSN
	have := map[pgstate.LSN]bool{} // on any timeline, since a child's first segment starts with its parent's WAL
	for _, e := range entries {
		tl, n, ok := wal.ParseFileName(e.Name(), pgstate.LSN(c.WALSegmentSize))
		if !ok {
			continue
		}
		have[n] = true
		// files of the abandoned timeline can lie beyond the end of the source's WAL
		if tl == c.MinRecoveryEndTimeline {
			last = max(last, n)
		}
	}
	var hi, lo uint64
	if _, err := fmt.Sscanf(string(label), "START WAL LOCATION: %X/%X", &hi, &lo); err != nil {
		return fmt.Errorf("could not find the start WAL location in backup_label: %.60q", label)
	}
	for n := pgstate.LSN(hi<<32|lo) / pgstate.LSN(c.WALSegmentSize); n < last; n++ {
		if !have[n] {
			return fmt.Errorf("%w: the source has already removed the WAL starting at %s, which recovery needs",
				ErrCannotRewind, n*pgstate.LSN(c.WALSegmentSize))
		}
	}
	return nil
}

// finishRewind restores the local files, removes the source's role files, writes standby.signal, syncs the data and
// removes the marker. Without standby.signal, the server would recover and then accept writes as a second primary.
func (rw *Rewinder) finishRewind() error {
	return fsutil.Sequence(rw.Data.RestoreLocalFiles, rw.canRecover, rw.removeRoleFiles, rw.config.WriteStandbySignal,
		rw.Data.SyncAll, rw.Data.Finish)
}

// prepareRecovery prepares an uncleanly stopped directory for the crash recovery that pg_rewind runs in single-user
// mode. That mode refuses signal files, and mistakes a stale postmaster.pid for a running server if its PID has been
// reused. Before PostgreSQL 15 it also requires postgresql.conf in the data directory. restore reinstates the files
// needed to start as a standby.
// The caller must call restore even after an error.
func (rw *Rewinder) prepareRecovery(c wal.ControlData) (restore func() error, err error) {
	if c.State == wal.ShutDown || c.State == wal.ShutDownInRecovery {
		return func() error { return nil }, nil
	}
	for _, name := range []string{"standby.signal", "recovery.signal", "postmaster.pid"} {
		if err := fsutil.Remove(rw.Data.Path(name)); err != nil {
			return rw.config.WriteStandbySignal, err
		}
	}
	path := rw.Data.Path("postgresql.conf")
	if _, err := os.Lstat(path); rw.major() >= 15 || !errors.Is(err, fs.ErrNotExist) {
		return rw.config.WriteStandbySignal, nil
	}
	text, err := conf.RenderFile(nil, []conf.Setting{{Name: "include", Value: rw.mainFile()}})
	if err != nil {
		return rw.config.WriteStandbySignal, err
	}
	restore = func() error { return errors.Join(fsutil.Remove(path), rw.config.WriteStandbySignal()) }
	return restore, rw.Data.WriteFile(path, []byte(text), 0o600)
}

// CanRewind returns an error if pg_rewind could not run against src, or if the result could not stream from it.
func (rw *Rewinder) CanRewind(ctx context.Context, src Source, slots bool) error {
	if _, err := exec.LookPath(rw.bin("pg_rewind")); err != nil {
		return err
	}
	if _, err := rw.MatchingMajor(ctx); err != nil {
		return err
	}
	conn, err := rw.sources.Connect(ctx, src)
	if err != nil {
		return replicationError(src, err, sourceFailure(err))
	}
	defer closeConn(conn)
	if missing := missingPrivileges(ctx, conn); len(missing) > 0 {
		err := errors.New("permission denied for function " + strings.Join(missing, ", "))
		return replicationError(src, err, proc.FailureNotAllowed)
	}
	return rw.sources.CanStream(ctx, src, slots)
}

// enableArchiveForRewind adds a restore_command to the generated file, where pg_rewind reads it. A former primary has
// none, and neither has a standby that voted. After a point-in-time recovery, their shutdown checkpoint has usually
// recycled the WAL that pg_rewind needs. The next WriteConfig replaces the file.
func (cf *ConfigFiles) enableArchiveForRewind(command string) error {
	if current, _, err := cf.fileSetting(string(RestoreCommand)); err != nil || current != "" || command == "" {
		return err
	}
	// The repository may belong to another cluster (withholdArchive).
	if archive, given, err := cf.fileSetting("archive_command"); err != nil || given && archive == "" {
		return err
	}
	cf.files.Lock()
	defer cf.files.Unlock()
	text, err := fsutil.ReadSmall(cf.mainFile(), fsutil.SmallFileMax)
	if err != nil {
		return err
	}
	line, err := conf.RenderFile(nil, []conf.Setting{
		{Name: string(RestoreCommand), Value: cf.commands.wrapPrefix(RestoreCommand) + embeddable(command) + wrapClose},
	})
	if err != nil {
		return err
	}
	return cf.Data.WriteFile(cf.mainFile(), append(text, line...), cf.Data.FileMode())
}
