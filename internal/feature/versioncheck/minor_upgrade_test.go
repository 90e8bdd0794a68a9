package versioncheck

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/restapi"
)

func TestWatcher_FollowsBinaryAndServer(t *testing.T) {
	running := 0
	binary := filepath.Join(t.TempDir(), "postgres")
	w := upgradeWatcher{Binary: func() string { return binary }, Running: func() int { return running }}
	const pending = "PostgreSQL 15.20 is installed, but 15.18 is still running: " +
		"install it on all members, then run pghactl restart main --rolling --upgraded"
	for _, step := range []struct {
		name, install string
		running       int
		want          string
	}{
		{name: "no binary", running: 150018},
		{name: "same version", install: "15.18 (Debian 15.18-0+deb12u1)", running: 150018},
		{name: "upgraded", install: "15.20 (Debian 15.20-1)", running: 150018, want: pending},
		{name: "stopped"},
		{name: "restarted", running: 150020},
		{name: "older binary", install: "15.4", running: 150020},
		{name: "other major version", install: "16.1", running: 150020},
		{name: "no minor version", install: "18beta1", running: 180000},
	} {
		if step.install != "" { // by renaming, as a package manager does
			script := "#!/bin/sh\necho 'postgres (PostgreSQL) " + step.install + "'\n"
			err := errors.Join(pgtest.WriteProgram(binary+".new", []byte(script)), os.Rename(binary+".new", binary))
			if err != nil {
				t.Fatal(err)
			}
		}
		running = step.running
		var got []string
		for _, p := range w.check(t.Context(), feature.State{Name: "b", Scope: "main"}) {
			got = append(got, p.Summary+": "+p.Remedy)
		}
		if strings.Join(got, "\n") != step.want {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}
}

// The files of a server that rejects the agent show 18, which is not 18.0.
func TestRunningVersion_UnknownWithoutLogin(t *testing.T) {
	server := restapi.ServerState{Responding: true, Version: 180000}
	if got := runningVersion(server); got != 0 {
		t.Errorf("from the files: got %d, want 0", got)
	}
	server.StartTime = time.Now()
	if got := runningVersion(server); got != 180000 {
		t.Errorf("from a query: got %d, want 180000", got)
	}
}
