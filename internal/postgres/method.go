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

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Method is a command of the user's that fills the data directory, from a backup mostly, in place of pg_basebackup or initdb.
type Method struct {
	Name, Command string
	// NoParams: the command is told nothing but Args.
	NoParams bool
	// Args are passed as --name=value.
	Args []Option
	// InPlace: the command works on the old data, of which the leader has everything.
	InPlace bool
	// KeepMark leaves the directory declared unfinished, as that of BackupOptions does.
	KeepMark bool
	// Archive: the server has a restore_command for the log since the backup.
	Archive bool
}

// CanRun says why the command cannot be run.
func (m Method) CanRun() error {
	words, err := proc.SplitCommand(m.Command)
	if err == nil {
		_, err = exec.LookPath(words[0])
	}
	if err != nil {
		return fmt.Errorf("method %s: %w", m.Name, err)
	}
	return nil
}

// CloneBy makes a copy of a system by a command of the user's (row H-102). What that leaves must be a complete cluster of the same
// system: it is a standby from then on. Without a source the command is given an empty connection string. System zero: any.
func (s *Server) CloneBy(ctx context.Context, src Source, system uint64, m Method) error {
	dsn, env := "", []string(nil)
	if src.Host != "" {
		major, err := s.programMajor(ctx, "postgres")
		if err != nil {
			return err
		}
		if dsn, err = conf.RenderConnInfo(s.helperConnInfo(src, s.now.Load().Replication, s.opt.Database, major)); err != nil {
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
		// What a failed restore leaves in a tablespace would be in the way of each later copy.
		if err := s.readySpaces(ctx, src, s.placed(ctx, src, nil)); err != nil {
			return fmt.Errorf("clone by method %s: %w", m.Name, err)
		}
	}
	if !m.NoParams {
		m.Args = append([]Option{{Name: "role", Value: "replica"}, {Name: "connstring", Value: dsn}}, m.Args...)
	}
	err := s.fill(ctx, m, env, datadir.Marker{Operation: "clone", Source: src.String()}, func(c wal.ControlData) error {
		if c.SystemID != system && system != 0 {
			return fmt.Errorf("it made a copy of system %d, the cluster is %d", c.SystemID, system)
		}
		if m.Archive || src.Host == "" {
			return nil
		}
		return s.canCatchUp(ctx, src)
	})
	if err == nil {
		err = s.finishClone(m.KeepMark)
	}
	if err != nil {
		return fmt.Errorf("clone by method %s: %w", m.Name, err)
	}
	return nil
}

// canCatchUp says that the log since the backup is gone. The server would wait for it for ever.
func (s *Server) canCatchUp(ctx context.Context, src Source) error {
	label, err := fsutil.ReadSmall(s.Data.Path("backup_label"), fsutil.SmallFileMax)
	var hi, lo uint64
	var tl election.Timeline
	if err != nil {
		return nil // no backup of a running server: it has what it needs
	}
	if _, err := fmt.Sscanf(string(label), "START WAL LOCATION: %X/%X (file %8X", &hi, &lo, &tl); err != nil {
		return fmt.Errorf("backup_label: %.60q: no start of recovery", label)
	}
	_, file, _ := strings.Cut(string(label), "(file ")
	if _, err := os.Stat(s.Data.Path("pg_wal", file[:min(24, len(file))])); err == nil {
		return nil
	}
	from, its := election.LSN(hi<<32|lo), &sourceLog{s: s, src: src}
	defer its.close(ctx)
	if _, err := its.fetch(ctx, walWindow{Timeline: tl, Start: from, End: from + 1}); walRemoved(err) {
		return fmt.Errorf("its backup is too old: %s has no WAL from %s on any more, and there is no restore_command (postgresql.recovery_conf)", src, from)
	}
	return nil
}

// fill runs the command of a method, and looks whether it has left a complete cluster that suits.
func (s *Server) fill(ctx context.Context, m Method, env []string, mark datadir.Marker, suits func(wal.ControlData) error) error {
	words, err := proc.SplitCommand(m.Command)
	if err != nil {
		return err
	}
	if !m.NoParams {
		words = append(words, "--scope="+s.opt.Scope, "--datadir="+s.opt.DataDir)
	}
	for _, o := range m.Args {
		words = append(words, "--"+o.Name+"="+o.Value)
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
	mark.Spare, mark.Foreign = true, !m.InPlace
	if err := s.Data.Begin(mark); err != nil {
		return err
	}
	var old uint64
	if m.InPlace { // the command may remove what its backup does not have
		if err := s.Data.SaveLocalFiles(before, true); err != nil {
			return err
		}
		_ = os.Remove(s.Data.Path("postmaster.pid")) // of a lost server: pgBackRest would refuse its work, and says so if this fails
		old = s.stamp()
	}
	s.log.Info("the data directory is filled by a command", zap.String("method", m.Name), zap.Bool("in_place", m.InPlace))
	script := func() error {
		return s.runner.RunScript(ctx, proc.Cmd{Name: m.Name, Path: words[0], Args: words[1:], Env: slices.Concat(s.opt.ScriptEnv, env)})
	}
	if m.InPlace {
		err = script()
	} else {
		err = s.fillMissing(ctx, script)
	}
	if err == nil {
		err = s.checkFilled(ctx, suits)
	}
	switch {
	case err == nil:
	case m.InPlace && old != 0 && s.stamp() == old: // it has refused before it began, and the old data is as good as it was
		err = errors.Join(err, s.Data.RestoreMarker(before), s.Data.RecoverLocalFiles())
	case !m.InPlace && ctx.Err() == nil:
		// The backup is still where it was. The links of the copy may lead to somebody else's data, so they are removed and not followed.
		err = errors.Join(err, fsutil.EmptyDir(s.opt.DataDir), s.Data.Finish())
	}
	return err
}

// fillMissing runs a script that is to make the data directory, which is empty. It does not find it there, as under Patroni: `cp -r` would copy
// into it. If it ends without having made one it is run again with the directory: pgBackRest wants that.
func (s *Server) fillMissing(ctx context.Context, script func() error) error {
	dir := s.opt.DataDir
	before, err := os.Stat(dir)
	if err != nil || unix.Rmdir(dir) != nil { // a mount point or a link, or the directory above is somebody else's
		return errors.Join(err, script())
	}
	err = script()
	if _, missing := os.Lstat(dir); missing == nil {
		_ = s.Data.RestoreAttributes() // where that has been kept
		return errors.Join(err, os.Chmod(dir, before.Mode().Perm()))
	}
	if made := s.Data.EnsureDir(dir); made != nil || err == nil || ctx.Err() != nil {
		return errors.Join(err, made)
	}
	return script()
}

// stamp is another number after any change to the data or to what it links to; zero: it cannot be told.
func (s *Server) stamp() uint64 {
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

func (s *Server) checkFilled(ctx context.Context, suits func(wal.ControlData) error) error {
	if err := s.Data.CheckComplete(); err != nil {
		return fmt.Errorf("it ended well and left no complete cluster: %w", err)
	}
	c, err := s.Data.Control()
	if err == nil {
		err = suits(c)
	}
	if err == nil {
		_, err = s.MatchingMajor(ctx)
	}
	return err
}

// Recovery says how a cluster that was restored goes on from its backup.
type Recovery struct {
	// Settings as in bootstrap.<method>.recovery_conf.
	Settings map[string]string
	// AsLeft: those that the command has left count more.
	AsLeft bool
}

// InitBy makes a new cluster by a command of the user's (row H-017). TakeRecovery says what comes next. As with InitDB the directory stays declared unfinished.
func (s *Server) InitBy(ctx context.Context, m Method, r Recovery) error {
	s.recovery = nil
	var made wal.ControlData
	mark := datadir.Marker{Operation: "initdb"}
	err := s.fill(ctx, m, nil, mark, func(c wal.ControlData) error { made = c; return nil })
	if err != nil {
		return fmt.Errorf("bootstrap by method %s: %w", m.Name, err)
	}
	settings := lowerKeys(r.Settings)
	if r.AsLeft { // above the section's, as with Patroni
		left := s.leftRecovery()
		if settings["recovery_target_timeline"] != "" && left["recovery_target_timeline"] == latest {
			delete(left, "recovery_target_timeline") // mostly nobody's wish but ours
		}
		if slices.ContainsFunc(targets(), func(name string) bool { return left[name] != "" }) { // a server takes one
			maps.DeleteFunc(settings, func(name, _ string) bool { return slices.Contains(targets(), name) })
		}
		maps.Copy(settings, left)
	}
	err = s.dropRole()
	if len(settings) > 0 {
		s.recovery = recoveryArgs(settings)
	}
	if err == nil {
		err = fsutil.Sequence(s.Data.AlignModes, s.Data.RestoreLocalFiles, s.Data.SyncAll)
	}
	if err != nil {
		return fmt.Errorf("bootstrap by method %s: %w", m.Name, err)
	}
	mark.SystemID, mark.Spare, mark.Foreign = made.SystemID, true, true
	return s.Data.Begin(mark)
}

const latest = "latest"

// targets are the settings that end a recovery.
func targets() []string {
	return []string{"recovery_target", "recovery_target_name", "recovery_target_time", "recovery_target_xid", "recovery_target_lsn"}
}

// leftRecovery is what the command has written for the server's first start; empty: that is to be no recovery.
func (s *Server) leftRecovery() map[string]string {
	if _, err := os.Stat(s.Data.Path("recovery.signal")); err != nil && !s.HasStandbySignal() {
		return nil
	}
	out := map[string]string{"recovery_target_timeline": latest}
	for _, name := range []string{s.opt.ConfigBaseName + ".conf", autoConf} {
		text, err := os.ReadFile(s.Data.Path(name))
		if err != nil {
			continue // it has none
		}
		for line := range strings.SplitSeq(string(text), "\n") {
			if set := conf.ParseLine(line); isRecoverySetting(strings.ToLower(set.Name)) {
				out[strings.ToLower(set.Name)] = set.Value
			}
		}
	}
	return out
}

// TakeRecovery gives the further arguments of the first start of a restored cluster, once; none: it needs no recovery.
func (s *Server) TakeRecovery() (args []string) {
	args, s.recovery = s.recovery, nil
	return args
}

// recoveryArgs are the arguments of a server that recovers a cluster and then goes on as its primary. It accepts nobody before: so none
// of its settings has to be as large as the old primary's (row C-191).
func recoveryArgs(settings map[string]string) []string {
	args := []string{"--hot_standby=off"}
	// The server takes one target only. An empty one here keeps those of its files from being looked at.
	for _, name := range []string{"", "_name", "_time", "_xid", "_lsn"} {
		args = append(args, "--recovery_target"+name+"=")
	}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		switch {
		case name == "standby_mode", strings.HasPrefix(name, "primary_"), strings.HasSuffix(name, "trigger_file"), name == "recovery_target_action", settings[name] == "":
		case isRecoverySetting(name):
			args = append(args, "--"+name+"="+settings[name])
		}
	}
	return append(args, "--recovery_target_action=promote")
}
