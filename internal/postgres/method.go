package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Method is a user-defined command that populates the data directory instead of pg_basebackup or initdb, usually by
// restoring a backup.
type Method struct {
	Name, Command string
	// NoParams passes only Args to the command, without the standard arguments.
	NoParams bool
	// Args are passed as --name=value.
	Args []Option
	// InPlace runs the command on the existing data, all of which the leader must also have.
	InPlace bool
	// KeepMarker leaves the directory marked as unfinished, as in BackupOptions.
	KeepMarker bool
	// Archive is true if the server has a restore_command for the WAL written since the backup.
	Archive bool
	// Builtin is true if Fill replaces the command.
	Builtin bool
	Fill    Fill
	// WALDir, if set, is where pg_wal is moved after Fill.
	WALDir string
}

// Fill populates the empty data directory.
type Fill func(ctx context.Context) error

// Report receives the current step of a Fill and its progress in bytes. It must not block.
type Report func(step string, done, total int64)

// WALDir returns the separate WAL directory that the options name, or else the one that this member had, or "".
func (cl *Cloner) WALDir(options []Option) string {
	dir, _ := cl.Data.Layout()
	for _, t := range cl.targets(nil, options) {
		dir = t.Path
	}
	return dir
}

// walOptions returns WALDir as an option of pg_basebackup.
func (m Method) walOptions() []Option {
	if m.WALDir == "" {
		return nil
	}
	return []Option{{Name: "waldir", Value: m.WALDir}}
}

// prepareWALDir preserves the files that a former data directory has left in m.WALDir, and fails if others remain.
func (cl *Cloner) prepareWALDir(ctx context.Context, src Source, m Method) error {
	if err := cl.preserveOrphans(ctx, src, cl.targets(nil, m.walOptions())); err != nil {
		return err
	}
	if err := checkTargetDir(m.WALDir, false); err != nil {
		return fmt.Errorf("could not use the WAL directory %s: %w", m.WALDir, err)
	}
	return nil
}

// moveWAL replaces pg_wal with a link to dir, which must be missing or empty and may be on another file system. The
// caller must sync the data.
func (cl *Cloner) moveWAL(dir string) error {
	from := cl.Data.Path("pg_wal")
	if _, err := os.Readlink(from); err == nil {
		return nil // the tool's own options have chosen a location
	}
	err := filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		to := filepath.Join(dir, strings.TrimPrefix(path, from))
		if err != nil || e.IsDir() {
			return cmp.Or(err, cl.Data.EnsureDir(to))
		}
		return fsutil.CopyFile(path, to, cl.Data.Chown)
	})
	if err == nil {
		err = fsutil.Sequence(func() error { return fsutil.RemoveAll(from) }, func() error { return os.Symlink(dir, from) })
	}
	if err != nil {
		return fmt.Errorf("could not move the WAL to %s: %w", dir, err)
	}
	return nil
}

// CanRun returns an error if the command is invalid or not executable.
func (m Method) CanRun() error {
	if m.Builtin {
		return nil
	}
	words, err := proc.SplitCommand(m.Command)
	if err == nil {
		_, err = exec.LookPath(words[0])
	}
	if err != nil {
		return fmt.Errorf("could not run the command of method %s: %w", m.Name, err)
	}
	return nil
}

// CloneWithMethod creates a standby with a user-defined command (row H-102). The result must be a complete cluster with
// the given system identifier; zero accepts any. Without a source, the command receives an empty connection string.
func (cl *Cloner) CloneWithMethod(ctx context.Context, src Source, system uint64, m Method) error {
	dsn, env := "", []string(nil)
	if src.Host != "" {
		major, err := cl.programMajor(ctx, "postgres")
		if err != nil {
			return err
		}
		if dsn, err = conf.RenderConnInfo(cl.conns.helperConnInfo(src, cl.now.Load().Replication, cl.opt.Database,
			major)); err != nil {
			return err
		}
		var cleanup func()
		if env, cleanup, err = cl.conns.helperPassFile(src, cl.now.Load().Replication); err != nil {
			return err
		}
		defer cleanup()
	}
	m.Args = slices.Clone(m.Args)
	if src.Host != "" && !m.InPlace {
		// Tablespace files left by a failed restore would block every later attempt.
		targets := cl.targets(cl.tablespacesOf(ctx, src), cl.withLocalLayout(ctx, src, nil))
		if err := cl.prepareTargets(ctx, src, targets); err != nil {
			return fmt.Errorf("could not create a replica with method %s: %w", m.Name, err)
		}
	}
	if !m.NoParams {
		m.Args = append([]Option{{Name: "role", Value: "replica"}, {Name: "connstring", Value: dsn}}, m.Args...)
	}
	err := cl.runMethod(ctx, src, m, env, datadir.Marker{Operation: datadir.OpClone, Source: src.String()},
		func(c wal.ControlData) error {
			if c.SystemID != system && system != 0 {
				return fmt.Errorf("the restored data has system identifier %d, but the cluster has %d",
					c.SystemID, system)
			}
			if src.Host == "" {
				return nil
			}
			return cl.canCatchUp(ctx, src, m.Archive)
		})
	if err == nil {
		err = cl.finishClone(m.KeepMarker)
	}
	if err != nil {
		return fmt.Errorf("could not create a replica with method %s: %w", m.Name, err)
	}
	return nil
}

