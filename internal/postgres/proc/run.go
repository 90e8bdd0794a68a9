// Package proc finds and runs PostgreSQL's programs and the operator's scripts, and classifies their failures.
// It never starts the member's postmaster; only the fencer does that.
package proc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/wait"
)

// stopGrace is the time between SIGTERM and SIGKILL when a program is canceled.
const stopGrace = 5 * time.Second

// How long to wait for the remaining output of a program that has exited while one of its children still has the pipe
// open.
const (
	programDrainTimeout = 2 * time.Second
	scriptDrainTimeout  = 100 * time.Millisecond
)

// OutputTail is the number of bytes of a program's output that are kept for error messages.
const OutputTail = 16 << 10

// Runner runs commands and logs their outcome.
type Runner struct {
	// Credential is the user that commands run as. If it is nil, they run as the current user.
	Credential *syscall.Credential
	Log        *zap.Logger
	// Worker is the socket of a process that runs ServeWorker, or empty.
	Worker string
}

// Cmd describes one run of a PostgreSQL program or of an operator's script.
type Cmd struct {
	Name string // for messages
	Path string
	Args []string
	Env  []string // added to Environment()
	Dir  string   // working directory; the default is "/", or the agent's directory for a script
	// Script marks an operator's script. A script keeps the agent's locale, and its background processes are not killed
	// when it exits.
	Script bool
	// OnLine is called for each line of output as it arrives, from a single goroutine.
	OnLine func(line string)
	// Stdout, if set, receives the standard output, which then counts as output for nothing else. Run returns only
	// after the last write.
	Stdout io.Writer
	// IdleTimeout stops the program if neither it nor a descendant reads or writes anything for this long. Zero means
	// no limit.
	IdleTimeout time.Duration
	// Limited runs the program in the Runner's Worker, if it has one. Script and Stdout have no effect there.
	Limited bool
}

// Run runs a program in a new process group and returns the tail of its output. When ctx is done, the group receives
// SIGTERM, then SIGKILL after a grace period. If the agent dies, the kernel kills the program. Only the background
// processes of a script can outlive the call. A program that fails yields an *ExitError.
func (r Runner) Run(ctx context.Context, h Cmd) (output string, err error) {
	if err := ctx.Err(); err != nil {
		return "", fmt.Errorf("%s: %w", h.Name, err)
	}
	if h.Limited && r.Worker != "" {
		return r.runInWorker(ctx, h)
	}
	tail := &tailWriter{onLine: h.OnLine}
	cmd := exec.Command(h.Path, h.Args...)
	cmd.Dir, cmd.Env = cmp.Or(h.Dir, "/"), append(withEnglishMessages(Environment()), h.Env...)
	drainTimeout := programDrainTimeout
	if h.Script {
		cmd.Dir, cmd.Env = cmp.Or(h.Dir, scriptDir()), append(Environment(), h.Env...)
		drainTimeout = scriptDrainTimeout
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL, Credential: r.Credential}
	drained, writeEnd, err := tail.attach(cmd)
	if err != nil {
		return "", fmt.Errorf("%s: %w", h.Name, err)
	}
	if h.Stdout != nil {
		cmd.Stdout, cmd.WaitDelay = h.Stdout, drainTimeout
	}
	start := time.Now()
	done, err := priority.Start(cmd)
	_ = writeEnd.Close() // the child has a duplicate
	if err != nil {
		return "", fmt.Errorf("%s: %w", h.Name, err)
	}
	hctx, cancel := tail.withIdleTimeout(ctx, h.IdleTimeout, cmd.Process.Pid)
	err = awaitGroup(hctx, cmd.Process.Pid, done, h.Script)
	cancel()
	select {
	case <-drained:
	case <-time.After(drainTimeout): // a descendant still has the pipe open
	}
	output = tail.String()
	r.Log.Debug("program exited", zap.String("program", h.Name), zap.Duration("took", time.Since(start)),
		zap.Error(err))
	if err == nil {
		return output, nil
	}
	if wait.Stalled(hctx) {
		return output, &ExitError{
			Program: h.Name, Status: context.Cause(hctx).Error(), Output: output, Kind: FailureUnreachable,
			Stalled: true, Hint: "the remote server or a disk is stalled; the operation will be retried",
		}
	}
	if cause := ctx.Err(); cause != nil {
		return output, fmt.Errorf("%s was canceled: %w", h.Name, cause)
	}
	failed := &ExitError{Program: h.Name, Status: err.Error(), Code: cmd.ProcessState.ExitCode(), Output: output}
	failed.Kind, failed.Hint = Diagnose(output)
	return output, failed
}

