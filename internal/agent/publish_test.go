package agent

import (
	"testing"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// A standby with restore_command reads the archive whenever it is not streaming, including while its WAL receiver is
// connecting (row D-39).
func TestReplicationState_StreamingOrArchiveRecovery(t *testing.T) {
	for _, c := range []struct {
		receiver, restore, want string
	}{
		{"streaming", "", "streaming"},
		{"streaming", "cp", "streaming"},
		{"waiting", "cp", "in archive recovery"},
		{"", "cp", "in archive recovery"},
		{"waiting", "", ""},
		{"", "", ""},
	} {
		o := postgres.Observation{RestoreCommand: c.restore}
		if c.receiver != "" {
			o.WalReceiver = &postgres.WalReceiver{Status: c.receiver}
		}
		if got := replicationState(o); got != c.want {
			t.Errorf("receiver %q, restore_command %q: got %q, want %q", c.receiver, c.restore, got, c.want)
		}
	}
}

func TestPublishedState_CustomBootstrap(t *testing.T) {
	failed := election.Results{{Kind: election.JobBootstrap, Err: "no backup"}}
	for _, c := range []struct {
		method  string
		doing   election.MemberState
		server  election.ServerState
		results election.Results
		want    election.MemberState
	}{
		{server.InitdbMethod, election.StateInitializing, election.ServerDown, nil, "initializing new cluster"},
		{server.InitdbMethod, "", election.ServerDown, failed, "initdb failed"},
		{"pgbackrest", election.StateInitializing, election.ServerDown, nil, "running custom bootstrap script"},
		{"pgbackrest", election.StateInitializing, election.ServerStarting, nil, "starting after custom bootstrap"},
		{"pgbackrest", "", election.ServerDown, failed, "custom bootstrap failed"},
		{"pgbackrest", "", election.ServerRunning, nil, "running"},
	} {
		f := &newIdleAgent(t, Options{}).facts
		f.Config = &config.Config{Bootstrap: &config.Bootstrap{Method: c.method}}
		f.Doing, f.Local.Server, f.Results = c.doing, c.server, c.results
		if got := publishedState(f); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestPendingReasons_HidePrivateValues(t *testing.T) {
	o := postgres.Observation{PendingRestart: []postgres.PendingSetting{
		{Name: "vault.salt", Current: "old", New: "new"}, {Name: "max_connections", Current: "100", New: "200"},
	}}
	for private, want := range map[bool]string{false: "new", true: "<secret>"} {
		if _, got := pendingReasons(o, private); got["vault.salt"].New != want || got["max_connections"].New != "200" {
			t.Errorf("private %t: got %v", private, got)
		}
	}
}
