package standin

import (
	"context"
	"net"
	"os"
	"sync"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/restapi"
)

// member is what a stand-in has left of a member: the agent's last state, for as long as that remains true.
type member struct {
	state restapi.State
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
func (m *member) State() *restapi.State {
	if !m.current() {
		return &restapi.State{
			Name:   m.state.Name,
			Server: restapi.ServerState{State: election.StateUnknown, Writable: pgstate.No},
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
