package standin

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// heartbeatWait is how long after a crash of the agent a health check waits for the voters to reconnect. The last
	// heartbeats that the stand-in was informed of may be too old.
	heartbeatWait = time.Second
	// watchInterval is how often a serving stand-in checks whether it has become obsolete.
	watchInterval = 20 * time.Millisecond
)

// Main runs the stand-in process. Its standard input is the connection to the agent.
func Main(ctx context.Context, stateDir string) error {
	agent, err := unixConn(os.Stdin)
	if err != nil {
		return fmt.Errorf("could not connect to the agent, which starts this process itself: %w", err)
	}
	listener, address, err := receiveListener(agent)
	if err != nil {
		return err
	}
	var first update
	updates := json.NewDecoder(agent)
	updates.UseNumber() // keeps the text of numeric tags
	if err := updates.Decode(&first); err != nil || first.Options == nil {
		return errors.Join(errors.New("the agent sent no settings"), err)
	}
	last, err := lastUpdate(first, io.MultiReader(updates.Buffered(), agent))
	if err != nil {
		return err
	}
	m := newMember(last, first.DataDir)
	if !m.current() {
		return nil
	}
	options := *first.Options
	options.Listeners = []net.Listener{listener}
	options.StartupWait = heartbeatWait
	if first.TLS != nil {
		// Without a usable certificate, the health checks over plain HTTP still work.
		options.Identity, _ = pki.Load(*first.TLS)
	}
	rest, err := restapi.NewStandIn(options, m, zap.NewNop())
	if err != nil {
		return err
	}
	return serve(ctx, m, rest, &claims{socket: listener, address: address}, agent, stateDir)
}

// lastUpdate reads updates, one per line, until one makes the stand-in serve or the agent has crashed. Only that one is
// decoded, because an agent sends many during a role change, when CPU time is scarce.
func lastUpdate(first update, from io.Reader) (update, error) {
	last, lines := first, bufio.NewReader(from)
	var text []byte // newer than last
	for ended := false; !last.Serve && !ended; {
		line, err := lines.ReadBytes('\n')
		ended = err != nil
		if !ended && len(line) > 1 {
			text = line
		}
		if text == nil || !ended && !bytes.Contains(text, []byte(`"Serve":true`)) {
			continue
		}
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber()
		last, text = update{}, nil
		if err := decoder.Decode(&last); err != nil {
			return last, fmt.Errorf("could not decode the agent's state: %w", err)
		}
	}
	return last, nil
}

// serve serves until the stand-in is obsolete. It confirms the start to the exiting agent.
func serve(ctx context.Context, m *member, rest *restapi.Server, next *claims, agent net.Conn, stateDir string) error {
	address, err := claimAddress(stateDir)
	if err != nil {
		return err
	}
	listener, err := net.ListenUnix(address.Net, address)
	if err != nil {
		return err
	}
	serving, stop := context.WithCancel(ctx)
	defer stop()
	go next.serve(serving, listener, stop)
	if err := rest.Start(); err != nil {
		return err
	}
	_, _ = agent.Write([]byte{'.'}) // fails after a crash
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	for serving.Err() == nil && m.current() {
		select {
		case <-serving.Done():
		case <-tick.C:
		}
	}
	stop()
	_ = listener.Close()
	rest.Drain(ctx)
	return nil
}

// claims handles the connections of new agents.
type claims struct {
	socket  *net.TCPListener
	address string // restapi.listen
}

// serve passes the socket to each agent that connects. Either side sends one byte when the agent is to take over: the
// agent when it is ready, upon which release is called, and the stand-in when ctx ends.
func (c *claims) serve(ctx context.Context, listener *net.UnixListener, release func()) {
	for {
		conn, err := listener.AcceptUnix()
		if err != nil {
			return
		}
		go func() {
			defer func() { _ = conn.Close() }()
			if checkPeer(conn) != nil || sendListener(conn, c.socket, c.address) != nil {
				return
			}
			defer context.AfterFunc(ctx, func() { _, _ = conn.Write([]byte{'.'}) })()
			if _, err := conn.Read(make([]byte, 1)); err == nil {
				release()
				// the end of the connection shows the agent that this process has exited
				_, _ = io.Copy(io.Discard, conn)
			}
		}()
	}
}

// member is what a stand-in has left of a member: the agent's last state, for as long as that remains true.
type member struct {
	state api.State
	data  *datadir.Dir
	// until is the end of the leader's permit, or of a standby's view of the cluster.
	until election.Instant

	mu     sync.Mutex
	permit lease.Permit
}

var _ restapi.StandIn = (*member)(nil)

func newMember(u update, dataDir string) *member {
	m := &member{
		state:  u.State,
		data:   datadir.New(dataDir, "", nil, zap.NewNop()),
		until:  u.Permit.Until,
		permit: u.Permit,
	}
	if u.State.LeaderRevision == 0 {
		m.until = u.State.Server.ObservedAt + u.State.TTL
	}
	return m
}

// current reports whether the state still describes the member: its time has not run out, and the same server accepts
// connections in the same role.
func (m *member) current() bool {
	file, err := m.data.ReadPIDFile()
	_, noSignal := os.Lstat(m.data.Path("standby.signal"))
	return m.Now() < m.until && err == nil && file.PID == m.state.Fencer.Postmaster && file.Status == "ready" &&
		m.data.Running() && (noSignal != nil) == m.state.Server.IsPrimary()
}

func (m *member) Now() election.Instant { return fencer.Now() }

// State checks the server on each call, because the next agent may already be stopping it.
func (m *member) State() *api.State {
	if !m.current() {
		return &api.State{
			Name:   m.state.Name,
			Scope:  m.state.Scope,
			Server: api.ServerState{State: election.StateUnknown, Writable: pgstate.No},
		}
	}
	return &m.state
}

func (m *member) LeaderUntil() election.Instant {
	if !m.current() {
		return 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.permit.ServeUntil()
}

func (m *member) Heartbeat(from string, revision int64, at election.Instant) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.permit.RecordHeartbeat(from, revision, at)
}

func (m *member) Ping(ctx context.Context) error {
	file, err := m.data.ReadPIDFile()
	if err != nil {
		return err
	}
	if file.SocketDir != "" {
		return postgres.Ping(ctx, "unix", file.SocketDir+"/.s.PGSQL."+file.Port)
	}
	if file.Host == "*" {
		file.Host = ""
	}
	return postgres.Ping(ctx, "tcp", net.JoinHostPort(file.Host, file.Port))
}
