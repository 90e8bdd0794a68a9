package standin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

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
