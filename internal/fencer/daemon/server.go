package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// ServerOptions configure a fencer process.
type ServerOptions struct {
	// Dir and DataDir are the same as in fencer.Options.
	Dir, DataDir string
	// UnarmedGrace is how long a server may be writable without a token before it is killed. The default is 1 s.
	UnarmedGrace time.Duration
	// AdoptGrace replaces UnarmedGrace for a server that was already writable when it was adopted. The default is 10 s.
	AdoptGrace time.Duration
	// IdleExit is how long the fencer keeps running without an agent, a server or a token. The default is 60 s.
	IdleExit time.Duration
	// ScanOnly disables the use of cgroups.
	ScanOnly bool
	// OOMScore is the server's oom_score_adj. The default is the initial value of this process.
	OOMScore string
	// NoBackup disables the backup fencer. If the fencer then dies, the deadline is not enforced until the agent has
	// started another.
	NoBackup bool
	// Version is the build version reported in State.
	Version string
	// Log may be nil.
	Log *slog.Logger
}

const (
	defaultUnarmedGrace = time.Second
	// defaultAdoptGrace bounds how long an adopted writable server may run without a token. A running primary does not
	// depend on it, because a new fencer restores the token from the state file. It applies to a server that was never
	// armed: one started manually or by another manager. Ten seconds are enough for an agent to start,
	// connect, and either prove ownership or set PolicyObserve, and it still stops a writer whose ownership cannot be
	// proven.
	defaultAdoptGrace = 10 * time.Second
	defaultIdleExit   = 60 * time.Second

	collectInterval = 1024
)

// errRunDirLocked means that another fencer holds the run directory.
var errRunDirLocked = errors.New("run directory is locked by another fencer")

// instance describes the current postmaster.
type instance struct {
	pid     int
	pidfd   int
	start   int64 // clock ticks since boot
	since   time.Time
	child   *child // nil if adopted
	adopted bool
	// adoptedAt is a CLOCK_BOOTTIME. foundWritable is true if the server was writable at the first check after it.
	adoptedAt     time.Duration
	checked       bool
	foundWritable bool

	primary, promoted bool
	known             bool // primary and promoted are known, not defaults
	control           string
	cgroup            *serverCgroup
	exeDev, exeIno    uint64

	writableSince time.Duration // when it was first seen writable without a token, or 0
	observed      bool          // EventObserved has been sent
	killPending   bool          // about to be killed for being writable without a token
	exitReported  bool          // EventExited has been sent
}

// server is the fencer process.
//
// It has three locks, taken in this order. opMu is held during start, promote, disarm and kill, which may wait for the
// disk. netFence.mu is held while the network fence and the token change together. mu guards the fields below it and is
// never held across a blocking call. The deadline thread takes no lock.
type server struct {
	opts ServerOptions
	log  *slog.Logger
	boot string
	oom  []byte // oom_score_adj before harden
	// program is reported as State.Program.
	program string

	lock     *os.File // held from startup; ensures a single fencer
	ready    *os.File // held once the token and the server have been taken over
	dataLock *os.File // held while the data directory exists; see lockDataDir
	dir      *os.File
	listener *net.UnixListener

	sh       *shared
	shFD     int
	watch    *watcher
	netFence networkFence
	watchdog *watchdog
	reap     *reaper
	groups   *cgroups
	backup   *backupSupervisor
	scanMu   sync.Mutex
	scan     *scanner
	saveMu   sync.Mutex
	dirty    chan struct{}
	wake     chan struct{} // wakes monitorUnarmed
	quit     chan struct{}
	isInit   bool
	handled  atomic.Uint64

	healthMu sync.Mutex   // orders EventHealth; taken before mu
	health   fencer.Event // the last one

	opMu sync.Mutex

	mu          sync.Mutex
	d           savedState
	srv         *instance
	starting    int // start requests read but not completed
	policyBy    *agentConn
	policyID    uint64 // ID of the request that set the policy
	agent       *agentConn
	idleSince   time.Duration
	agentLeft   time.Duration
	stateLost   bool
	lastExitPid int
	lastExit    fencer.ExitStatus
	problems    []string
	saveProblem string
	downCh      chan struct{} // closed and replaced after each kill procedure
	staleGroups []string
	quitting    bool
}

