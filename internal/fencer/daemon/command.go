package daemon

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// Main runs a fencer process. args are its arguments without the program name, as built by package fencer or by another
// fencer, and version is the build version. The exit status is that of RunInit, or else zero.
func Main(ctx context.Context, version string, log slog.Handler, args []string) (status int, err error) {
	cmd, err := parseCommand(args)
	if err != nil {
		return 0, err
	}
	cmd.opts.Version, cmd.opts.Log = version, slog.New(log)
	if cmd.init {
		return RunInit(ctx, InitOptions{ServerOptions: cmd.opts, Command: cmd.agent, Files: inherit(cmd.agentFDs)})
	}
	cmd.opts.Log = cmd.opts.Log.With(slog.Int("fencer_pid", os.Getpid()))
	switch {
	case cmd.detach:
		return 0, detach(args)
	case cmd.backup:
		return 0, runBackup(cmd.opts)
	default:
		return 0, Run(ctx, cmd.opts)
	}
}

// inherit takes over descriptors, so that only the children to which they are passed receive them.
func inherit(descriptors []int) (files []*os.File) {
	for _, fd := range descriptors {
		syscall.CloseOnExec(fd)
		files = append(files, os.NewFile(uintptr(fd), "inherited file"))
	}
	return files
}

type command struct {
	opts                 ServerOptions
	detach, backup, init bool
	agent                []string // with init: the agent's program and arguments
	agentFDs             []int
}

func parseCommand(args []string) (command, error) {
	var c command
	flags := flag.NewFlagSet("fencer", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.StringVar(&c.opts.Dir, "dir", "", "run directory of the member")
	flags.StringVar(&c.opts.DataDir, "data-dir", "", "PostgreSQL data directory")
	flags.DurationVar(&c.opts.UnarmedGrace, "unarmed-grace", 0, "how long a server may be writable without a token")
	flags.DurationVar(&c.opts.AdoptGrace, "adopt-grace", 0,
		"like --unarmed-grace, for a server that was already writable when adopted")
	flags.DurationVar(&c.opts.IdleExit, "idle-exit", 0, "exit after this long without an agent or a server")
	flags.BoolVar(&c.opts.ScanOnly, "scan-only", false, "do not use cgroups")
	flags.BoolVar(&c.opts.NoBackup, "no-backup", false, "do not run a backup fencer")
	flags.StringVar(&c.opts.OOMScore, "oom-score", "", "oom_score_adj of the server (default: that of this process)")
	flags.BoolVar(&c.detach, "detach", false, "start the fencer in the background and exit")
	flags.BoolVar(&c.backup, "backup", false, "run as the backup fencer (internal)")
	flags.BoolVar(&c.init, "init", false, "run as PID 1 of a container; the other arguments are the agent's command")
	flags.Func("agent-fd", "with --init: a descriptor to pass to each agent process", func(text string) error {
		fd, err := strconv.Atoi(text)
		c.agentFDs = append(c.agentFDs, fd)
		return err
	})
	if err := flags.Parse(args); err != nil {
		return command{}, err
	}
	if c.init {
		c.agent = flags.Args()
	} else if flags.NArg() > 0 {
		return command{}, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if c.opts.Dir == "" || c.opts.DataDir == "" {
		return command{}, errors.New("--dir and --data-dir are required")
	}
	return c, nil
}

// commandLine returns the arguments that reproduce o, without the program name.
func (o ServerOptions) commandLine() []string {
	return []string{
		"--dir", o.Dir, "--data-dir", o.DataDir,
		"--unarmed-grace", o.UnarmedGrace.String(), "--adopt-grace", o.AdoptGrace.String(),
		"--idle-exit", o.IdleExit.String(), "--scan-only=" + strconv.FormatBool(o.ScanOnly),
		"--oom-score", o.OOMScore,
	}
}

// detach restarts the command in a new session and returns, so the caller has no child to wait for.
func detach(args []string) error {
	args = slices.DeleteFunc(slices.Clone(args), func(a string) bool { return a == "--detach" })
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("could not detach the fencer: %w", err)
	}
	out := os.Stderr.Fd()
	syscall.CloseOnExec(sys.ProgramFD)
	_, err = syscall.ForkExec(sys.SelfExe, append([]string{os.Args[0]}, args...), &syscall.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []uintptr{null.Fd(), out, out},
		Sys: &syscall.SysProcAttr{Setsid: true},
	})
	return errors.Join(err, null.Close())
}

// Values of State.Priority.
const (
	priorityFIFO   = "fifo"
	priorityNice   = "nice"
	priorityNormal = "normal"
)

const (
	// fifoLevel is above ordinary real-time work and below the kernel's watchdog threads.
	fifoLevel = 20
	bestNice  = -20
	// serverNice lets the fencer and the agent run first and still leaves the server a fair share next to commands that
	// are run in its container.
	serverNice   = 5
	memoryLimit  = 192 << 20
	spareThreads = 6
)

// prepareRuntime keeps the Go runtime from delaying the deadline thread. Automatic garbage collection is disabled,
// because it stops the world using threads of normal priority. maybeCollect collects when the deadline is far away.
// There are always more Ps than busy threads, so the deadline thread never waits for one. A fixed GOMAXPROCS also
// disables the runtime's automatic adjustment, which stops the world too.
func prepareRuntime() {
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(memoryLimit)
	runtime.GOMAXPROCS(max(spareThreads, runtime.NumCPU()+2))
}