// awaitGroup waits for the leader of a process group and then kills the rest of the group. The exception is a script
// that exits normally: its background processes keep running.
func awaitGroup(ctx context.Context, pid int, done <-chan error, script bool) error {
	var err error
	select {
	case err = <-done:
		if script {
			return err
		}
	case <-ctx.Done():
		_ = syscall.Kill(-pid, syscall.SIGTERM)
		grace := time.NewTimer(stopGrace)
		defer grace.Stop()
		select {
		case err = <-done:
		case <-grace.C:
			_ = syscall.Kill(-pid, syscall.SIGKILL)
			err = <-done
		}
		if err == nil {
			err = ctx.Err()
		}
	}
	// Children may outlive the program. The process group ID cannot be reused while the group has members.
	if e := syscall.Kill(-pid, syscall.SIGKILL); e != nil && !errors.Is(e, syscall.ESRCH) && err == nil {
		err = e
	}
	return err
}

// scriptDir returns "" to run a script in the agent's working directory, or "/" if that directory is not accessible.
func scriptDir() string {
	if unix.Access(".", unix.X_OK) != nil {
		return "/"
	}
	return ""
}

// tailWriter keeps the last bytes of output and passes complete lines to a callback. A carriage return also ends a
// line, because pg_basebackup and pg_rewind use it for progress reports.
type tailWriter struct {
	mu      sync.Mutex
	tail    []byte
	line    []byte
	onLine  func(string)
	written atomic.Int64 // bytes
}

// withIdleTimeout returns a context that ends when the program with the given PID has been idle for timeout.
func (w *tailWriter) withIdleTimeout(
	ctx context.Context, timeout time.Duration, pid int,
) (context.Context, context.CancelFunc) {
	if timeout <= 0 {
		return context.WithCancel(ctx)
	}
	return wait.WithStallTimeout(ctx, timeout, func() procfs.Activity {
		a := procfs.TreeActivity(pid)
		a.Written += w.written.Load() // for kernels without I/O accounting
		return a
	})
}

var _ io.Writer = (*tailWriter)(nil)

// attach reads a program's output until all writers have closed the pipe. The caller must close writeEnd after starting
// the program.
func (w *tailWriter) attach(cmd *exec.Cmd) (drained <-chan struct{}, writeEnd io.Closer, err error) {
	from, to, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	cmd.Stdout, cmd.Stderr = to, to
	end := make(chan struct{})
	go func() {
		defer close(end)
		_, _ = io.Copy(w, from)
		_ = from.Close()
	}()
	return end, to, nil
}

func (w *tailWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.written.Add(int64(len(p)))
	w.tail = append(w.tail, p...)
	if over := len(w.tail) - OutputTail; over > 0 {
		w.tail = append(w.tail[:0], w.tail[over:]...)
	}
	if w.onLine == nil {
		return len(p), nil
	}
	w.line = append(w.line, p...)
	for {
		i := bytes.IndexAny(w.line, "\r\n")
		if i < 0 {
			break
		}
		if line := strings.TrimSpace(string(w.line[:i])); line != "" {
			w.onLine(line)
		}
		w.line = append(w.line[:0], w.line[i+1:]...)
	}
	if len(w.line) > OutputTail {
		w.line = w.line[:0]
	}
	return len(p), nil
}

