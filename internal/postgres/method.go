package postgres

import (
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
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/election"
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
}

// Fill populates the empty data directory.
type Fill func(ctx context.Context) error

// Report receives the current step of a Fill and its progress in bytes. It must not block.
type Report func(step string, done, total int64)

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
func (s *Server) CloneWithMethod(ctx context.Context, src Source, system uint64, m Method) error {
	dsn, env := "", []string(nil)
	if src.Host != "" {
		major, err := s.programMajor(ctx, "postgres")
		if err != nil {
			return err
		}
		if dsn, err = conf.RenderConnInfo(s.helperConnInfo(src, s.now.Load().Replication, s.opt.Database,
			major)); err != nil {
			return err
		}
		var cleanup func()
		if env, cleanup, err = s.helperPassFile(src, s.now.Load().Replication); err != nil {
			return err
		}
		defer cleanup()
	}
	m.Args = slices.Clone(m.Args)
	if src.Host != "" && !m.InPlace {
		// Tablespace files left by a failed restore would block every later attempt.
		targets := s.targets(s.tablespacesOf(ctx, src), s.withLocalLayout(ctx, src, nil))
		if err := s.prepareTargets(ctx, src, targets); err != nil {
			return fmt.Errorf("could not create a replica with method %s: %w", m.Name, err)
		}
	}
	if !m.NoParams {
		m.Args = append([]Option{{Name: "role", Value: "replica"}, {Name: "connstring", Value: dsn}}, m.Args...)
	}
	err := s.runMethod(ctx, m, env, datadir.Marker{Operation: "clone", Source: src.String()},
		func(c wal.ControlData) error {
			if c.SystemID != system && system != 0 {
				return fmt.Errorf("the restored data has system identifier %d, but the cluster has %d", c.SystemID, system)
			}
			if src.Host == "" {
				return nil
			}
			return s.canCatchUp(ctx, src, m.Archive)
		})
	if err == nil {
		err = s.finishClone(m.KeepMarker)
	}
	if err != nil {
		return fmt.Errorf("could not create a replica with method %s: %w", m.Name, err)
	}
	return nil
}

// canCatchUp returns an error if the backup is not part of the source's history, or if there is no archive and the
// source no longer has the WAL written since the backup. The standby would wait for that WAL forever.
func (s *Server) canCatchUp(ctx context.Context, src Source, archive bool) error {
	label, err := fsutil.ReadSmall(s.Data.Path("backup_label"), fsutil.SmallFileMax)
	var hi, lo uint64
	var tl election.Timeline
	if err != nil {
		return nil // not an online backup, so it needs no additional WAL
	}
	if _, err := fmt.Sscanf(string(label), "START WAL LOCATION: %X/%X (file %8X", &hi, &lo, &tl); err != nil {
		return fmt.Errorf("could not find the start WAL location in backup_label: %.60q", label)
	}
	from, remote := election.LSN(hi<<32|lo), &sourceConn{s: s, src: src}
	defer remote.close(ctx)
	info, _ := remote.identify(ctx) // the backup may be usable even if the source does not respond
	for _, left := range wal.Effective(info.History) {
		if left.Timeline == tl && left.Switch <= from {
			return fmt.Errorf("the backup begins at %s, but %s left timeline %d at %s: take a new backup",
				from, src, tl, left.Switch)
		}
	}
	_, file, _ := strings.Cut(string(label), "(file ")
	if _, err := os.Stat(s.Data.Path("pg_wal", file[:min(24, len(file))])); err == nil || archive {
		return nil
	}
	if _, err := remote.fetch(ctx, walWindow{Timeline: tl, Start: from, End: from + 1}); walRemoved(err) {
		return fmt.Errorf("the backup is too old: %s no longer has the WAL from %s, and postgresql.recovery_conf "+
			"has no restore_command", src, from)
	}
	return nil
}

