package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/standin"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/fencer"
	fencerd "github.com/pgha/pgha/internal/fencer/daemon"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/restapi"
)

// Values of --on-stop, which selects the effect of SIGTERM on PostgreSQL.
const (
	stopServer = "stop"
	keepServer = "keep"
)

// restStopTimeout limits the shutdown of the REST server, which is stopped last.
const restStopTimeout = 2 * time.Second

// Intervals for querying the status of each etcd server. Nothing blocks on the result.
const (
	etcdFirstCheck    = 3 * time.Second
	etcdCheckInterval = time.Minute
	// While a server has a problem, the interval doubles, so that a brief fault is reported only briefly.
	etcdFirstRecheck = 500 * time.Millisecond
	etcdLastRecheck  = 4 * time.Second
)

// runAgent runs the agent. As PID 1 of a container it runs the fencer instead, with the agent as a child process.
func runAgent(ctx context.Context, path string, f flags) error {
	// The path must be absolute, because reloads and child processes use it from other working directories.
	path, err := absolute(path)
	if err != nil {
		return err
	}
	c, err := config.Load(path, os.Environ())
	if err != nil && path == "" {
		return errhint.With(err,
			"pass a configuration file, or run \"pgha-agent init\" to create one; see pgha-agent --help")
	} else if err != nil {
		return withAccessHint(err)
	}
	// From here on, signals are queued until serve handles them.
	sigs := make(chan os.Signal, 4)
	signal.Notify(sigs, syscall.SIGHUP, syscall.SIGTERM, syscall.SIGINT, syscall.SIGUSR1)
	defer signal.Stop(sigs)
	if err := retryStartup(ctx, c, sigs, func() error { return openDirs(c) }); err != nil {
		return err
	}
	if err := awaitStore(ctx, c, sigs); err != nil {
		return err
	}
	prepareSockets(c)
	isInit := os.Getpid() == 1 && !f.underInit
	if c.Pgha.Kubernetes.RoleLabel != "" && !f.underInit && !isInit {
		return fmt.Errorf("pgha-agent runs as PID %d but must be PID 1, so that the fencer outlives the agent: "+
			"remove shareProcessNamespace and hostPID from the pod", os.Getpid())
	}
	fence, err := fencerOptions(c)
	if err != nil {
		return err
	}
	if isInit {
		if err := retryStartup(ctx, c, sigs, func() error { return fencer.CheckUnlocked(fence) }); err != nil {
			return err
		}
		signal.Stop(sigs) // the queue would not survive the exec
		if stopRequested(sigs) {
			return nil
		}
		return runAsInit(ctx, c, path, f, fence)
	}
	logFileErr := logging.CreateFile(c.Log)
	log := logging.New(c.Log)
	defer logging.Flush(log.Logger)
	if logFileErr != nil {
		log.Warn("could not create the log file with the permissions in log.mode", zap.Error(logFileErr))
	}
	if f.priorityErr != nil {
		log.Debug("could not raise the agent's priority", zap.Error(f.priorityErr))
	}
	scriptEnv, withheld, err := proc.ScrubEnvironment()
	if err != nil {
		return err
	}
	if len(withheld) > 0 {
		log.Info("some environment variables are not passed to PostgreSQL and its programs",
			zap.Strings("names", withheld))
	}
	runtime.MemProfileRate = 0 // the profile is not exposed, and sampling costs an idle agent CPU time and memory
	if term.IsTerminal(int(os.Stderr.Fd())) && !f.underInit && !standin.Serving(c.Pgha.StateDir) {
		if err := checkPortFree(ctx, c.RestAPI.Listen); err != nil {
			return err
		}
	}
	var held *fencer.Client
	if err := retryStartup(ctx, c, sigs, func() (err error) {
		held, err = launchFencer(ctx, c, fence)
		return err
	}); err != nil {
		return err
	}
	if err := fencer.DropCapabilities(); err != nil {
		return err
	}
	wired := func() (*parts, error) { return wire(c, path, f, fence, scriptEnv, log.Logger) }
	return serve(ctx, c, path, f, log, held, sigs, wired)
}

// openDirs prepares the member's directories, unless they hold a format that this version cannot read.
func openDirs(c *config.Config) error {
	if err := storedformat.CheckStateDir(c.Pgha.StateDir); err != nil {
		return err
	}
	return prepareDirs(directories(c)...)
}

