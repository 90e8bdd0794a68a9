package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// A standby with an archive reads that whenever it does not stream, also while a walreceiver tries to connect (row D-39).
func TestWhatAStandbyIsFedBy(t *testing.T) {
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
			t.Errorf("receiver %q, restore_command %q: %q, want %q", c.receiver, c.restore, got, c.want)
		}
	}
}

// Scripts hear of each reload that somebody asks for, whether the files changed or not (row H-213).
func TestScriptsHearOfAReload(t *testing.T) {
	a := idle(t, Options{})
	f := &a.facts
	f.Local.Server, f.Local.Role = election.ServerRunning, election.RoleStandby
	if got := f.reloaded(false); got != nil {
		t.Errorf("nothing changed, and nobody asked: %v", got)
	}
	a.opt.Reload = func() (*config.Config, error) { return f.cfg, nil }
	if err := a.ReloadNow(); err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{"[{on_reload replica}]", "[]"} {
		if got := fmt.Sprint(f.reloaded(false)); got != want {
			t.Errorf("look %d after a reload: %s, want %s", i+1, got, want)
		}
	}
	f.Policy.StandbyCluster, f.Own = true, election.Own{Revision: 1}
	if got := fmt.Sprint(f.reloaded(true)); got != "[{on_reload standby_leader}]" {
		t.Errorf("the leader of a standby cluster: %s", got)
	}
}

// A history that is written anew says why and when, as the server's own file does (row D-71).
func TestTheHistoryIsThatOfTheServersFile(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "data", "pg_wal"), 0o700); err != nil {
		t.Fatal(err)
	}
	file, made := filepath.Join(dir, "data", "pg_wal", "00000003.history"), time.Now().Add(-time.Hour)
	if err := os.WriteFile(file, []byte("1\t0/3000000\tbefore 2026-01-02 03:04:05+00\n2\t0/5000000\tno recovery target specified\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(file, made, made); err != nil {
		t.Fatal(err)
	}
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(dir, "data"), StateDir: dir}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	rows, err := (&server{pg: pg, facts: &facts{Facts: new(member.Facts)}}).History(&election.View{Local: election.Local{Timeline: 3}, Self: election.Self{Name: "a"}})
	if err != nil || len(rows) != 2 || rows[0].Reason != "before 2026-01-02 03:04:05+00" || rows[1].Reason != "no recovery target specified" || rows[1].NewLeader != "a" {
		t.Fatalf("%+v, %v", rows, err)
	}
	if at, err := time.Parse(time.RFC3339, rows[1].Timestamp); err != nil || at.Sub(made).Abs() > time.Second {
		t.Errorf("the last change was at %s, not at %s", rows[1].Timestamp, made)
	}
}

func TestABootstrapByAMethodHasItsOwnStates(t *testing.T) {
	failed := election.Results{{Kind: election.JobBootstrap, Err: "no backup"}}
	for _, c := range []struct {
		method  string
		doing   election.MemberState
		server  election.ServerState
		results election.Results
		want    election.MemberState
	}{
		{initdbMethod, election.StateInitializing, election.ServerDown, nil, "initializing new cluster"},
		{initdbMethod, "", election.ServerDown, failed, "initdb failed"},
		{"pgbackrest", election.StateInitializing, election.ServerDown, nil, "running custom bootstrap script"},
		{"pgbackrest", election.StateInitializing, election.ServerStarting, nil, "starting after custom bootstrap"},
		{"pgbackrest", "", election.ServerDown, failed, "custom bootstrap failed"},
		{"pgbackrest", "", election.ServerRunning, nil, "running"},
	} {
		f := &idle(t, Options{}).facts
		f.cfg = &config.Config{Bootstrap: &config.Bootstrap{Method: c.method}}
		f.Doing, f.Local.Server, f.Results = c.doing, c.server, c.results
		if got := f.stateWord(); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
