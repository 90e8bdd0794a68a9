package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/agent"
	"github.com/pgha/pgha/internal/buildinfo"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/fencer"
	fencerd "github.com/pgha/pgha/internal/fencer/daemon"
	"github.com/pgha/pgha/internal/logging"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/restapi"
)

// What SIGTERM does to PostgreSQL.
const (
	stopServer = "stop"
	keepServer = "keep"
)

// restStop bounds the end of the REST server, which goes last.
const restStop = 2 * time.Second

// When the servers of etcd are asked for their versions one by one: nothing waits for the answer.
const (
	serversFirst = 3 * time.Second
	serversLook  = time.Minute
	serversAgain = 20 * time.Second // while one of them does not answer
)

// runAgent is the agent's life, or that of process 1 of a container, which runs the agent as its
// child.
func runAgent(ctx context.Context, path string, f flags) error {
	// The path is passed on to processes that work elsewhere, and used again at a reload.
	path, err := absolute(path)
	if err != nil {
		return err
	}
	byRoot := writtenByRoot(path) // before it is read: nobody else can change it then
	c, err := config.Load(path, os.Environ())
	if err != nil {
		return err
	}
	who, err := findOwner(c)
	if err != nil {
		return err
	}
	if err := untilDone(ctx, c, func() error { return prepareDirs(who, byRoot, directories(c)...) }); err != nil {
		return err
	}
	prepareSockets(who, byRoot, c)
	if os.Getpid() == 1 && !f.underInit {
		if err := untilDone(ctx, c, func() error { return fencer.Free(fencerOptions(c, who)) }); err != nil {
			return err
		}
		return runAsInit(ctx, c, who, path, f)
	}
	if c.Pgha.Kubernetes.RoleLabel != "" && !f.underInit {
		return fmt.Errorf("process %d of this pod is to be number 1, so that the fencer outlives the agent: take shareProcessNamespace and hostPID out of the pod", os.Getpid())
	}
	// From here on a signal waits until there is somebody to carry it out.
	sigs := make(chan os.Signal, 4)
	signal.Notify(sigs, syscall.SIGHUP, syscall.SIGTERM, syscall.SIGINT, syscall.SIGUSR1)
	defer signal.Stop(sigs)
	unlike := fencer.As(who.uid, who.gid, func() error { return logging.CreateFile(c.Log) }) // the file is of the agent's user, who writes to it
	log := logging.New(c.Log)
	defer logging.Flush(log.Logger)
	if unlike != nil {
		log.Warn("the log file may not have the permissions of log.mode", zap.Error(unlike))
	}
	scriptEnv, withheld, err := proc.ScrubEnvironment()
	if err != nil {
		return err
	}
	if len(withheld) > 0 {
		log.Info("variables that PostgreSQL and its programs are not given: see Environment in docs/configuration.md", zap.Strings("names", withheld))
	}
	runtime.MemProfileRate = 0 // nobody can ask for the profile, and its samples cost an idle agent time and pages
	if _, err := unix.IoctlGetTermios(int(os.Stderr.Fd()), unix.TCGETS); err == nil && !f.underInit {
		if err := portFree(ctx, c.RestAPI.Listen); err != nil {
			return err
		}
	}
	var held *fencer.Client
	if err := untilDone(ctx, c, func() (err error) {
		held, err = launchFencer(ctx, c, who)
		return err
	}); err != nil {
		return err
	}
	if err := errors.Join(who.become(), fencer.DropWireRight()); err != nil {
		return err
	}
	return serve(ctx, c, path, f, log, held, sigs, func() (*parts, error) { return wire(c, who, path, f, scriptEnv, log.Logger) })
}