// harden protects the process from the OOM killer and from paging. It returns the requests that failed.
func harden() []string {
	var problems []string
	record := func(desc string, err error) {
		if err != nil {
			problems = append(problems, desc+": "+err.Error())
		}
	}
	record("could not set oom_score_adj to -1000", os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0))
	// MCL_ONFAULT locks only pages that are touched, which includes those of the warm-up scan. Without it, the whole
	// binary and the runtime's reserved memory would be paged in.
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_ONFAULT); err != nil {
		record("could not lock memory", err)
	}
	return problems
}

// takePriority gives the calling thread the highest available priority. The thread must be locked to its goroutine.
// Children do not inherit the priority.
func takePriority() (string, []string) {
	err := setSched(0, unix.SCHED_FIFO, fifoLevel, 0)
	if err == nil {
		return priorityFIFO, nil
	}
	problems := []string{fmt.Sprintf("could not set scheduling policy %s: %v", priorityFIFO, err)}
	if err := setSched(0, unix.SCHED_NORMAL, 0, bestNice); err != nil {
		return priorityNormal, append(problems, fmt.Sprintf("could not set nice value %d: %v", bestNice, err))
	}
	return priorityNice, problems
}

// boostOtherThreads lowers the nice value of all existing threads, so that none is descheduled for long while it holds
// a runtime lock. It ignores errors, because takePriority reports the same missing privilege.
func boostOtherThreads() {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return
	}
	for _, task := range tasks {
		if tid, err := strconv.Atoi(task.Name()); err == nil {
			_ = setSched(tid, unix.SCHED_NORMAL, 0, bestNice)
		}
	}
}

func setSched(tid int, policy, level uint32, nice int32) error {
	attr := unix.SchedAttr{
		Size:     unix.SizeofSchedAttr,
		Policy:   policy,
		Flags:    unix.SCHED_FLAG_RESET_ON_FORK,
		Nice:     nice,
		Priority: level,
	}
	return unix.SchedSetAttr(tid, &attr, 0)
}

// reniceServer lowers the server's priority in a container, where the agent and usually the fencer cannot raise their
// own. Busy backends could otherwise starve both, and keep responding for most of the safety margin. On a host, the
// server would also yield to unrelated processes.
func (s *server) reniceServer(pid int) error {
	if !s.isInit {
		return nil
	}
	if err := unix.Setpriority(unix.PRIO_PROCESS, pid, serverNice); err != nil {
		return fmt.Errorf("could not set the server's nice value to %d: %w", serverNice, err)
	}
	return nil
}

// resetOOM gives a child the oom_score_adj that this process had before harden. The fencer's protection must not change
// which PostgreSQL processes the OOM killer selects.
func resetOOM(pid int, score []byte) error {
	if len(score) == 0 {
		return nil
	}
	if err := os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", score, 0); err != nil {
		return fmt.Errorf("could not reset oom_score_adj of the child process: %w", err)
	}
	return nil
}

// A fencer is replaced by another build only while no server is running. The steps are ordered so that a crash after
// any of them is safe:
//
//   - The successor is started and waits for the lock that this fencer holds. If it cannot be started, this fencer
//     stays.
//   - This fencer stops accepting starts and exits. The token, the promise and the policy are in the state file.
//   - Its backup fencer exits. If a token is armed, it first waits until the successor has taken over.
//   - The successor takes the lock, reads the file and starts a new backup fencer.
//
// If the successor dies before it is ready, the agent starts a fencer as after any crash. No server can be started
// until then.

// shutdown makes the process exit after the response is sent, and rejects starts until then.
func (s *server) shutdown(successor bool) error {
	if s.isInit {
		return errors.New("the fencer is PID 1 and exits only with the agent")
	}
	if s.watchdog.noWayOut.Load() {
		return errors.New("the fencer holds a watchdog device that cannot be disabled; exiting would reset the machine")
	}
	s.opMu.Lock()
	defer s.opMu.Unlock()
	if err := s.checkNoServer(); err != nil {
		return err
	}
	if successor {
		if err := s.startSuccessor(); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.quitting = true
	return nil
}

// checkNoServer returns nil if no server is running and this fencer may start one. The caller must hold opMu.
func (s *server) checkNoServer() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.srv != nil:
		return fmt.Errorf("%w: postmaster %d", fencer.ErrRunning, s.srv.pid)
	case s.watch.busy():
		return fencer.ErrBusy
	case s.quitting:
		return errors.New("the fencer is shutting down")
	}
	return nil
}

// startSuccessor starts the fencer that replaces this one. It executes this process's original path, so a client cannot
// choose what runs with the fencer's capabilities.
func (s *server) startSuccessor() error {
	path, err := os.Executable()
	if err != nil {
		return fmt.Errorf("could not start the replacement fencer: %w", err)
	}
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("could not start the replacement fencer: %w", err)
	}
	defer func() { _ = null.Close() }()
	out := os.Stderr.Fd()
	c, err := s.reap.start(path, append([]string{os.Args[0]}, s.opts.commandLine()...), &syscall.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []uintptr{null.Fd(), out, out},
		Sys: &syscall.SysProcAttr{Setsid: true, AmbientCaps: sys.AmbientCapabilities()},
	})
	if err != nil {
		return fmt.Errorf("could not start the replacement fencer: %w", err)
	}
	s.log.Info("handing over to the replacement fencer", slog.Int("pid", c.pid), slog.String("program", path))
	return unix.Close(c.pidfd)
}
