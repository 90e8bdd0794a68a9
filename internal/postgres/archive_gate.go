package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// While restore_command runs, the startup process neither reloads its settings, nor streams, nor promotes. Killing the
// command does not help, because PostgreSQL shuts down if the command dies of a signal. pgha therefore wraps the
// command in a few shell statements that make it fail in the way that a missing file does:
//
//   - immediately, while the gate file exists;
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
	gateFile         = "bypass_archive"
	skipLocalHistory = "case %f in *.history) test -e pg_wal/%f && exit 1;; esac; "
	// The outer subshell can be killed even if the command is in uninterruptible sleep.
	wrapOpen  = "( ( "
	wrapClose = " ); exit ); s=$?; test $s = 137 && exit 1; exit $s"
	// interruptTimeout limits the wait for a killed command.
	interruptTimeout = time.Second
)

// wrapMarker begins a wrapped command, and identifies its shell in the process list.
func wrapMarker(c ArchiveCommand) string { return ": pgha " + string(c) + "; " }

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// embeddable returns a command in a form that other statements can follow on the same line.
func embeddable(command string) string {
	if strings.ContainsAny(command, "#\n") {
		return "eval " + shellQuote(command)
	}
	return command
}

// ArchiveGate bypasses and interrupts the archive commands that a recovery runs.
type ArchiveGate struct{ *instance }

func (g *ArchiveGate) gateTest() string { return "test -e " + shellQuote(g.Data.StatePath(gateFile)) }

func (g *ArchiveGate) wrapPrefix(c ArchiveCommand) string {
	prefix := wrapMarker(c) + strings.ReplaceAll(g.gateTest(), "%", "%%") + " && exit 1; "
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
			w.settings[string(c)] = w.config.gate.wrapPrefix(c) + embeddable(v) + wrapClose
		}
	}
	if v := command("recovery_end_command"); v != "" {
		w.settings["recovery_end_command"] = "( " + embeddable(v) + " ) &"
	}
}

// includedSettings returns the settings of the file that the generated one includes.
func (w *configWriter) includedSettings() map[string]string {
	settings := map[string]string{}
	readIncluded(w.config.opt.ConfigDir, cmp.Or(w.spec.CustomConf, w.baseFile()), settings, 0)
	return settings
}

// readIncluded adds the settings of a configuration file and of the files that it includes. Errors are left to
// PostgreSQL.
func readIncluded(dir, file string, into map[string]string, depth int) {
	const maxDepth = 10 // as in PostgreSQL
	if !filepath.IsAbs(file) {
		file = filepath.Join(dir, file)
	}
	if depth > maxDepth {
		return
	}
	names, _ := fs.Glob(os.DirFS(file), "[^.]*.conf") // empty unless file is a directory
	for _, name := range names {
		readIncluded(file, name, into, depth+1)
	}
	text, _ := fsutil.ReadSmall(file, fsutil.SmallFileMax)
	addSettings(filepath.Dir(file), string(text), into, depth)
}

// addSettings is like readIncluded for the text of a file in dir.
func addSettings(dir, text string, into map[string]string, depth int) {
	for line := range strings.SplitSeq(text, "\n") {
		set := conf.ParseLine(line)
		switch name := strings.ToLower(set.Name); name {
		case "include", "include_if_exists", "include_dir":
			readIncluded(dir, set.Value, into, depth+1)
		default:
			into[name] = set.Value
		}
	}
}

// restoreCommand returns the restore_command in the generated file without its wrapper, or "".
func (cf *ConfigFiles) restoreCommand() (string, error) {
	command, _, err := cf.fileSetting(string(RestoreCommand))
	if inner, wrapped := strings.CutPrefix(command, cf.gate.wrapPrefix(RestoreCommand)); wrapped {
		command = strings.TrimSuffix(inner, wrapClose)
	}
	return command, err
}

// BypassArchive makes restore_command and archive_cleanup_command fail immediately from their next call on, or ends
// that. It needs no reload, and lasts until it is called again or this process exits.
func (g *ArchiveGate) BypassArchive(bypass bool) error {
	var err error
	if path := g.Data.StatePath(gateFile); bypass {
		err = createGate(path) // not synced, because a promotion is waiting
	} else if _, err = os.Lstat(path); err == nil { // on a stalled disk, even removing a missing file blocks
		err = os.Remove(path)
	}
	if err != nil && (bypass || !errors.Is(err, fs.ErrNotExist)) {
		return fmt.Errorf("could not change access to the WAL archive: %w", err)
	}
	return nil
}

// createGate creates the gate file as a link to this process in /proc, so that it ceases to exist for test -e however
// the agent exits. If /proc may hide this process from the server, it creates a regular file.
func createGate(path string) error {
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

// RunningCommand returns the PID of the shell that runs a wrapped command for the server, or zero.
func (g *ArchiveGate) RunningCommand(postmaster int, c ArchiveCommand) int {
	for _, child := range proc.Children(postmaster) {
		if shell := g.wrapperBelow(child, c); shell != 0 {
			return shell
		}
	}
	return 0
}

func (g *ArchiveGate) wrapperBelow(parent int, c ArchiveCommand) int {
	for _, pid := range proc.Children(parent) {
		if g.isWrapper(pid, c) {
			return pid
		}
	}
	return 0
}

func (g *ArchiveGate) isWrapper(pid int, c ArchiveCommand) bool {
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty after the exit
	return strings.Contains(string(line), wrapMarker(c)+g.gateTest())
}

// InterruptCommand makes a running command fail by killing its processes. It returns when the command has ended, or
// after a second.
func (g *ArchiveGate) InterruptCommand(postmaster int, c ArchiveCommand) {
	g.interrupt(g.RunningCommand(postmaster, c), c)
}

func (g *ArchiveGate) interrupt(shell int, c ArchiveCommand) {
	// Repeat, because the shell may have passed the gate and not started the command yet.
	for until := time.Now().Add(interruptTimeout); g.isWrapper(shell, c) && time.Now().Before(until); {
		killDescendants(shell)
		time.Sleep(time.Millisecond)
	}
}

// rewindRestoreTimeout is how long pg_rewind may wait for one file from the archive.
const rewindRestoreTimeout = 30 * time.Second

// limitRewindRestores interrupts each restore_command of pg_rewind that exceeds the timeout, until ctx ends. pg_rewind
// then fails before it has changed anything, and the member is cloned.
func (g *ArchiveGate) limitRewindRestores(ctx context.Context, timeout time.Duration) {
	last, since := 0, time.Now()
	for pause(ctx, timeout/10) == nil {
		shell := 0
		names, _ := filepath.Glob("/proc/self/task/*/children") // the pattern is valid
		for _, name := range names {
			pids, _ := os.ReadFile(name)
			for field := range strings.FieldsSeq(string(pids)) {
				pid, _ := strconv.Atoi(field)
				shell = max(shell, g.wrapperBelow(pid, RestoreCommand))
			}
		}
		if shell != last {
			last, since = shell, time.Now()
		} else if shell != 0 && time.Since(since) > timeout {
			g.log.Warn("restore_command timed out during pg_rewind")
			g.interrupt(shell, RestoreCommand)
		}
	}
}
