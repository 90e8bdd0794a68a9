package standin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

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

// Agent is the part of the agent that a Keeper reads.
type Agent interface {
	State() *restapi.State
	ServePermit() lease.Permit
}

// Keeper runs the stand-in of one agent process.
type Keeper struct {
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
func (k *Keeper) Run(ctx context.Context) {
	for {
		var retry <-chan time.Time
		changed := k.Changed
		if err := k.refresh(); err != nil {
			k.Log.Warn("could not prepare the stand-in, so health checks would fail during a restart of the agent; "+
				"retrying", zap.Error(err))
			retry, changed = time.After(restartDelay), nil
		} else if p := k.Agent.ServePermit(); p.Lease.Held() && p.Until == 0 {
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

func (k *Keeper) refresh() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.finished {
		return nil
	}
	return k.send(false)
}

// send sends the current state, to a new stand-in if necessary. After an error there is no stand-in, because one with
// an outdated state must not serve. The caller must hold mu.
func (k *Keeper) send(serve bool) (err error) {
	defer func() {
		if err != nil {
			k.kill()
		}
	}()
	u := update{State: k.Agent.State().ForHealthChecks(), Permit: k.Agent.ServePermit(), Serve: serve}
	if socket := k.REST.Socket(); k.process == nil || !socket.Same(k.socket) {
		k.kill()
		if err := k.start(socket); err != nil {
			return fmt.Errorf("could not start the stand-in: %w", err)
		}
		u.Options = &socket.Options
		u.TLS = socket.Options.Identity.Options()
		u.DataDir = k.DataDir
	}
	if err := k.conn.SetDeadline(time.Now().Add(sendTimeout)); err != nil {
		return err
	}
	if err := json.NewEncoder(k.conn).Encode(u); err != nil || !serve {
		return err
	}
	_, err = k.conn.Read(make([]byte, 1))
	return err
}

func (k *Keeper) start(socket restapi.Socket) error {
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
	cmd := exec.Command("/proc/self/exe", Command, k.StateDir) //nolint:noctx // it must outlive the agent
	cmd.Args[0] = os.Args[0]
	cmd.Stdin = theirs
	cmd.Env = []string{"GOMAXPROCS=1"}
	// for relative certificate paths
	if cmd.Dir, err = os.Getwd(); err != nil || unix.Access(cmd.Dir, unix.X_OK) != nil {
		cmd.Dir = "/"
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return errors.Join(err, conn.Close())
	}
	k.process = cmd
	k.conn = conn
	k.socket = socket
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
func (k *Keeper) kill() {
	if k.process == nil {
		return
	}
	_ = k.process.Process.Kill() // before the connection is closed, which would make it serve
	_ = k.process.Wait()
	_ = k.conn.Close()
	k.process = nil
}

// Dismiss ends the stand-in, so that the port closes with the agent. It does nothing after Leave.
func (k *Keeper) Dismiss() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.finished {
		k.finished = true
		k.kill()
	}
}

// Leave makes the stand-in serve, and then stops the agent's REST server without dropping a health check. The agent
// must exit afterward. It does nothing after Dismiss.
func (k *Keeper) Leave(ctx context.Context) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.finished {
		return
	}
	k.finished = true
	if err := k.send(true); err != nil {
		k.Log.Warn(
			"could not pass the REST API port to the stand-in; health checks fail until the agent is started again",
			zap.Error(err),
		)
		return
	}
	k.REST.Drain(ctx)
	k.Log.Info("the stand-in responds to health checks until the agent is started again",
		zap.Int("pid", k.process.Process.Pid))
}