// Run runs the fencer of a run directory until it receives a shutdown request, has been idle for IdleExit, or ctx is
// canceled. It leaves a running server running. It takes over the process, as described in the package documentation.
// If another fencer holds the directory, Run returns nil.
func Run(ctx context.Context, opts ServerOptions) error {
	s, err := newServer(opts)
	if errors.Is(err, errRunDirLocked) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("fencer: %w", err)
	}
	return s.serve(ctx)
}

func newServer(opts ServerOptions) (*server, error) {
	if err := fencer.CheckKernel(); err != nil {
		return nil, err
	}
	prepareRuntime()
	opts.UnarmedGrace = cmp.Or(opts.UnarmedGrace, defaultUnarmedGrace)
	opts.AdoptGrace = cmp.Or(opts.AdoptGrace, defaultAdoptGrace)
	opts.IdleExit = cmp.Or(opts.IdleExit, defaultIdleExit)
	opts.Dir, opts.DataDir = sys.Absolute(opts.Dir), sys.Absolute(opts.DataDir)
	if opts.Log == nil {
		opts.Log = slog.New(slog.NewTextHandler(io.Discard, nil))
	}
	s := &server{
		opts: opts, log: opts.Log,
		reap: newReaper(), groups: &cgroups{}, idleSince: fencer.Now(),
		dirty: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		quit: make(chan struct{}), downCh: make(chan struct{}),
	}
	// Do not pass accidentally inherited descriptors on to the server.
	if err := closeOnExec(3); err != nil {
		s.problems = append(s.problems, fmt.Sprintf("could not set close-on-exec: %v", err))
	}
	if _, err := unix.Setsid(); err != nil && !errors.Is(err, unix.EPERM) {
		return nil, fmt.Errorf("could not create a session: %w", err) // EPERM means that it is already a session leader
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		s.problems = append(s.problems, fmt.Sprintf("could not become a child subreaper: %v", err))
	}
	var err error
	s.lock, err = s.takeLock(sys.LockName)
	if err != nil {
		return nil, err
	}
	if s.opts.OOMScore == "" {
		score, _ := os.ReadFile("/proc/self/oom_score_adj")
		s.opts.OOMScore = strings.TrimSpace(string(score))
	}
	s.oom = []byte(s.opts.OOMScore)
	s.program = sys.FileID(sys.SelfExe)
	s.problems = append(s.problems, harden()...)
	boostOtherThreads()
	if err := s.prepare(); err != nil {
		return nil, err
	}
	return s, nil
}

// closeOnExec sets close-on-exec on all descriptors from first upward. Linux before 5.11 cannot do that in one call.
func closeOnExec(first int) error {
	if unix.CloseRange(uint(first), math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC) == nil {
		return nil
	}
	files, err := os.ReadDir("/proc/self/fd")
	for _, f := range files {
		if fd, _ := strconv.Atoi(f.Name()); fd >= first {
			unix.CloseOnExec(fd)
		}
	}
	return err
}

// takeLock opens and locks a file in the run directory. It retries briefly, because the previous holder may be exiting
// and a backup fencer tests the ready lock by taking it for an instant.
func (s *server) takeLock(name string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(s.opts.Dir, name), os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, fmt.Errorf("could not lock the run directory: %w", err)
	}
	switch err := sys.LockFile(f, sys.LockTimeout); {
	case errors.Is(err, unix.EWOULDBLOCK):
		return nil, errors.Join(errRunDirLocked, f.Close())
	case err != nil:
		return nil, errors.Join(fmt.Errorf("could not lock the run directory: %w", err), f.Close())
	}
	return f, nil
}

