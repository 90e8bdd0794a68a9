package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }

func controldata(t *testing.T, dataDir string) string {
	t.Helper()
	return pgtest.Run(t, filepath.Join(pgtest.BinDir(t), "pg_controldata"), "-D", dataDir)
}

func TestReadControl_MatchesPgControldata(t *testing.T) {
	t.Parallel()
	pg := pgtest.Start(t, "max_connections=37", "max_worker_processes=9", "max_wal_senders=7",
		"max_prepared_transactions=3", "max_locks_per_transaction=71", "track_commit_timestamp=on", "wal_level=logical")
	check := func() ControlData {
		t.Helper()
		c, err := ReadControl(pg.DataDir)
		if err != nil {
			t.Fatal(err)
		}
		if printed, err := ParseControldata(controldata(t, pg.DataDir), ""); err != nil || printed != c {
			t.Errorf("got %+v\npg_controldata reports %+v, %v", c, printed, err)
		}
		return c
	}
	if c := check(); c.State != InProduction || c.MaxConnections != 37 {
		t.Errorf("%+v", c)
	}
	pg.Stop()
	if c := check(); c.State != ShutDown {
		t.Errorf("%+v", c)
	}
	if err := os.WriteFile(filepath.Join(pg.DataDir, "standby.signal"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	pg.Restart(t)
	pg.SQL(t, "CHECKPOINT")
	if c := check(); c.State != InArchiveRecovery {
		t.Errorf("%+v", c)
	}
	pg.Stop()
	if c := check(); c.State != ShutDownInRecovery || c.MinRecoveryEnd == 0 {
		t.Errorf("%+v", c)
	}
}

// This test does not use pg_controldata, so it needs only the server binary of a PostgreSQL version.
func TestReadControl_ReturnsSettingsOfLastRun(t *testing.T) {
	t.Parallel()
	pg := pgtest.Start(t, "max_connections=41", "max_worker_processes=11", "max_wal_senders=6",
		"max_prepared_transactions=4", "max_locks_per_transaction=73", "track_commit_timestamp=on", "wal_level=logical")
	id := pg.SQL(t, "SELECT system_identifier FROM pg_control_system()")
	pg.Stop()
	c, err := ReadControl(pg.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	if end, err := ShutdownCheckpointEnd(filepath.Join(pg.DataDir, "pg_wal"), c); err != nil || end <= c.Checkpoint {
		t.Errorf("shutdown checkpoint at %s ends at %s: %v", c.Checkpoint, end, err)
	}
	want := ControlData{
		SystemID: c.SystemID, State: ShutDown, Checkpoint: c.Checkpoint, Redo: c.Checkpoint, Timeline: 1, WALLogHints: true,
		MaxConnections: 41, MaxWorkerProcesses: 11, MaxWALSenders: 6, MaxPreparedXacts: 4, MaxLocksPerXact: 73,
		WALBlockSize: 8192, WALSegmentSize: 16 << 20, DataChecksums: true,
	}
	if fmt.Sprint(int64(c.SystemID)) != id || c != want {
		t.Errorf("system %s\n got %+v\nwant %+v", id, c, want)
	}
}

func TestReadControl_RejectsCorruptFile(t *testing.T) {
	t.Parallel()
	pg := pgtest.Start(t)
	path := filepath.Join(pg.DataDir, "global", "pg_control")
	pg.Stop()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func([]byte) []byte{
		"flipped bit":     func(b []byte) []byte { b[ctlCheckpoint] ^= 1; return b },
		"torn":            func(b []byte) []byte { clear(b[128:]); return b },
		"short":           func(b []byte) []byte { return b[:200] },
		"empty":           func([]byte) []byte { return nil },
		"unknown version": func(b []byte) []byte { binary.LittleEndian.PutUint32(b[ctlVersion:], 9900); return b },
	} {
		changed := change(append([]byte(nil), b...))
		if err := os.WriteFile(path, changed, 0o600); err != nil {
			t.Fatal(err)
		}
		if c, err := ReadControl(pg.DataDir); !errors.Is(err, ErrControl) {
			t.Errorf("%s: %+v, %v", name, c, err)
		}
	}
}

// A field that a newer version renames or formats differently must not be read as zero.
func TestParseControldata_RejectsChangedField(t *testing.T) {
	t.Parallel()
	pg := pgtest.Start(t)
	pg.Stop()
	text := controldata(t, pg.DataDir)
	want, err := ParseControldata(text, "")
	if err != nil {
		t.Fatal(err)
	}
	needed := 0
	for line := range strings.Lines(text) {
		label, _, _ := strings.Cut(line, ":")
		got, errRenamed := ParseControldata(strings.Replace(text, line, "new "+line, 1), "")
		other, errValue := ParseControldata(strings.Replace(text, line, label+": new\n", 1), "")
		if errRenamed == nil && got != want || errValue == nil && other != want {
			t.Errorf("%s: got %+v and %+v", label, got, other)
		}
		if errRenamed != nil && errValue != nil {
			needed++
		}
	}
	if fields := reflect.TypeFor[ControlData]().NumField(); needed != fields {
		t.Errorf("%d lines are required, want %d", needed, fields)
	}
}

func FuzzParseControl_NeverPanics(f *testing.F) {
	seed := make([]byte, ctlMaxSize)
	binary.LittleEndian.PutUint32(seed[ctlVersion:], 1300)
	f.Add(seed)
	f.Add([]byte("short"))
	f.Fuzz(func(_ *testing.T, b []byte) { _, _ = parseControl(b) })
}
