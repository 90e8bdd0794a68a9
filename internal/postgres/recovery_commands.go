package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// While restore_command runs, the startup process neither reloads its settings, nor streams, nor promotes. Killing the
// command does not help, because PostgreSQL shuts down if the command dies of a signal. pgha therefore wraps the
// command in a few shell statements that make it fail in the way that a missing file does:
//
//   - immediately, while the bypass file exists;
//   - when its processes are killed;
//   - for a history file that pg_wal already has. A promotion may skip many timeline numbers, and would look up each.
//
// archive_cleanup_command blocks the checkpointer in the same way and is wrapped too. recovery_end_command runs in the
// background.

// ArchiveCommand is the name of a setting whose command accesses the WAL archive during recovery.
type ArchiveCommand string

// The commands that can be interrupted.
const (
	RestoreCommand ArchiveCommand = "restore_command"
	CleanupCommand ArchiveCommand = "archive_cleanup_command"
)

const (
	bypassFile       = "bypass_archive"
	skipLocalHistory = "case %f in *.history) test -e pg_wal/%f && exit 1;; esac; "
	// The outer subshell can be killed even if the command is in uninterruptible sleep.
	wrapOpen  = "( ( "
	wrapClose = " ); exit ); s=$?; test $s = 137 && exit 1; exit $s"
	// interruptTimeout limits the wait for a killed command.
	interruptTimeout = time.Second
)

// wrapMarker begins a wrapped command, and identifies its shell in the process list.
func wrapMarker(c ArchiveCommand) string { return ": pgha " + string(c) + "; " }

// embeddable returns a command in a form that other statements can follow on the same line.
func embeddable(command string) string {
	if strings.ContainsAny(command, "#\n") {
		return "eval " + safetext.ShellQuote(command)
	}
	return command
}

// RecoveryCommands bypasses and interrupts the archive commands that a recovery runs.
type RecoveryCommands struct{ *instance }

func (rc *RecoveryCommands) bypassTest() string {
	return "test -e " + safetext.ShellQuote(rc.Data.StatePath(bypassFile))
}

func (rc *RecoveryCommands) wrapPrefix(c ArchiveCommand) string {
	prefix := wrapMarker(c) + strings.ReplaceAll(rc.bypassTest(), "%", "%%") + " && exit 1; "
	if c == RestoreCommand {
		prefix += skipLocalHistory
	}
	return prefix + wrapOpen
}

// wrapArchiveCommands wraps the commands of a standby, including those that only the included file sets.
func (w *configWriter) wrapArchiveCommands() {
	included := w.includedSettings()
	command := func(name string) string {
		v, set := w.settings[name]
		if !set {
			v = included[name]
		}
		return strings.TrimSpace(v)
	}
	for _, c := range []ArchiveCommand{RestoreCommand, CleanupCommand} {
		if v := command(string(c)); v != "" {
			w.settings[string(c)] = w.config.commands.wrapPrefix(c) + embeddable(v) + wrapClose
		}
	}
	if v := command("recovery_end_command"); v != "" {
		w.settings["recovery_end_command"] = "( " + embeddable(v) + " ) &"
	}
}

// includedSettings returns the settings of the file that the generated one includes.
func (w *configWriter) includedSettings() conf.Values {
	settings := conf.Values{}
	settings.AddFile(w.config.opt.ConfigDir, cmp.Or(w.spec.CustomConf, w.baseFile()))
	return settings
}

// restoreCommand returns the restore_command in the generated file without its wrapper, or "".
func (cf *ConfigFiles) restoreCommand() (string, error) {
	command, _, err := cf.fileSetting(string(RestoreCommand))
	if inner, wrapped := strings.CutPrefix(command, cf.commands.wrapPrefix(RestoreCommand)); wrapped {
		command = strings.TrimSuffix(inner, wrapClose)
	}
	return command, err
}

// BypassArchive makes restore_command and archive_cleanup_command fail immediately from their next call on, or ends
// that. It needs no reload, and lasts until it is called again or this process exits.
func (rc *RecoveryCommands) BypassArchive(bypass bool) error {
	var err error
	if path := rc.Data.StatePath(bypassFile); bypass {
		err = createBypassFile(path) // not synced, because a promotion is waiting
	} else if _, err = os.Lstat(path); err == nil { // on a stalled disk, even removing a missing file blocks
		err = os.Remove(path)
	}
	if err != nil && (bypass || !errors.Is(err, fs.ErrNotExist)) {
		return fmt.Errorf("could not change access to the WAL archive: %w", err)
	}
	return nil
}

// createBypassFile creates the bypass file as a link to this process in /proc, so that it ceases to exist for test -e
// however the agent exits. If /proc may hide this process from the server, it creates a regular file.
func createBypassFile(path string) error {
	self := "/proc/" + strconv.Itoa(os.Getpid())
	if to, _ := os.Readlink(path); to == self {
		return nil
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if mounts, _ := os.ReadFile("/proc/self/mounts"); strings.Contains(string(mounts), "hidepid=") {
		return os.WriteFile(path, nil, 0o600)
	}
	return os.Symlink(self, path)
}

// RunningCommand returns the PID of the shell that runs a wrapped command for a child of parent, or zero. parent is
// usually the postmaster.
func (rc *RecoveryCommands) RunningCommand(parent int, c ArchiveCommand) int {
	for _, child := range procfs.Children(parent) {
		for _, pid := range procfs.Children(child) {
			if rc.isWrapper(pid, c) {
				return pid
			}
		}
	}
	return 0
}

func (rc *RecoveryCommands) isWrapper(pid int, c ArchiveCommand) bool {
	return strings.Contains(procfs.CommandLine(pid), wrapMarker(c)+rc.bypassTest())
}

// InterruptCommand makes a running command fail by killing its processes. It returns when the command has ended, or
// after a second.
func (rc *RecoveryCommands) InterruptCommand(postmaster int, c ArchiveCommand) {
	rc.interrupt(rc.RunningCommand(postmaster, c), c)
}

func (rc *RecoveryCommands) interrupt(shell int, c ArchiveCommand) {
	// Repeat, because the shell may have tested the bypass file and not started the command yet.
	for until := time.Now().Add(interruptTimeout); rc.isWrapper(shell, c) && time.Now().Before(until); {
		killDescendants(shell)
		time.Sleep(time.Millisecond)
	}
}

// rewindRestoreTimeout is how long pg_rewind may wait for one file from the archive.
const rewindRestoreTimeout = 30 * time.Second

// limitRewindRestores interrupts each restore_command of pg_rewind that exceeds the timeout, until ctx ends. pg_rewind
// then fails before it has changed anything, and the member is cloned.
func (rc *RecoveryCommands) limitRewindRestores(ctx context.Context, timeout time.Duration) {
	last, since := 0, time.Now()
	for wait.For(ctx, timeout/10) == nil {
		shell := rc.RunningCommand(os.Getpid(), RestoreCommand) // pg_rewind is a child of this process
		if shell != last {
			last, since = shell, time.Now()
		} else if shell != 0 && time.Since(since) > timeout {
			rc.log.Warn("restore_command timed out during pg_rewind")
			rc.interrupt(shell, RestoreCommand)
		}
	}
}