// prepare initializes the components. The deadline thread starts only after the token and the server are known, so an
// expired deadline has a server to kill. Until then, even if the disk delays this, the previous fencer's backup
// enforces the deadline; the ready lock releases it. The socket is opened last, so no renewal can arrive earlier.
func (s *server) prepare() error {
	var err error
	s.boot, err = bootID()
	if err != nil {
		return err
	}
	s.sh, s.shFD, err = newShared()
	if err != nil {
		return err
	}
	s.sh.spare[spareFencer].Store(int64(os.Getpid()))
	s.sh.uid.Store(int64(os.Geteuid()))
	s.scan, err = newScanner(s.sh)
	if err != nil {
		return err
	}
	s.watch, err = newWatcher(s.sh)
	if err != nil {
		return err
	}
	s.watchdog, err = newWatchdog(s)
	if err != nil {
		return err
	}
	if err := s.lockDataDir(); err != nil {
		return err
	}
	s.findGroups()
	s.restore()
	s.adopt()
	s.netFence.restore(s)
	go s.watch.run()
	<-s.watch.ready
	if s.d.Armed {
		s.watchdog.request(s.d.Token.Watchdog)
	}
	s.problems = append(s.problems, s.watch.problems...)
	s.ready, err = s.takeLock(sys.ReadyName)
	if err != nil {
		return err
	}
	if err := s.listen(); err != nil {
		return fmt.Errorf("could not listen on the fencer socket: %w", err)
	}
	return nil
}

func (s *server) findGroups() {
	if s.opts.ScanOnly {
		return
	}
	groups, err := findCgroups()
	if err != nil {
		s.problems = append(s.problems, err.Error())
	}
	s.groups = groups
}

func (s *server) listen() (err error) {
	s.dir, err = os.Open(s.opts.Dir)
	if err != nil {
		return err
	}
	path := sys.SocketPath(s.dir)
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	s.listener, err = net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return err
	}
	s.listener.SetUnlinkOnClose(false)
	// The run directory has mode 0700, so no other user can connect before this.
	return os.Chmod(path, 0o600)
}

// serve runs until quit is closed or ctx is canceled.
func (s *server) serve(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	parts := []func(context.Context){s.accept, s.saver, s.monitorUnarmed}
	if !s.opts.NoBackup {
		s.backup = newBackupSupervisor(s)
		parts = append(parts, s.backup.run)
	}
	for _, part := range parts {
		wg.Go(func() { part(ctx) })
	}
	s.log.Info("fencer is ready", slog.Any("state", s.state()))
	s.loop(ctx)
	s.sh.leaving.Store(true)
	s.closeAgent("fencer is exiting")
	cancel()
	_ = s.listener.Close()
	wg.Wait()
	s.watchdog.use(fencer.Watchdog{})
	s.watch.halt()
	s.removeStaleGroups()
	s.netFence.close()
	err := os.Remove(sys.SocketPath(s.dir))
	if s.dataLock != nil {
		err = errors.Join(err, s.dataLock.Close())
	}
	return errors.Join(err, s.dir.Close(), s.ready.Close(), s.lock.Close())
}

// loop handles reports of the deadline thread and signals. It never waits for the disk.
func (s *server) loop(ctx context.Context) {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGCHLD, syscall.SIGPIPE)
	if !s.isInit { // as PID 1, these are forwarded to the agent
		signal.Notify(signals, agentSignals()...)
	}
	defer signal.Stop(signals)
	s.reap.reap()
	check := time.NewTimer(s.nextCheck())
	defer check.Stop()
	for {
		select {
		case n := <-s.watch.reports:
			s.handle(n)
		case sig := <-signals:
			switch {
			case sig == syscall.SIGCHLD:
				s.reap.reap()
			case (sig == syscall.SIGTERM || sig == syscall.SIGINT) && !s.isInit && s.idle():
				return
			default:
				s.log.Info("fencer ignored a signal", slog.String("signal", sig.String()))
			}
		case <-check.C:
			s.removeStaleGroups()
			if s.sh.state() == stateIdle && s.netFence.retry() {
				s.emitHealth()
			}
			if !s.isInit && s.idleFor() > s.idleExit() {
				s.log.Info("fencer is idle; exiting")
				return
			}
			check.Reset(s.nextCheck())
		case <-s.quit:
			return
		case <-ctx.Done():
			return
		}
	}
}

// removeStaleGroups retries the removal of cgroups that were held by a killed process in uninterruptible sleep.
func (s *server) removeStaleGroups() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.staleGroups = slices.DeleteFunc(s.staleGroups, func(path string) bool { return removeCgroup(path) == nil })
}

func (s *server) lingering() []int {
	if p := s.watch.lingering.Load(); p != nil {
		return *p
	}
	return nil
}