// checkPortFree prevents an operator from starting a second agent in a shell while the service is running, which would
// take the fencer away from the first. It waits briefly for an agent that is exiting.
func checkPortFree(ctx context.Context, address string) error {
	const timeout = 5 * time.Second
	for until := time.Now().Add(timeout); ; {
		l, err := restapi.Listen(ctx, address)
		switch {
		case err == nil:
			return l.Close()
		case !errors.Is(err, syscall.EADDRINUSE):
			return nil // reported and retried later
		case time.Now().After(until):
			return fmt.Errorf("the port of restapi.listen is in use by another agent or program: %w", err)
		}
		if !wait.Sleep(ctx, timeout/20) {
			return ctx.Err()
		}
	}
}

// directories returns the directories that the agent writes to.
func directories(c *config.Config) []string {
	dirs := []string{c.Pgha.StateDir, c.PostgreSQL.DataDir}
	if c.Pgha.Etcd.Enabled {
		dirs = append(dirs, c.Pgha.Etcd.DataDir)
	}
	return dirs
}

func absolute(path string) (string, error) {
	if path == "" {
		return "", nil
	}
	return filepath.Abs(path)
}

// runAsInit replaces this process with the fencer, the init process of the container (docs/development/proofs.md,
// hazard 7).
func runAsInit(ctx context.Context, c *config.Config, path string, f flags, opts fencer.Options) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	command := []string{self, "--under-init", "--on-stop=" + f.onStop}
	if path != "" {
		command = append(command, path)
	}
	held, err := openInheritedFiles(ctx, c)
	if err != nil {
		return err
	}
	if err := logging.Export(c.Log); err != nil {
		return err
	}
	return opts.Program.ExecInit(opts, held, command)
}

