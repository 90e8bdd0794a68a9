package standin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// sendTimeout limits one exchange with a stand-in or an agent.
	sendTimeout = 2 * time.Second
	// restartDelay is the pause before a stand-in that has failed is replaced.
	restartDelay = 5 * time.Second
	// permitInterval is the time between updates of a permit that changes without an event.
	permitInterval = time.Second
)

// Agent is the part of the agent that a Supervisor reads.
type Agent interface {
	State() *api.State
	ServePermit() lease.Permit
}

// Supervisor runs the stand-in of one agent process.
type Supervisor struct {
	Agent             Agent
	REST              *restapi.Server
	StateDir, DataDir string
	// Changed receives a value after the agent's state has changed or its lease was renewed.
	Changed <-chan struct{}
	Log     *zap.Logger

	mu       sync.Mutex
	process  *exec.Cmd // nil if there is no stand-in
	conn     *net.UnixConn
	socket   restapi.Socket // as passed to process
	finished bool
}

// Run keeps a stand-in running and up to date until ctx ends. Call Dismiss or Leave afterward.
func (s *Supervisor) Run(ctx context.Context) {
	for {
		var retry <-chan time.Time
		changed := s.Changed
		if err := s.refresh(); err != nil {
			s.Log.Warn("could not prepare the stand-in, so health checks would fail during a restart of the agent; "+
				"retrying", zap.Error(err))
			retry, changed = time.After(restartDelay), nil
		} else if p := s.Agent.ServePermit(); p.Lease.Held() && p.Until == 0 {
			retry = time.After(permitInterval) // it begins at a later time
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-retry:
		}
	}
}

func (s *Supervisor) refresh() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finished {
		return nil
	}
	return s.send(false)
}

// send sends the current state, to a new stand-in if necessary. After an error there is no stand-in, because one with
// an outdated state must not serve. The caller must hold mu.
func (s *Supervisor) send(serve bool) (err error) {
	defer func() {
		if err != nil {
			s.kill()
		}
	}()
	u := update{State: s.Agent.State().ForHealthChecks(), Permit: s.Agent.ServePermit(), Serve: serve}
	if socket := s.REST.Socket(); s.process == nil || !socket.Same(s.socket) {
		s.kill()
		if err := s.start(socket); err != nil {
			return fmt.Errorf("could not start the stand-in: %w", err)
		}
		u.Options = &socket.Options
		u.TLS = socket.Options.Identity.Options()
		u.DataDir = s.DataDir
	}
	if err := s.conn.SetDeadline(time.Now().Add(sendTimeout)); err != nil {
		return err
	}
	if err := json.NewEncoder(s.conn).Encode(u); err != nil || !serve {
		return err
	}
	_, err = s.conn.Read(make([]byte, 1))
	return err
}

func (s *Supervisor) start(socket restapi.Socket) error {
	if socket.Listener == nil {
		return errNoListener
	}
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "stand-in"), os.NewFile(uintptr(pair[1]), "agent")
	defer func() { _, _ = ours.Close(), theirs.Close() }()
	conn, err := unixConn(ours)
	if err != nil {
		return err
	}
	// /proc/self/exe is this build, even after a package upgrade has replaced the file.
	cmd := exec.Command("/proc/self/exe", Command, s.StateDir) //nolint:noctx // it must outlive the agent
	cmd.Args[0] = os.Args[0]
	cmd.Stdin = theirs
	cmd.Env = []string{"GOMAXPROCS=1"}
	// for relative certificate paths
	cmd.Dir, err = os.Getwd()
	if err != nil || unix.Access(cmd.Dir, unix.X_OK) != nil {
		cmd.Dir = "/"
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return errors.Join(err, conn.Close())
	}
	s.process = cmd
	s.conn = conn
	s.socket = socket
	return sendListener(conn, socket.Listener, socket.Options.Listen[0])
}

func unixConn(f *os.File) (*net.UnixConn, error) {
	conn, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	if c, ok := conn.(*net.UnixConn); ok {
		return c, nil
	}
	return nil, errors.Join(errors.New("not a Unix socket"), conn.Close())
}

// kill ends the stand-in, if there is one. The caller must hold mu.
func (s *Supervisor) kill() {
	if s.process == nil {
		return
	}
	_ = s.process.Process.Kill() // before the connection is closed, which would make it serve
	_ = s.process.Wait()
	_ = s.conn.Close()
	s.process = nil
}