func (r downReason) String() string {
	switch r {
	case reasonExit:
		return "the postmaster exited"
	case reasonDeadline:
		return "the lease deadline passed"
	case reasonUnarmed:
		return "writable without the leader lease"
	case reasonRequested:
		return "kill requested"
	case reasonOrphans:
		return "orphaned backends were found"
	default:
		return "none"
	}
}

// maybeCollect occasionally runs the garbage collector, when the deadline is far away. See prepareRuntime.
func (s *server) maybeCollect() {
	if s.handled.Add(1)%collectInterval != 0 {
		return
	}
	if s.sh.state() == stateIdle || s.sh.state() == stateArmed && s.sh.remaining() > time.Second {
		collectGarbage()
	}
}

// idle reports whether this process is unneeded. Without an agent, that includes a running server in pause mode:
// another manager may have taken over, and the fencer must not interfere with its servers. The next agent starts a new
// fencer.
func (s *server) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.agent == nil && (s.srv == nil || s.sh.observeOnly.Load()) && !s.d.Armed && !s.watch.busy() &&
		!s.watchdog.noWayOut.Load()
}

// idleExit returns how long the fencer stays idle before it exits.
func (s *server) idleExit() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.srv != nil {
		return min(s.opts.IdleExit, pausedIdleExit)
	}
	return s.opts.IdleExit
}

// pausedIdleExit is long enough for an agent restart.
const pausedIdleExit = 3 * time.Second

// busyCheckInterval is how often a fencer that is in use checks whether it has become idle.
const busyCheckInterval = 10 * time.Second

// nextCheck returns the time until the next cleanup and idle check.
func (s *server) nextCheck() time.Duration {
	idle := s.idle()
	s.mu.Lock()
	defer s.mu.Unlock()
	interval := busyCheckInterval
	if idle || len(s.staleGroups) > 0 {
		interval = time.Second
	}
	return min(interval, s.opts.IdleExit)
}

// idleFor returns how long the fencer has been idle, counted from the first check that found it idle.
func (s *server) idleFor() time.Duration {
	idle := s.idle()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !idle {
		s.idleSince = 0
		return 0
	}
	if s.idleSince == 0 {
		s.idleSince = fencer.Now()
	}
	return fencer.Now() - s.idleSince
}

// lockDataDir locks the current data directory. If the file system does not support locks, it logs a warning and
// continues.
func (s *server) lockDataDir() error {
	f, err := sys.OpenControlFile(s.opts.DataDir)
	if err != nil {
		return nil //nolint:nilerr // there is no usable data directory to protect
	}
	if s.dataLock != nil && sameFile(s.dataLock, f) {
		return f.Close()
	}
	if err := sys.LockFile(f, sys.LockTimeout); errors.Is(err, unix.EWOULDBLOCK) {
		return errors.Join(fencer.ErrDataDirLocked, f.Close())
	} else if err != nil {
		s.log.Warn("could not lock the data directory; make sure that no other machine or container uses it", "error",
			err.Error())
	}
	if s.dataLock != nil {
		_ = s.dataLock.Close() // the data directory was replaced
	}
	s.dataLock = f
	return nil
}

// unlockRemovedDataDir releases the lock on a removed data directory, because NFS keeps a directory that contains an
// open file. It checks the disk without holding opMu, so a hung disk cannot delay a kill.
func (s *server) unlockRemovedDataDir() {
	if f := s.currentDataLock(nil); f != nil {
		if _, err := os.Lstat(filepath.Join(s.opts.DataDir, "global", "pg_control")); errors.Is(err, os.ErrNotExist) {
			s.currentDataLock(f)
		}
	}
}

// currentDataLock returns the locked file, or nil if there is none or an operation is in progress. If the locked file
// is removed, it is closed first.
func (s *server) currentDataLock(removed *os.File) *os.File {
	if !s.opMu.TryLock() {
		return nil
	}
	defer s.opMu.Unlock()
	if removed != nil && s.dataLock == removed {
		_ = removed.Close()
		s.dataLock = nil
	}
	return s.dataLock
}

func sameFile(a, b *os.File) bool {
	x, err := a.Stat()
	y, err2 := b.Stat()
	return err == nil && err2 == nil && os.SameFile(x, y)
}