// portFree refuses to start a second agent in a shell, beside the service: it would take the fencer away from the first. One that is just leaving
// has a moment for that.
func portFree(ctx context.Context, address string) error {
	const patience = 5 * time.Second
	for until := time.Now().Add(patience); ; {
		l, err := restapi.Listen(ctx, address)
		switch {
		case err == nil:
			return l.Close()
		case !errors.Is(err, syscall.EADDRINUSE):
			return nil // that is told of later, and tried again
		case time.Now().After(until):
			return fmt.Errorf("another agent of this member runs, or another program has restapi.listen: %w", err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(patience / 20):
		}
	}
}

// directories are those that an agent works in.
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

// runAsInit makes this process the fencer and the init of the container (docs/safety.md, hole 7).
func runAsInit(ctx context.Context, c *config.Config, who owner, path string, f flags) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	command := []string{self, "--under-init", "--on-stop=" + f.onStop}
	if path != "" {
		command = append(command, path)
	}
	held, err := heldFiles(ctx, c)
	if err != nil {
		return err
	}
	log := logging.NewStderr(c.Log)
	defer logging.Flush(log)
	if err := handDownLog(c.Log); err != nil {
		return err
	}
	code, err := fencerd.RunInit(ctx, fencerd.InitOptions{
		ServerOptions: fencerd.ServerOptions{
			Dir: c.Pgha.StateDir, DataDir: c.PostgreSQL.DataDir, UID: who.uid, GID: who.gid,
			Version: buildinfo.Version(), Log: slog.New(slogHandler{log.Named("fencer")}),
		},
		Command: command, Files: held,
	})
	if err != nil {
		return err
	}
	if code != 0 {
		return exitError(code)
	}
	return nil
}