// Dismiss ends the stand-in, so that the port closes with the agent. It does nothing after Leave.
func (s *Supervisor) Dismiss() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.finished {
		s.finished = true
		s.kill()
	}
}

// Leave makes the stand-in serve, and then stops the agent's REST server without dropping a health check. The agent
// must exit afterward. It does nothing after Dismiss.
func (s *Supervisor) Leave(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finished {
		return
	}
	s.finished = true
	if err := s.send(true); err != nil {
		s.Log.Warn(
			"could not pass the REST API port to the stand-in; health checks fail until the agent is started again",
			zap.Error(err),
		)
		return
	}
	s.REST.Drain(ctx)
	s.Log.Info("the stand-in responds to health checks until the agent is started again",
		zap.Int("pid", s.process.Process.Pid))
}

// Predecessor is a new agent's connection to the stand-in of the previous one. The stand-in serves until Release.
type Predecessor struct {
	// Listener is the socket on which the stand-in serves. The caller must close it.
	Listener net.Listener
	conn     *net.UnixConn
	// stopped is closed when the stand-in no longer accepts connections, and exited when it has exited.
	stopped, exited chan struct{}
}

// Serving reports whether a stand-in is serving for the member with this state directory.
func Serving(stateDir string) bool {
	conn, err := dial(stateDir)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

func dial(stateDir string) (*net.UnixConn, error) {
	address, err := claimAddress(stateDir)
	if err != nil {
		return nil, err
	}
	return net.DialUnix(address.Net, nil, address)
}

// ErrNone is returned by Claim if no stand-in is serving at the address.
var ErrNone = errors.New("no stand-in is serving")

// Claim obtains the socket of a stand-in that serves at the given value of restapi.listen. It ends a stand-in that
// serves at another address, which may overlap with the new one.
func Claim(stateDir, listen string) (*Predecessor, error) {
	conn, err := dial(stateDir)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNone, err)
	}
	p, address := &Predecessor{conn: conn, stopped: make(chan struct{}), exited: make(chan struct{})}, ""
	if err = errors.Join(checkPeer(conn), conn.SetDeadline(time.Now().Add(sendTimeout))); err == nil {
		p.Listener, address, err = receiveListener(conn)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("could not obtain the REST API port from the stand-in: %w", err),
			conn.Close())
	}
	_ = conn.SetDeadline(time.Time{})
	go func() {
		defer close(p.exited)
		_, _ = conn.Read(make([]byte, 1))
		close(p.stopped)
		_, _ = io.Copy(io.Discard, conn)
	}()
	if address != listen {
		_ = p.Listener.Close()
		p.Release()
		return nil, ErrNone
	}
	return p, nil
}

// Close disconnects from the stand-in, which keeps serving.
func (p *Predecessor) Close() { _ = p.conn.Close() }

// Release makes the stand-in finish its requests and exit, and waits briefly for that.
func (p *Predecessor) Release() {
	defer p.Close()
	_, _ = p.conn.Write([]byte{'.'}) // fails if it has exited already
	select {
	case <-p.exited:
	case <-time.After(sendTimeout):
	}
}

// Limits of AwaitReady. They are short, because other members cannot query this one meanwhile.
const (
	leaderReadyTimeout  = 5 * time.Second
	standbyReadyTimeout = time.Second
	readyPollInterval   = 5 * time.Millisecond
)

// AwaitReady waits until the new agent has found out enough about its member to respond to health checks itself, or
// until the stand-in stops.
func (p *Predecessor) AwaitReady(ctx context.Context, agent restapi.Observer) {
	tick := time.NewTicker(readyPollInterval)
	defer tick.Stop()
	for start := time.Now(); !ready(agent, time.Since(start)); {
		select {
		case <-ctx.Done():
			return
		case <-p.stopped:
			return
		case <-tick.C:
		}
	}
}

func ready(agent restapi.Observer, waited time.Duration) bool {
	st := agent.State()
	seen := st.ViewUntil != 0
	switch {
	case waited > leaderReadyTimeout, st.Job != nil:
		return true
	case st.Server.State != election.StateRunning || !st.Server.Responding:
		return false
	case seen && st.View.Leader == st.Name:
		return agent.LeaderUntil() > agent.Now()
	}
	mayLead := st.Server.IsPrimary() || st.Fencer.Armed // a standby leader rewrites its key too
	return seen || !mayLead && waited > standbyReadyTimeout
}