// launchFencer starts the fencer before this process drops the capabilities that the fencer needs. The caller must keep
// the connection open until the agent has connected: an unused fencer exits, and its replacement would lack them.
func launchFencer(ctx context.Context, c *config.Config, opts fencer.Options) (*fencer.Client, error) {
	cctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	known, err := server.KnownStore(c.Pgha.StateDir)
	if err != nil {
		return nil, err
	}
	if known == 0 {
		// Leave a running server that pgha has never managed alone until the agent has reached etcd, which the operator
		// may have to fix first.
		opts.ExtraArgs = []string{"--adopt-grace=24h"}
	}
	client, st, err := fencer.Connect(cctx, opts, fencer.Hello{Name: c.Name})
	if err != nil {
		return nil, err
	}
	// Replace a fencer from another build if its replacement can have the same privileges. The fencer refuses while a
	// server is running; it is then replaced at the next restart of PostgreSQL.
	own := fencer.CapabilitiesOf(os.Getpid())
	if opts.Outdated(st) && own.Includes(fencer.CapabilitiesOf(st.PID)) && client.Shutdown(cctx) == nil {
		_ = client.Close()
		if client, st, err = fencer.Connect(cctx, opts, fencer.Hello{Name: c.Name}); err != nil {
			return nil, err
		}
	}
	if st.NetFence == fencer.NetFenceFailed && own.Includes(fencer.NetAdmin) &&
		!fencer.CapabilitiesOf(st.PID).Includes(fencer.NetAdmin) {
		// The running fencer was started by an agent that had already dropped its capabilities. Its replacement takes
		// over the token and the server almost immediately.
		for _, pid := range []int{st.BackupPID, st.PID} {
			if pid > 1 {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		if again, _, err := fencer.Connect(cctx, opts, fencer.Hello{Name: c.Name}); err == nil {
			_ = client.Close()
			client = again
		}
	}
	go func() {
		for range client.Events() { // discard them; the next client receives the current state
		}
	}()
	return client, nil
}

func fencerOptions(c *config.Config) (fencer.Options, error) {
	program, err := fencer.OpenProgram()
	o := fencer.Options{Dir: c.Pgha.StateDir, DataDir: c.PostgreSQL.DataDir, Program: program, Run: priority.Run}
	if c.Pgha.NetworkFence != config.NetworkFenceOff {
		addrs, port := c.PostgreSQL.ListenAddresses()
		o.NetFence = fencer.ListenEndpoint(addrs, port)
	}
	return o, err
}

// serve builds the components and runs them until a signal or an error stops the agent.
func serve(
	ctx context.Context,
	c *config.Config,
	path string,
	f flags,
	logs logging.Logger,
	held *fencer.Client,
	sigs chan os.Signal,
	wired func() (*parts, error),
) error {
	log := logs.Logger
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var parts *parts
	if err := retryStartup(ctx, c, sigs, func() (err error) {
		parts, err = wired()
		return err
	}); err != nil {
		return err
	}
	defer parts.close()
	parts.log = logs
	_ = held.Close()
	var pipe *os.File
	if f.underInit {
		go logging.FollowServerLog(ctx, os.NewFile(serverLogFD, "postgres.log"), logs.Blocking)
		syscall.CloseOnExec(heartbeatFD)
		pipe = os.NewFile(heartbeatFD, "beat")
	}
	go sendHeartbeats(ctx, parts.agent, pipe, log)
	features := parts.newFeatures(path, log)
	standIn, err := parts.serveREST(ctx, log)
	if err != nil {
		return err
	}
	defer func() {
		standIn.Dismiss()
		sctx, scancel := context.WithTimeout(context.Background(), restStopTimeout)
		defer scancel()
		_ = parts.rest.Stop(sctx)
	}()
	log.Info(
		"agent started",
		zap.String("version", buildinfo.Version()),
		zap.String("name", c.Name),
		zap.String("scope", c.Scope),
		zap.Int("pid", os.Getpid()),
		zap.String("bin_dir", c.PostgreSQL.BinDir),
	)
	etcdDone := parts.superviseEtcd(ctx, c, path, log)
	defer func() {
		cancel()
		<-etcdDone
	}()
	setMaxProcs(false)
	defer runFeatures(ctx, features)()
	done := make(chan error, 1)
	actx, acancel := context.WithCancel(ctx)
	defer acancel()
	go func() { done <- parts.agent.Run(actx) }()
	notify(log, daemon.SdNotifyReady)
	go parts.watchEtcd(ctx, log)
	settled := time.AfterFunc(trimDelay, func() {
		trimMemory() // it cannot release locked pages
		if err := priority.LockMemory(); err != nil {
			log.Debug("could not lock the agent's memory", zap.Error(err))
		}
	})
	defer settled.Stop()
	return logExit(log, logs.ToStderr(), parts.handleSignals(ctx, f, sigs, standIn, acancel, done))
}

// handleSignals handles signals until done receives the result of the agent, which it returns. exit makes the agent
// return without stopping the server.
func (p *parts) handleSignals(
	ctx context.Context, f flags, sigs <-chan os.Signal, standIn *standin.Supervisor, exit func(), done <-chan error,
) error {
	log := p.log.Logger
	for stopping := false; ; {
		select {
		case err := <-done:
			notify(log, daemon.SdNotifyStopping)
			if stopping {
				_ = p.stops.Wait(ctx) // in a container, nothing that a hook has started outlives this process
			}
			return ignoreCanceled(err)
		case s := <-sigs:
			log.Info("received signal", zap.Stringer("signal", s))
			// SIGUSR1 is for service managers that can use different signals for restart and stop.
			restart := s == syscall.SIGUSR1 || s == syscall.SIGTERM && f.onStop == keepServer
			switch {
			case s == syscall.SIGHUP:
				p.reloadNow(log)
			case restart, s == syscall.SIGTERM && p.agent.Paused(), stopping:
				// Leave the server, the fencer and the leader key for the next agent. After a stop in a pause, that may
				// be Patroni, which needs the port.
				notify(log, daemon.SdNotifyStopping)
				if restart && !stopping {
					standIn.Leave(ctx)
				}
				if !restart {
					p.agent.WithdrawModule(ctx)
				}
				p.agent.Detach(ctx)
				exit()
			default:
				stopping = true
				notify(log, daemon.SdNotifyStopping)
				go func() {
					p.leave(ctx)
					p.agent.Stop()
				}()
				go extendStopTimeout(ctx, p.agent.JobProgress, func(state string) { notify(log, state) })
			}
		}
	}
}

// logExit logs the error that stops the agent. If the log goes to standard error, it returns an exitError, so that the
// message is not printed twice.
func logExit(log *zap.Logger, toStderr bool, err error) error {
	if err == nil {
		return nil
	}
	// log.Fatal would exit the process immediately.
	entry := zapcore.Entry{
		Level:   zapcore.FatalLevel,
		Time:    time.Now(),
		Message: "agent is exiting after a fatal error: " + err.Error(),
	}
	if log.Core().Write(entry, nil) == nil && toStderr {
		return exitError(1)
	}
	return err
}

func ignoreCanceled(err error) error {
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// reloadNow reloads the configuration and notifies systemd before and after. A unit with Type=notify-reload waits for
// both notifications and matches them by the timestamp.
func (p *parts) reloadNow(log *zap.Logger) {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // never fails on Linux
	notify(log, fmt.Sprintf("%s\nMONOTONIC_USEC=%d", daemon.SdNotifyReloading, now.Nano()/1000))
	if err := p.agent.ReloadNow(); err != nil {
		log.Error("could not reload the configuration; the previous settings remain in effect", zap.Error(err))
	}
	notify(log, daemon.SdNotifyReady)
}

// statusLine returns the notification that sets the text in `systemctl status`. Each line of a notification is a
// command for systemd, and the text may quote other members.
func statusLine(text string) string { return "STATUS=" + safetext.Truncate(safetext.Line(text), 2048) }

func notify(log *zap.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Debug("could not notify systemd", zap.Error(err))
	}
}

// openListeners returns the REST API's socket if the previous agent's stand-in or PID 1 has kept it open, or else nil.
func (p *parts) openListeners(c *config.Config, f flags, log *zap.Logger) (listeners []net.Listener) {
	if f.underInit {
		listeners = inheritedListener(c)
	}
	var err error
	if p.predecessor, err = standin.Claim(c.Pgha.StateDir, c.RestAPI.Listen); err == nil {
		closeListeners(listeners)
		return []net.Listener{p.predecessor.Listener}
	}
	if !errors.Is(err, standin.ErrNone) {
		log.Warn("could not take over from the stand-in of the previous agent", zap.Error(err))
	}
	return listeners
}

func closeListeners(listeners []net.Listener) {
	for _, l := range listeners {
		_ = l.Close() // it was never served
	}
}

// serveREST starts the REST API and this agent's stand-in. If the previous agent's stand-in is serving, it does so in
// the background, once the agent is ready to take over.
func (p *parts) serveREST(ctx context.Context, log *zap.Logger) (*standin.Supervisor, error) {
	supervisor := &standin.Supervisor{
		Agent: p.agent, REST: p.rest, Changed: p.agent.Published(), Log: log,
		StateDir: p.started.Pgha.StateDir, DataDir: p.started.PostgreSQL.DataDir,
	}
	if p.predecessor == nil {
		if err := p.rest.Start(); err != nil {
			return nil, err
		}
		go supervisor.Run(ctx)
		return supervisor, nil
	}
	go func() {
		p.predecessor.AwaitReady(ctx, p.agent)
		if ctx.Err() != nil || p.rest.Start() != nil {
			return // this agent is exiting too
		}
		p.predecessor.Release()
		log.Info("took over the REST API port from the stand-in")
		supervisor.Run(ctx)
	}()
	return supervisor, nil
}

// The agent's supervisor restarts it when its decision loop stalls; PostgreSQL keeps running. In a container, PID 1
// reads heartbeats from the descriptor heartbeatFD. On a host, systemd uses WatchdogSec=.

// sendHeartbeats notifies the supervisor while the decision loop makes progress, until ctx is canceled.
func sendHeartbeats(ctx context.Context, node restapi.Observer, pipe *os.File, log *zap.Logger) {
	watched, err := daemon.SdWatchdogEnabled(false)
	if pipe == nil && (err != nil || watched == 0) {
		return
	}
	tick := time.NewTicker(fencerd.HeartbeatInterval)
	defer tick.Stop()
	for {
		if st := node.State(); node.Now() < st.NextLoop+st.TTL {
			if pipe != nil {
				_, _ = pipe.Write([]byte{'.'}) // an error means that no supervisor is reading
			}
			if watched != 0 {
				notify(log, daemon.SdNotifyWatchdog)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// aliveTimeout is shorter than Kubernetes' default probe timeout of one second.
const aliveTimeout = 800 * time.Millisecond

func newAliveCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "alive [CONFIG.yml]",
		Short: "Check that the local fencer responds (for a liveness probe)",
		Long: `Exits with status 0 if the fencer responds. Use it where a policy requires a liveness probe.

It deliberately ignores PostgreSQL and the consensus store: neither a long recovery nor an outage of
the store is a reason to kill the container. The fencer itself restarts an agent that hangs.`,
		Example:       "  pgha-agent alive /etc/pgha/pgha.yml",
		Args:          cobra.MaximumNArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			path := os.Getenv("PGHACTL_CONFIG_FILE") // set in the container image
			if len(args) > 0 {
				path = args[0]
			}
			c, err := config.LoadClient(path, os.Environ())
			if err != nil {
				return err
			}
			if c.Pgha.StateDir == "" {
				return errors.New("could not locate the fencer: postgresql.data_dir is not set")
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), aliveTimeout)
			defer cancel()
			if err := fencer.Ping(ctx, c.Pgha.StateDir); err != nil {
				return fmt.Errorf("could not reach the fencer: %w", err)
			}
			return nil
		},
	}
}

// While a shutdown advances, systemd is notified at this interval to allow at least stopExtension more.
const (
	stopExtensionInterval = 5 * time.Second
	stopExtension         = 3 * time.Minute
)

// extendStopTimeout keeps systemd from killing the agent at TimeoutStopSec= as long as progress changes. It returns
// when ctx ends.
func extendStopTimeout(ctx context.Context, progress func() time.Duration, notify func(state string)) {
	tick := time.NewTicker(stopExtensionInterval)
	defer tick.Stop()
	for last := progress(); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if now := progress(); now != last {
			last = now
			notify(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", stopExtension.Microseconds()))
		}
	}
}
