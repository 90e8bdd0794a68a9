package postgres

import (
	"maps"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// CanStart detects startup failures in advance without disturbing the running server.
func TestCanStart_PredictsStartupFailures(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	incarnation := n.sql("SELECT pg_postmaster_start_time()")
	older, silent := filepath.Join(pgtest.Dir(t), "postgres"), filepath.Join(pgtest.Dir(t), "postgres")
	for path, text := range map[string]string{older: "echo 'postgres (PostgreSQL) 13.1'", silent: "test \"$1\" != --version || exec " + n.bin("postgres") + " --version"} {
		if err := pgtest.WriteProgram(path, []byte("#!/bin/sh\n"+text+"\n")); err != nil {
			t.Fatal(err)
		}
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	for _, tc := range []struct {
		name       string
		parameters map[string]string
		change     func(*Options)
		wantText   string // empty if the server would start
	}{
		{name: "nothing changed"},
		{name: "existing library", parameters: map[string]string{"shared_preload_libraries": "pg_prewarm"}},
		{name: "missing library", parameters: map[string]string{"shared_preload_libraries": "nosuch"}, wantText: `could not access file "nosuch"`},
		{name: "no certificate", parameters: map[string]string{"ssl": "on"}, wantText: "could not load server certificate"},
		{name: "too much shared memory", parameters: map[string]string{"shared_buffers": "8000GB"}, wantText: "shared_buffers"},
		{name: "binaries of a different version", change: func(o *Options) { o.BinNames = map[string]string{"postgres": older} }, wantText: "is version 13: point postgresql.bin_dir at version "},
		{name: "binary without output", change: func(o *Options) { o.BinNames = map[string]string{"postgres": silent} }},
		{name: "port in use", change: func(o *Options) { o.Port = taken.Addr().(*net.TCPAddr).Port }, wantText: "address already in use"},
		{name: "non-local address", change: func(o *Options) { o.ListenAddresses = "192.0.2.1" }, wantText: "postgresql.listen"},
		{name: "one of two addresses", change: func(o *Options) { o.ListenAddresses = "192.0.2.1,127.0.0.1" }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			opt := n.opt
			if tc.change != nil {
				tc.change(&opt)
			}
			s, err := New(opt, zaptest.NewLogger(t))
			if err != nil {
				t.Fatal(err)
			}
			p := n.parameters()
			maps.Copy(p, tc.parameters)
			if opt.BinNames == nil {
				if _, err := s.WriteConfig(ConfigSpec{Parameters: p, HBA: testHBA}); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.CanStart(t.Context()); (err == nil) != (tc.wantText == "") || err != nil && !strings.Contains(err.Error(), tc.wantText) {
				t.Errorf("got %v, want %q", err, tc.wantText)
			}
		})
	}
	if now := n.sql("SELECT pg_postmaster_start_time()"); now != incarnation {
		t.Errorf("the server restarted: start time %s, was %s", now, incarnation)
	}
	if left, err := os.ReadDir(filepath.Join(n.opt.StateDir, "trial")); !os.IsNotExist(err) {
		t.Errorf("left behind: %v, %v", left, err)
	}
	b := newNode(t, "b")
	b.must(b.BaseBackup(t.Context(), n.source(), BackupOptions{}, nil))
	b.must(b.CanRewind(t.Context(), Source{Host: "127.0.0.1", Port: strconv.Itoa(n.Options().Port)}, true))
	n.sql("REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder")
	if err := b.CanRewind(t.Context(), n.source(), true); err == nil || !strings.Contains(err.Error(), "pg_read_binary_file(text)") || Classify(err) != ProblemRefused {
		t.Errorf("rewind role without a privilege: %v", err)
	}
}
