package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

func TestClassify(t *testing.T) {
	for _, tc := range []struct {
		err  error
		want election.FailureClass
	}{
		{errors.New("unknown"), election.ClassOther},
		{&os.PathError{Op: "write", Err: syscall.ENOSPC}, election.ClassEnv},
		{&os.PathError{Op: "write", Err: syscall.EDQUOT}, election.ClassEnv},
		{&os.PathError{Op: "open", Err: syscall.EROFS}, election.ClassEnv},
		{fmt.Errorf("rewind: %w", context.Canceled), election.ClassCanceled},
		{fmt.Errorf("clone: void the own vote: %w", dcs.ErrUnavailable), election.ClassStore},
		{fmt.Errorf("clone: void the own vote: %w", dcs.ErrUnknownOutcome), election.ClassStore},
		{fmt.Errorf("could not clone: %w", classified{election.ClassPeer, dcs.ErrUnavailable}), election.ClassPeer},
	} {
		if got := Classify(tc.err); got != tc.want {
			t.Errorf("%v: %q, want %q", tc.err, got, tc.want)
		}
	}
}

// A rewritten history has the reasons and times from the server's history file (row D-71).
func TestHistory_MatchesHistoryFile(t *testing.T) {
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
	rows, err := (&Server{pg: pg, facts: &Facts{Facts: new(member.Facts)}}).History(&election.View{Local: election.Local{Timeline: 3}, Self: election.Self{Name: "a"}})
	if err != nil || len(rows) != 2 || rows[0].Reason != "before 2026-01-02 03:04:05+00" || rows[1].Reason != "no recovery target specified" || rows[1].NewLeader != "a" {
		t.Fatalf("%+v, %v", rows, err)
	}
	if at, err := time.Parse(time.RFC3339, rows[1].Timestamp); err != nil || at.Sub(made).Abs() > time.Second {
		t.Errorf("the last change was at %s, not at %s", rows[1].Timestamp, made)
	}
}
