package etcdserver

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
)

// Without the check, each of these faults ends the process with a panic, or ends Run with an error.
func TestRun_ReportsDamagedData(t *testing.T) {
	t.Parallel()
	cfg := configs(t, "a")[0]
	first := start(t, cfg)
	first.wait(t)
	put(t, cfg.ListenClient, "k", strings.Repeat("value", 5000))
	if err := first.stop(t); err != nil {
		t.Fatal(err)
	}
	database := filepath.Join(cfg.DataDir, "member", "snap", "db")
	logs, _ := filepath.Glob(filepath.Join(cfg.DataDir, "member", "wal", "*.wal"))
	headers := 2 * os.Getpagesize()
	for name, tt := range map[string]struct {
		path   string
		damage func([]byte) []byte
	}{
		"headers":   {database, func(b []byte) []byte { clear(b[:headers]); return b }},
		"pages":     {database, func(b []byte) []byte { clear(b[headers:]); return b }},
		"truncated": {database, func(b []byte) []byte { return b[:headers] }},
		"tiny":      {database, func(b []byte) []byte { return b[:100] }},
		"log":       {logs[0], func(b []byte) []byte { return bytes.Replace(b[:1<<20], []byte("value"), []byte("VALUE"), 1) }},
	} {
		intact, err := os.ReadFile(tt.path)
		if err = errors.Join(err, os.WriteFile(tt.path, tt.damage(bytes.Clone(intact)), 0o600)); err != nil {
			t.Fatal(err)
		}
		t.Log(name)
		r := start(t, cfg)
		r.awaitStatus(t, "has damaged data, and waits until "+cfg.DataDir+" is moved away")
		t.Log(*r.reported.Load())
		if err := errors.Join(r.stop(t), os.WriteFile(tt.path, intact, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	start(t, cfg).wait(t)
}

func TestCheckDatabase_MissingFileIsDamageAfterSnapshot(t *testing.T) {
	cfg := Config{DataDir: t.TempDir()}
	dir := filepath.Join(cfg.DataDir, "member", "snap")
	for _, step := range []struct {
		file    string
		damaged bool
	}{{"db", false}, {"1-2.snap", true}, {"2.snap.db", false}} {
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, step.file), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		if err, damaged := errors.AsType[*dcs.DamagedError](cfg.checkDatabase()); damaged != step.damaged {
			t.Errorf("with %s: got %v", step.file, err)
		}
	}
}
