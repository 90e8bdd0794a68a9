package standin

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// postmaster is all that a stand-in inspects of a server: a process in a data directory, and its PID file.
type postmaster struct{ *exec.Cmd }

func startPostmaster(t *testing.T) postmaster {
	t.Helper()
	p := postmaster{exec.Command("cat")}
	p.Dir = t.TempDir()
	_, err := p.StdinPipe() // the process ends with this one, and so does its stand-in
	must(t, err)
	must(t, p.Start())
	t.Cleanup(p.kill)
	p.setStatus(t, "ready")
	return p
}

func (p postmaster) kill() {
	_ = p.Process.Kill()
	_ = p.Wait()
}

func (p postmaster) setStatus(t *testing.T, status string) {
	t.Helper()
	p.write(t, "postmaster.pid", fmt.Sprintf("%d\n%s\n0\n5432\n%[2]s\n*\n0 0\n%s\n", p.Process.Pid, p.Dir, status))
}

func (p postmaster) write(t *testing.T, name, text string) {
	t.Helper()
	must(t, os.WriteFile(filepath.Join(p.Dir, name), []byte(text), 0o600))
}

// asLeader returns the update of a leader whose lease outlasts the test.
func (p postmaster) asLeader() update {
	now := fencer.Now()
	return update{
		State: api.State{
			Name: "a", LeaderRevision: 7, TTL: time.Hour, ViewUntil: now + time.Hour,
			View:   api.ViewState{Leader: "a"},
			Fencer: api.FencerState{Postmaster: p.Process.Pid},
			Server: api.ServerState{
				ObservedAt: now, State: election.StateRunning, Role: api.RolePrimary,
				Responding: true, Writable: pgstate.Yes,
			},
		},
		Permit: lease.Permit{Lease: election.LeaderLease{Revision: 7, Sent: now}, Until: now + time.Hour},
	}
}

func TestMember_ObsoleteLeaderIsNotReported(t *testing.T) {
	for name, change := range map[string]func(*testing.T, postmaster, *update){
		"permit expired": func(_ *testing.T, _ postmaster, u *update) { u.Permit.Until = fencer.Now() },
		"no permit":      func(_ *testing.T, _ postmaster, u *update) { u.Permit = lease.Permit{} },
		"another server": func(_ *testing.T, _ postmaster, u *update) { u.State.Fencer.Postmaster++ },
		"server killed":  func(_ *testing.T, p postmaster, _ *update) { p.kill() },
		"shutting down":  func(t *testing.T, p postmaster, _ *update) { p.setStatus(t, "stopping") },
		"empty PID file": func(t *testing.T, p postmaster, _ *update) { p.write(t, "postmaster.pid", "") },
		"demoted":        func(t *testing.T, p postmaster, _ *update) { p.write(t, "standby.signal", "") },
	} {
		t.Run(name, func(t *testing.T) {
			p := startPostmaster(t)
			u := p.asLeader()
			if got := newMember(u, p.Dir).LeaderUntil(); got != u.Permit.Until {
				t.Fatalf("before the change: leader until %s, want %s", got, u.Permit.Until)
			}
			change(t, p, &u)
			m := newMember(u, p.Dir)
			server := m.State().Server
			if m.LeaderUntil() != 0 || server.State != election.StateUnknown || server.Writable != pgstate.No {
				t.Errorf("leader until %s with server %+v", m.LeaderUntil(), server)
			}
		})
	}
}

func TestMember_StandbyIsReportedUntilTTLOrPromotion(t *testing.T) {
	p := startPostmaster(t)
	p.write(t, "standby.signal", "")
	u := update{State: p.asLeader().State}
	u.State.LeaderRevision = 0
	u.State.Server.Role = api.RoleReplica
	m := newMember(u, p.Dir)
	if m.State().Server.State != election.StateRunning || m.LeaderUntil() != 0 {
		t.Fatalf("leader until %s with server %+v", m.LeaderUntil(), m.State().Server)
	}
	u.State.Server.ObservedAt -= u.State.TTL
	if newMember(u, p.Dir).current() {
		t.Error("an observation as old as ttl is reported")
	}
	must(t, os.Remove(filepath.Join(p.Dir, "standby.signal")))
	if m.current() {
		t.Error("a promoted server is reported as a standby")
	}
}

func TestMember_VotersExtendLeadershipUpToPermit(t *testing.T) {
	p := startPostmaster(t)
	u := p.asLeader()
	u.Permit.FailoverTimeout = 3 * time.Second
	u.Permit.Sets = []election.VoterSet{{Voters: []pgstate.Voter{{Name: "b"}}, Wait: 1, Quorum: 1}}
	m := newMember(u, p.Dir)
	initial := m.LeaderUntil()
	later := u.Permit.Lease.Sent + time.Minute
	for _, step := range []struct {
		name, from string
		revision   int64
		at, want   election.Instant
	}{
		{"not a voter", "c", 7, later, initial},
		{"earlier leader key", "b", 6, later, initial},
		{"voter", "b", 7, later, initial + time.Minute},
		{"end of the permit", "b", 7, u.Permit.Until, u.Permit.Until},
	} {
		m.Heartbeat(step.from, step.revision, step.at)
		if got := m.LeaderUntil(); got != step.want {
			t.Errorf("%s: leader until %s, want %s", step.name, got, step.want)
		}
	}
}