func (w *tailWriter) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.ReplaceAll(string(w.tail), "\r", "\n")
}

// SplitCommand splits a command line into arguments. It handles quotes and backslashes like a shell, but performs no
// expansions.
func SplitCommand(s string) ([]string, error) {
	var args []string
	var b strings.Builder
	quote, in := byte(0), false
	for i := 0; i < len(s); i++ {
		c := s[i]
		space := c == ' ' || c == '\t' || c == '\n'
		switch {
		case quote == 0 && space:
			if in {
				args = append(args, b.String())
				b.Reset()
				in = false
			}
			continue
		case quote == 0 && (c == '\'' || c == '"'):
			quote = c
		case quote != 0 && c == quote:
			quote = 0
		case c == '\\' && quote != '\'' && i+1 < len(s):
			i++
			if quote == '"' && s[i] != '"' && s[i] != '\\' {
				b.WriteByte('\\')
			}
			b.WriteByte(s[i])
		default:
			b.WriteByte(c)
		}
		in = true
	}
	if quote != 0 {
		return nil, errors.New("unterminated quote in command")
	}
	if in {
		args = append(args, b.String())
	}
	if len(args) == 0 {
		return nil, errors.New("command is empty")
	}
	return args, nil
}

// RunScript runs an operator's script as RunLogged does.
func (r Runner) RunScript(ctx context.Context, h Cmd) error {
	h.Script = true
	return r.RunLogged(ctx, h)
}

// RunLogged runs a user's command and logs each line of its output. The error does not contain the output, which may
// include secrets, because errors become problems that clients can read without credentials.
func (r Runner) RunLogged(ctx context.Context, h Cmd) error {
	h.OnLine = func(line string) {
		r.Log.Info("script output", zap.String("script", h.Name), zap.String("output", line))
	}
	output, err := r.Run(ctx, h)
	if failed, ok := errors.AsType[*ExitError](err); ok && output != "" {
		failed.Output, failed.Hint = "", strings.TrimPrefix(failed.Hint+"; its output is in the agent's log", "; ")
	}
	return err
}

// KillAsync kills the asynchronous processes that pgBackRest has started for the server in dataDir, with their workers.
// They detach from the server, and outlive it. An interrupted file is transferred again by the next call.
//
// The processes are found by their arguments (docs/development/interfaces.md). The documented "pgbackrest stop --force"
// would also kill a backup, and suspend archiving until "pgbackrest start", which an agent that dies would never run.
func KillAsync(dataDir string) error {
	pids, err := procfs.PIDs()
	for _, pid := range pids {
		args := strings.Split(procfs.CommandLine(pid), "\x00")
		async := slices.Contains(args, "archive-push:async") || slices.Contains(args, "archive-get:async")
		if !async || !slices.Contains(args, "--pg1-path="+dataDir) && !slices.Contains(args, dataDir+"/pg_wal") {
			continue
		}
		if group, _ := syscall.Getpgid(pid); group > 1 && group != syscall.Getpgrp() {
			if failure := syscall.Kill(-group, syscall.SIGKILL); failure != nil && !errors.Is(failure, syscall.ESRCH) {
				err = fmt.Errorf("could not end process %d of pgBackRest: %w", pid, failure)
			}
		}
	}
	return err
}

// Environment returns the environment for every process that the agent starts: the server and its archive_command,
// PostgreSQL's programs, and the operator's scripts (which also get Options.ScriptEnv). It is the agent's environment
// without connection overrides and secrets.
func Environment() []string {
	given, _ := filterEnvironment(os.Environ())
	return given
}