// canCatchUp returns an error if the backup is not part of the source's history, or if there is no archive and the
// source no longer has the WAL written since the backup. The standby would wait for that WAL forever.
func (cl *Cloner) canCatchUp(ctx context.Context, src Source, archive bool) error {
	label, err := fsutil.ReadSmall(cl.Data.Path("backup_label"), fsutil.SmallFileMax)
	var hi, lo uint64
	var tl pgstate.Timeline
	if err != nil {
		return nil // not an online backup, so it needs no additional WAL
	}
	if _, err := fmt.Sscanf(string(label), "START WAL LOCATION: %X/%X (file %8X", &hi, &lo, &tl); err != nil {
		return fmt.Errorf("could not find the start WAL location in backup_label: %.60q", label)
	}
	from, remote := pgstate.LSN(hi<<32|lo), &sourceConn{sources: cl.sources, src: src}
	defer remote.close(ctx)
	info, _ := remote.identify(ctx) // the backup may be usable even if the source does not respond
	for _, left := range wal.Effective(info.History) {
		if left.Timeline == tl && left.Switch <= from {
			return fmt.Errorf("the backup begins at %s, but %s left timeline %d at %s: take a new backup",
				from, src, tl, left.Switch)
		}
	}
	_, file, _ := strings.Cut(string(label), "(file ")
	if _, err := os.Stat(cl.Data.Path("pg_wal", file[:min(24, len(file))])); err == nil || archive {
		return nil
	}
	if _, err := remote.fetch(ctx, walWindow{Timeline: tl, Start: from, End: from + 1}); walRemoved(err) {
		return fmt.Errorf("the backup is too old: %s no longer has the WAL from %s, and postgresql.recovery_conf "+
			"has no restore_command", src, from)
	}
	return nil
}

// runMethod runs the command of a method, then checks that it produced a complete cluster that validate accepts.
func (cl *Cloner) runMethod(
	ctx context.Context, src Source, m Method, env []string, mark datadir.Marker, validate func(wal.ControlData) error,
) error {
	script, err := cl.methodScript(m, env)
	if err != nil {
		return err
	}
	before, err := cl.Data.Unfinished()
	if err == nil {
		err = cl.Data.RequireStopped()
	}
	if err == nil && !m.InPlace {
		err = cl.Data.PrepareEmpty()
	}
	if err == nil && m.WALDir != "" {
		err = cl.prepareWALDir(ctx, src, m)
	}
	if err != nil {
		return err
	}
	mark.Redundant, mark.Custom = true, !m.InPlace
	if err := cl.Data.Begin(mark); err != nil {
		return err
	}
	var old uint64
	if m.InPlace { // the command may delete files that are not in its backup
		if err := cl.Data.SaveLocalFiles(before, true); err != nil {
			return err
		}
		// pgBackRest refuses to run with a stale PID file, and reports it if this removal fails
		_ = os.Remove(cl.Data.Path("postmaster.pid"))
		old = cl.fingerprint()
	}
	cl.log.Info("populating the data directory with a custom method", zap.String("method", m.Name),
		zap.Bool("in_place", m.InPlace))
	if m.InPlace || m.Builtin {
		err = script(ctx)
	} else {
		err = cl.runOnMissingDir(ctx, func() error { return script(ctx) })
	}
	if err == nil {
		err = cl.checkMethodResult(ctx, validate)
	}
	if err == nil && m.WALDir != "" {
		err = cl.moveWAL(m.WALDir)
	}
	switch {
	case err == nil:
	// the command failed without changing anything, so the old data is still valid
	case m.InPlace && old != 0 && cl.fingerprint() == old:
		err = errors.Join(err, cl.Data.RestoreMarker(before), cl.Data.RecoverLocalFiles())
	case !m.InPlace && ctx.Err() == nil:
		// The backup still exists, so discard the result. Its symbolic links may point to another server's data and are
		// not followed.
		err = errors.Join(err, fsutil.Sequence(func() error { return fsutil.EmptyDir(cl.opt.DataDir) }, cl.Data.Finish))
	}
	return err
}