// launchFencer starts the fencer while this process may still be root, so that it can have the
// priority and the memory lock that only root gives. The connection is to be held until the agent has one of its
// own: a fencer that nobody needs ends, and the next would be started without those rights.
func launchFencer(ctx context.Context, c *config.Config, who owner) (*fencer.Client, error) {
	cctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	opts := fencerOptions(c, who)
	if agent.KnownStore(c.Pgha.StateDir) == 0 {
		// A server that runs and was never led by pgha stays until its agent has found etcd, which the person at the machine may have to mend first.
		opts.ExtraArgs = []string{"--adopt-grace=24h"}
	}
	client, st, err := fencer.Connect(cctx, opts, fencer.Hello{Name: c.Name})
	if err != nil {
		return nil, err
	}
	// One of another build makes way if no server runs, which it sees to itself, and if the next one can have
	// the same rights. Else that comes with the next restart of PostgreSQL.
	if st.Outdated() && (os.Geteuid() == 0 || !runsAsRoot(st.PID)) && client.Shutdown(cctx) == nil {
		_ = client.Close()
		if client, st, err = fencer.Connect(cctx, opts, fencer.Hello{Name: c.Name}); err != nil {
			return nil, err
		}
	}
	if os.Geteuid() == 0 && st.Wire == fencer.WireFailed && !runsAsRoot(st.PID) {
		// The one that runs was started by an agent that had given up being root. Another one takes
		// over token and server within a moment.
		for _, pid := range []int{st.SecondPID, st.PID} {
			if pid > 1 && runsAs(pid, who.uid) { // whoever listens there may name any process
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		if again, _, err := fencer.Connect(cctx, opts, fencer.Hello{Name: c.Name}); err == nil {
			_ = client.Close()
			client = again
		}
	}
	go func() {
		for range client.Events() { // whoever connects next is told how things stand
		}
	}()
	return client, nil
}

func runsAs(pid, uid int) bool {
	var st syscall.Stat_t
	return syscall.Stat("/proc/"+strconv.Itoa(pid), &st) == nil && int(st.Uid) == uid
}

// runsAsRoot says whether a process has at least not given up being root.
func runsAsRoot(pid int) bool {
	var st syscall.Stat_t
	return syscall.Stat("/proc/"+strconv.Itoa(pid), &st) != nil || st.Uid == 0
}

func fencerOptions(c *config.Config, who owner) fencer.Options {
	o := fencer.Options{Dir: c.Pgha.StateDir, DataDir: c.PostgreSQL.DataDir}
	if c.Pgha.WireFence != config.WireFenceOff {
		addrs, port := c.PostgreSQL.ListenAddresses()
		o.Wire = fencer.ListensAt(addrs, port)
	}
	if os.Geteuid() == 0 {
		o.UID, o.GID = who.uid, who.gid
	}
	return o
}

// serve wires the parts and runs them until a signal or a failure ends them.
func serve(ctx context.Context, c *config.Config, path string, f flags, logs logging.Logger, held *fencer.Client, sigs <-chan os.Signal, wired func() (*parts, error)) error {
	log := logs.Logger
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var parts *parts
	if err := untilDone(ctx, c, func() (err error) {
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
		go logging.FollowServerLog(ctx, os.NewFile(heldLog, "postgres.log"), logs.Blocking)
		syscall.CloseOnExec(heldBeat)
		pipe = os.NewFile(heldBeat, "beat")
	}
	go beat(ctx, parts.agent, pipe, log)
	parts.tellKubernetes(ctx, c, path, log)
	if err := parts.rest.Start(); err != nil {
		return err
	}
	defer func() {
		sctx, scancel := context.WithTimeout(context.Background(), restStop)
		defer scancel()
		_ = parts.rest.Stop(sctx)
	}()
	log.Info("agent started", zap.String("version", buildinfo.Version()), zap.String("name", c.Name), zap.String("scope", c.Scope), zap.Int("pid", os.Getpid()),
		zap.String("bin_dir", c.PostgreSQL.BinDir))
	etcdDone := parts.superviseEtcd(ctx, c, path, log)
	defer func() {
		cancel()
		<-etcdDone
	}()
	fixProcs()
	done := make(chan error, 1)
	actx, acancel := context.WithCancel(ctx)
	defer acancel()
	go func() { done <- parts.agent.Run(actx) }()
	notify(log, daemon.SdNotifyReady)
	go parts.watchEtcd(ctx, log)
	settled := time.AfterFunc(settleTime, trimMemory)
	defer settled.Stop()
	for stopping := false; ; {
		select {
		case err := <-done:
			notify(log, daemon.SdNotifyStopping)
			return lastWord(log, logs.ToStderr(), ignoreCanceled(err))
		case s := <-sigs:
			log.Info("signal", zap.Stringer("signal", s))
			switch {
			case s == syscall.SIGHUP:
				parts.reloadNow(log)
			case s == syscall.SIGUSR1, s == syscall.SIGTERM && (f.onStop == keepServer || parts.agent.Paused()), stopping:
				// The server, the fencer and the key stay; the next agent takes them up. SIGUSR1 is
				// for a service manager that can name another signal for a restart than for a stop.
				notify(log, daemon.SdNotifyStopping)
				parts.agent.HandsOff(ctx)
				acancel()
			default:
				stopping = true
				notify(log, daemon.SdNotifyStopping)
				parts.agent.Stop()
			}
		}
	}
}

// lastWord writes into the log why the agent ends, where whoever reads that looks for it. alone: standard error is the log, and need not
// have it twice.
func lastWord(log *zap.Logger, alone bool, err error) error {
	if err == nil {
		return nil
	}
	// Not by log.Fatal, which ends the process at once.
	entry := zapcore.Entry{Level: zapcore.FatalLevel, Time: time.Now(), Message: "the agent ends: " + err.Error()}
	if log.Core().Write(entry, nil) == nil && alone {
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

// reloadNow tells systemd of both ends of the reload: a unit with Type=notify-reload waits for them, and tells one from another by the time.
func (p *parts) reloadNow(log *zap.Logger) {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // never fails on Linux
	notify(log, fmt.Sprintf("%s\nMONOTONIC_USEC=%d", daemon.SdNotifyReloading, now.Nano()/1000))
	if err := p.agent.ReloadNow(); err != nil {
		log.Error("reload", zap.Error(err))
	}
	notify(log, daemon.SdNotifyReady)
}

func notify(log *zap.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Debug("service manager not told", zap.Error(err))
	}
}