// ScrubEnvironment unsets the PG* variables that would redirect the agent's connections, and returns them as NAME=value
// for Options.ScriptEnv. withheld names all variables that are not passed to PostgreSQL and its programs.
func ScrubEnvironment() (scriptEnv, withheld []string, err error) {
	_, withheld = filterEnvironment(os.Environ())
	for _, name := range withheld {
		// the agent itself needs the rest
		if strings.HasPrefix(name, "PG") && slices.Contains(overrideVariables(), name) {
			scriptEnv = append(scriptEnv, name+"="+os.Getenv(name))
			err = errors.Join(err, os.Unsetenv(name))
		}
	}
	return scriptEnv, withheld, err
}

func filterEnvironment(environ []string) (given, withheld []string) {
	given = make([]string, 0, len(environ)+2) // not nil, which would mean inheriting the fencer's environment
	for _, entry := range environ {
		name, _, _ := strings.Cut(entry, "=")
		if slices.Contains(overrideVariables(), name) || isSecret(name) {
			withheld = append(withheld, name)
			continue
		}
		given = append(given, entry)
	}
	return given, withheld
}

// overrideVariables lists the variables that could make libpq or PostgreSQL's programs use a different server, role or
// file from the one specified. Names that merely start with PG, such as pgBackRest's, are not affected. The last line
// lists variables that systemd sets for the agent alone.
func overrideVariables() []string {
	return strings.Fields(`
		PGHOST PGHOSTADDR PGPORT PGDATABASE PGUSER PGPASSWORD PGPASSFILE PGSERVICE PGSERVICEFILE PGSYSCONFDIR PGLOCALEDIR
		PGOPTIONS PGAPPNAME PGCONNECT_TIMEOUT PGCLIENTENCODING PGDATESTYLE PGTZ PGGEQO PGTARGETSESSIONATTRS PGLOADBALANCEHOSTS
		PGREQUIREAUTH PGREQUIREPEER PGREQUIRESSL PGCHANNELBINDING PGMINPROTOCOLVERSION PGMAXPROTOCOLVERSION
		PGSSLMODE PGSSLNEGOTIATION PGSSLCOMPRESSION PGSSLCERT PGSSLKEY PGSSLCERTMODE PGSSLROOTCERT PGSSLCRL PGSSLCRLDIR PGSSLSNI
		PGSSLMINPROTOCOLVERSION PGSSLMAXPROTOCOLVERSION PGGSSENCMODE PGGSSLIB PGGSSDELEGATION PGKRBSRVNAME PGREALM
		PGOAUTHCAFILE PGOAUTHDEBUG PGDATA PG_GRANDPARENT_PID
		NOTIFY_SOCKET WATCHDOG_USEC WATCHDOG_PID LISTEN_FDS LISTEN_PID LISTEN_FDNAMES`)
}

// isSecret reports whether a variable belongs to the agent or its container image and may contain a password. URLs and
// inline configurations count, because they can embed one.
func isSecret(name string) bool {
	if !slices.ContainsFunc([]string{"PATRONI_", "PGHA_", "POSTGRES_"},
		func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
		return false
	}
	return slices.ContainsFunc([]string{"PASSWORD", "TOKEN", "SECRET", "AUTH_DATA", "CONFIGURATION", "_URL", "_PROXY"},
		func(part string) bool { return strings.Contains(name, part) })
}

// withEnglishMessages returns an environment for programs whose messages are parsed. The other locale categories are
// unchanged, because initdb creates databases with them.
func withEnglishMessages(environ []string) []string {
	value := func(name string) (found string) {
		for _, entry := range environ {
			if n, v, _ := strings.Cut(entry, "="); n == name {
				found = v
			}
		}
		return found
	}
	all := value("LC_ALL") // would override LC_MESSAGES
	out := slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		overriddenByAll := all != "" && (name == "LANG" || strings.HasPrefix(name, "LC_"))
		return overriddenByAll || slices.Contains([]string{"LC_ALL", "LC_MESSAGES", "LANGUAGE", "PG_COLOR"}, name)
	})
	if all != "" {
		out = append(out, "LANG="+all)
	}
	return append(out, "LC_MESSAGES=C")
}
