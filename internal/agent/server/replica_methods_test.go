package server

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// A backup newer than the cluster's recovery target produces clones that never start.
func TestReplicaMethods_BaseBackupFirstAfterUnusableClone(t *testing.T) {
	s := &Settings{Effective: config.EffectivePostgres{ReplicaMethods: []config.ReplicaMethod{{Name: "pgbackrest"}, {Name: config.BaseBackupMethod}}}}
	for class, want := range map[election.FailureClass]string{election.ClassPeer: "pgbackrest", election.ClassData: config.BaseBackupMethod} {
		v := &election.View{Results: election.Results{{Kind: election.JobClone, At: 1, Err: "failed", Class: class, Failures: 1}}}
		if got := s.replicaMethods(v, "leader"); got[0].Name != want || len(got) != 2 {
			t.Errorf("after a failure of class %s: got %v, want %s first", class, got, want)
		}
	}
}

// Debian's Patroni configuration clones with a script that is removed with the package.
func TestCloneMethodProblems_MissingProgram(t *testing.T) {
	gone := config.ReplicaMethod{Name: "pg_clonecluster", Method: config.Method{Command: "/nowhere/pg_clonecluster_patroni"}}
	s := &Settings{Effective: config.EffectivePostgres{ReplicaMethods: []config.ReplicaMethod{gone}}}
	if got := s.cloneMethodProblems(); len(got) != 1 || !strings.Contains(got[0].String(), "pg_clonecluster_patroni") || !strings.Contains(got[0].String(), "add basebackup") {
		t.Errorf("got %q", got)
	}
	s.Effective.ReplicaMethods = append(s.Effective.ReplicaMethods, config.ReplicaMethod{Name: config.BaseBackupMethod})
	if got := s.cloneMethodProblems(); got != nil {
		t.Errorf("with basebackup after it: got %q", got)
	}
}

// A keep_data method overwrites the data without preserving it.
func TestMayReuseData_OnlyIfNothingIsLost(t *testing.T) {
	marked := func(mark string) func(*replaced) error {
		return func(r *replaced) error {
			return os.WriteFile(filepath.Join(r.dir, "data.pgha/unfinished.json"), []byte(mark), 0o600)
		}
	}
	for name, row := range map[string]struct {
		change       func(*replaced)       // applied to a member whose data is redundant
		disk         func(*replaced) error // applied to its disk
		noKeepData   bool
		mayOverwrite bool
		fails        string
	}{
		"the leader has everything":                    {mayOverwrite: true},
		"method without keep_data":                     {noKeepData: true},
		"commits would be lost":                        {change: func(r *replaced) { r.lost.LostBytes = 10 }},
		"commits would be lost after a reinit request": {change: func(r *replaced) { r.lost.LostBytes = 10; r.reinit() }},
		"the data cannot be compared":                  {change: func(r *replaced) { r.compareErr = errBroken }},
		"no leader":                                    {change: func(r *replaced) { r.view.Store.Cluster.Leader = election.Leader{} }},
		"leader lost meanwhile":                        {change: func(r *replaced) { r.failAt = 1 }, fails: "broken"},
		"the source is another system":                 {change: func(r *replaced) { r.info["b"] = postgres.SourceInfo{SystemID: 43} }, fails: "has system identifier 43"},
		"the leader fails the page check":              {change: func(r *replaced) { r.checkErr = errBroken }, fails: "could not be checked"},
		"the local data is damaged":                    {change: func(r *replaced) { r.view.Local.Damage = "invalid page" }},
		"there is no data":                             {disk: func(r *replaced) error { return os.RemoveAll(filepath.Join(r.dir, "data")) }},
		"unfinished rewind":                            {disk: marked(`{"operation":"rewind"}`)},
		"unfinished rewind of redundant data":          {disk: marked(`{"operation":"rewind","redundant":true}`), mayOverwrite: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := toBeReplaced(t)
			r.nothingLost()
			if row.change != nil {
				row.change(r)
			}
			if row.disk != nil {
				if err := row.disk(r); err != nil {
					t.Fatal(err)
				}
			}
			m := config.ReplicaMethod{Name: "pgbackrest", Method: config.Method{KeepData: !row.noKeepData}}
			may, err := r.mayReuseData(t.Context(), r.view, postgres.Source{Name: "b"}, m)
			if (err != nil) != (row.fails != "") || err != nil && !strings.Contains(err.Error(), row.fails) {
				t.Errorf("got %v, want %q", err, row.fails)
			}
			if got := may && err == nil; got != row.mayOverwrite {
				t.Errorf("the method may overwrite the data: %t, want %t", got, row.mayOverwrite)
			}
		})
	}
}

// slowRepository is a BackupSource whose listing returns err after a delay.
type slowRepository struct {
	BackupSource
	delay time.Duration
	err   error
}

func (r slowRepository) NewCluster(ctx context.Context, _ postgres.Report) (postgres.Fill, error) {
	select {
	case <-time.After(r.delay):
		return nil, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestCanRestore_SlowListingDoesNotPreventBootstrap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &serverData{backups: slowRepository{delay: time.Minute}}
		ctx, cancel := context.WithTimeout(t.Context(), initCheck+time.Second)
		defer cancel()
		if err := s.canRestore(ctx); err != nil || ctx.Err() != nil {
			t.Errorf("got %v; the time for the claim: %v", err, ctx.Err())
		}
		empty := errors.New("no backup")
		s.backups = slowRepository{delay: time.Second, err: empty}
		if err := s.canRestore(t.Context()); !errors.Is(err, empty) {
			t.Errorf("got %v, want %v", err, empty)
		}
	})
}

// Regression: an adopted server first runs as a standby, so its pg_control still had the previous wal_log_hints.
func TestRewindObstacles_AdviseHintsOnlyIfDisabled(t *testing.T) {
	pgtest.NeedSystem(t)
	bin, data := pgtest.BinDir(t), filepath.Join(pgtest.Dir(t), "data")
	pgtest.Run(t, filepath.Join(bin, "initdb"), "--no-sync", "--data-checksums", data)
	pgtest.Run(t, filepath.Join(bin, "pg_checksums"), "--no-sync", "--disable", data)
	pg, err := postgres.New(postgres.Options{DataDir: data, BinDir: bin}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{`{}`: 0, `{"postgresql": {"parameters": {"wal_log_hints": false}}}`: 1} {
		dynamic, _, _ := config.ParseDynamic([]byte(text))
		set := &Settings{Effective: config.Effective(new(config.Config), dynamic)}
		if got := (&serverData{pg: pg, settings: func() *Settings { return set }}).rewindObstacles(); len(got) != want {
			t.Errorf("%s: got %v", text, got)
		}
	}
}