// methodScript returns the function that runs a method.
func (cl *Cloner) methodScript(m Method, env []string) (Fill, error) {
	if m.Builtin {
		return m.Fill, nil
	}
	words, err := proc.SplitCommand(m.Command)
	if err != nil {
		return nil, err
	}
	if !m.NoParams {
		words = append(words, "--scope="+cl.opt.Scope, "--datadir="+cl.opt.DataDir)
	}
	for _, o := range m.Args {
		words = append(words, "--"+o.Name+"="+o.Value)
	}
	return func(ctx context.Context) error {
		return cl.runner.RunScript(ctx, proc.Cmd{
			Name: m.Name, Path: words[0], Args: words[1:], Env: slices.Concat(cl.opt.ScriptEnv, env),
		})
	}, nil
}

// runOnMissingDir removes the empty data directory and then runs the script, as Patroni does, because `cp -r` would
// copy into an existing directory. If the script fails without creating the directory, it is run again with the
// directory present, which pgBackRest requires.
func (cl *Cloner) runOnMissingDir(ctx context.Context, script func() error) error {
	dir := cl.opt.DataDir
	before, err := os.Stat(dir)
	if err != nil || unix.Rmdir(dir) != nil { // a mount point, a symbolic link, or a parent that is not writable
		return errors.Join(err, script())
	}
	err = script()
	if _, missing := os.Lstat(dir); missing == nil {
		_ = cl.Data.RestoreAttributes() // if any were saved
		return errors.Join(err, os.Chmod(dir, before.Mode().Perm()))
	}
	if made := cl.Data.EnsureDir(dir); made != nil || err == nil || ctx.Err() != nil {
		return errors.Join(err, made)
	}
	return script()
}

// fingerprint returns a hash that changes whenever the data or its link targets change, or zero if they cannot be read.
func (cl *Cloner) fingerprint() uint64 {
	links, err := cl.Data.Links()
	if err != nil {
		return 0
	}
	dirs := []string{resolveLinks(cl.opt.DataDir)}
	for _, l := range links {
		dirs = append(dirs, l.Target)
	}
	sum := fnv.New64a()
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			var st unix.Stat_t
			if err == nil {
				err = unix.Lstat(path, &st)
			}
			_, _ = fmt.Fprintln(sum, path, st.Ino, st.Size, st.Ctim)
			return err
		})
		if err != nil {
			return 0
		}
	}
	return sum.Sum64()
}

func (cl *Cloner) checkMethodResult(ctx context.Context, validate func(wal.ControlData) error) error {
	if err := cl.Data.CheckComplete(); err != nil {
		return fmt.Errorf("the command succeeded but did not produce a complete data directory: %w", err)
	}
	c, err := cl.Data.Control()
	if err == nil {
		err = validate(c)
	}
	if err == nil {
		_, err = cl.MatchingMajor(ctx)
	}
	return err
}

// Recovery configures the recovery of a cluster that is bootstrapped from a backup.
type Recovery struct {
	// Settings as in bootstrap.<method>.recovery_conf.
	Settings map[string]string
	// KeepExisting gives precedence to the recovery settings that the command wrote.
	KeepExisting bool
}

const latest = "latest"

// recoveryTargets holds the parameters that specify a recovery target.
var recoveryTargets = []string{
	"recovery_target", "recovery_target_name", "recovery_target_time", "recovery_target_xid", "recovery_target_lsn",
}

// noTargetArgs overrides the targets in the configuration files, even empty ones. PostgreSQL allows only one.
func noTargetArgs() (args []string) {
	for _, name := range recoveryTargets {
		args = append(args, "--"+name+"=")
	}
	return args
}

// recoveryArgs returns the arguments for a server that recovers and then promotes itself. Hot standby is off, so its
// parameters need not be as high as the old primary's (row C-191).
func recoveryArgs(settings map[string]string) []string {
	args := append(noTargetArgs(), "--hot_standby=off")
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		switch {
		case name == "standby_mode", strings.HasPrefix(name, "primary_"), strings.HasSuffix(name, "trigger_file"),
			name == "recovery_target_action", settings[name] == "":
		case isRecoverySetting(name):
			args = append(args, "--"+name+"="+settings[name])
		}
	}
	return append(args, "--recovery_target_action=promote")
}