// runMethod runs the command of a method, then checks that it produced a complete cluster that validate accepts.
func (s *Server) runMethod(
	ctx context.Context, m Method, env []string, mark datadir.Marker, validate func(wal.ControlData) error,
) error {
	script, err := s.methodScript(m, env)
	if err != nil {
		return err
	}
	before, err := s.Data.Unfinished()
	if err == nil {
		err = s.Data.RequireStopped()
	}
	if err == nil && !m.InPlace {
		err = s.Data.PrepareEmpty()
	}
	if err != nil {
		return err
	}
	mark.Redundant, mark.Custom = true, !m.InPlace
	if err := s.Data.Begin(mark); err != nil {
		return err
	}
	var old uint64
	if m.InPlace { // the command may delete files that are not in its backup
		if err := s.Data.SaveLocalFiles(before, true); err != nil {
			return err
		}
		// pgBackRest refuses to run with a stale PID file, and reports it if this removal fails
		_ = os.Remove(s.Data.Path("postmaster.pid"))
		old = s.fingerprint()
	}
	s.log.Info("populating the data directory with a custom method", zap.String("method", m.Name),
		zap.Bool("in_place", m.InPlace))
	if m.InPlace || m.Builtin {
		err = script(ctx)
	} else {
		err = s.runOnMissingDir(ctx, func() error { return script(ctx) })
	}
	if err == nil {
		err = s.checkMethodResult(ctx, validate)
	}
	switch {
	case err == nil:
	// the command failed without changing anything, so the old data is still valid
	case m.InPlace && old != 0 && s.fingerprint() == old:
		err = errors.Join(err, s.Data.RestoreMarker(before), s.Data.RecoverLocalFiles())
	case !m.InPlace && ctx.Err() == nil:
		// The backup still exists, so discard the result. Its symbolic links may point to another server's data and are
		// not followed.
		err = errors.Join(err, fsutil.EmptyDir(s.opt.DataDir), s.Data.Finish())
	}
	return err
}

// methodScript returns the function that runs a method.
func (s *Server) methodScript(m Method, env []string) (Fill, error) {
	if m.Builtin {
		return m.Fill, nil
	}
	words, err := proc.SplitCommand(m.Command)
	if err != nil {
		return nil, err
	}
	if !m.NoParams {
		words = append(words, "--scope="+s.opt.Scope, "--datadir="+s.opt.DataDir)
	}
	for _, o := range m.Args {
		words = append(words, "--"+o.Name+"="+o.Value)
	}
	return func(ctx context.Context) error {
		return s.runner.RunScript(ctx, proc.Cmd{
			Name: m.Name, Path: words[0], Args: words[1:], Env: slices.Concat(s.opt.ScriptEnv, env),
		})
	}, nil
}

// runOnMissingDir removes the empty data directory and then runs the script, as Patroni does, because `cp -r` would
// copy into an existing directory. If the script fails without creating the directory, it is run again with the
// directory present, which pgBackRest requires.
func (s *Server) runOnMissingDir(ctx context.Context, script func() error) error {
	dir := s.opt.DataDir
	before, err := os.Stat(dir)
	if err != nil || unix.Rmdir(dir) != nil { // a mount point, a symbolic link, or a parent that is not writable
		return errors.Join(err, script())
	}
	err = script()
	if _, missing := os.Lstat(dir); missing == nil {
		_ = s.Data.RestoreAttributes() // if any were saved
		return errors.Join(err, os.Chmod(dir, before.Mode().Perm()))
	}
	if made := s.Data.EnsureDir(dir); made != nil || err == nil || ctx.Err() != nil {
		return errors.Join(err, made)
	}
	return script()
}

// fingerprint returns a hash that changes whenever the data or its link targets change, or zero if they cannot be read.
func (s *Server) fingerprint() uint64 {
	links, err := s.Data.Links()
	if err != nil {
		return 0
	}
	dirs := []string{resolveLinks(s.opt.DataDir)}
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

func (s *Server) checkMethodResult(ctx context.Context, validate func(wal.ControlData) error) error {
	if err := s.Data.CheckComplete(); err != nil {
		return fmt.Errorf("the command succeeded but did not produce a complete data directory: %w", err)
	}
	c, err := s.Data.Control()
	if err == nil {
		err = validate(c)
	}
	if err == nil {
		_, err = s.MatchingMajor(ctx)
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

// InitWithMethod bootstraps a cluster with a user-defined command (row H-017). Call TakeRecovery for the arguments of
// the first start. As with InitDB, the directory remains marked as unfinished.
func (s *Server) InitWithMethod(ctx context.Context, m Method, r Recovery) error {
	s.recovery = nil
	var made wal.ControlData
	started := time.Now()
	mark := datadir.Marker{Operation: "initdb"}
	err := s.runMethod(ctx, m, nil, mark, func(c wal.ControlData) error { made = c; return nil })
	if err != nil {
		return fmt.Errorf("could not bootstrap with method %s: %w", m.Name, err)
	}
	settings := lowerKeys(r.Settings)
	if r.KeepExisting { // the command's settings override the configuration, as in Patroni
		left := s.existingRecovery()
		if settings["recovery_target_timeline"] != "" && left["recovery_target_timeline"] == latest {
			delete(left, "recovery_target_timeline") // usually just the default from existingRecovery
		}
		// PostgreSQL allows only one target
		if slices.ContainsFunc(recoveryTargets(), func(name string) bool { return left[name] != "" }) {
			maps.DeleteFunc(settings, func(name, _ string) bool { return slices.Contains(recoveryTargets(), name) })
		}
		maps.Copy(settings, left)
	}
	err = s.removeRoleFiles()
	if len(settings) > 0 {
		s.recovery = recoveryArgs(settings)
	}
	// The upper half of a system identifier is its creation time, so an older one was not created by the command.
	if err == nil && int64(made.SystemID>>32) < started.Unix() && s.Data.Origin() == "" {
		err = s.Data.SetOrigin(datadir.UnknownOrigin)
	}
	if err == nil {
		err = fsutil.Sequence(s.Data.AlignModes, s.Data.RestoreLocalFiles, s.Data.SyncAll)
	}
	if err != nil {
		return fmt.Errorf("could not bootstrap with method %s: %w", m.Name, err)
	}
	mark.SystemID, mark.Redundant, mark.Custom = made.SystemID, true, true
	return s.Data.Begin(mark)
}

const latest = "latest"

// recoveryTargets returns the parameters that specify a recovery target.
func recoveryTargets() []string {
	return []string{
		"recovery_target", "recovery_target_name", "recovery_target_time", "recovery_target_xid", "recovery_target_lsn",
	}
}

// existingRecovery returns the recovery settings that the command wrote, or nil if it did not request recovery.
func (s *Server) existingRecovery() map[string]string {
	if _, err := os.Stat(s.Data.Path("recovery.signal")); err != nil && !s.HasStandbySignal() {
		return nil
	}
	out := map[string]string{"recovery_target_timeline": latest}
	for _, name := range []string{s.opt.ConfigBaseName + ".conf", autoConf} {
		text, err := os.ReadFile(s.Data.Path(name))
		if err != nil {
			continue // the file is optional
		}
		for line := range strings.SplitSeq(string(text), "\n") {
			if set := conf.ParseLine(line); isRecoverySetting(strings.ToLower(set.Name)) {
				out[strings.ToLower(set.Name)] = set.Value
			}
		}
	}
	return out
}

// TakeRecovery returns, once, the extra arguments for the first start of a restored cluster. They are empty if no
// recovery is needed.
func (s *Server) TakeRecovery() (args []string) {
	args, s.recovery = s.recovery, nil
	return args
}

// recoveryArgs returns the arguments for a server that recovers and then promotes itself. Hot standby is off, so its
// parameters need not be as high as the old primary's (row C-191).
func recoveryArgs(settings map[string]string) []string {
	args := []string{"--hot_standby=off"}
	// PostgreSQL allows only one target. Empty values override any targets in the configuration files.
	for _, name := range []string{"", "_name", "_time", "_xid", "_lsn"} {
		args = append(args, "--recovery_target"+name+"=")
	}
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
