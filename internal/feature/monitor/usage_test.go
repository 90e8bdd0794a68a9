package monitor

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestSlots_RetainedWAL(t *testing.T) {
	state := &api.State{Server: api.ServerState{Responding: true, Location: 1000, Slots: []pgstate.Slot{
		{Name: "b", Physical: true, Active: true, RestartLSN: 900},
		{Name: "cdc", RestartLSN: 100},
		{Name: "lost", Physical: true, RestartLSN: 1, WALStatus: "lost"},
		{Name: "unused", Physical: true},
	}}}
	want := []api.SlotUsage{
		{Name: "b", Active: true, RetainedBytes: 100},
		{Name: "cdc", Logical: true, RetainedBytes: 900},
		{Name: "lost", Lost: true},
		{Name: "unused"},
	}
	if got := slots(state); !slices.Equal(got, want) {
		t.Errorf("slots = %+v, want %+v", got, want)
	}
}

func TestVolumes_WALOnlyIfSeparate(t *testing.T) {
	pgtest.NeedSystem(t)
	data, wal := t.TempDir(), t.TempDir()
	pgtest.MountTmpfs(t, data, "4m")
	pgtest.MountTmpfs(t, wal, "2m")
	dir := filepath.Join(data, "pg", "data")
	check := func(what string, err error, want ...api.Volume) {
		t.Helper()
		if got := volumes(dir); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: volumes = %+v, want %+v (%v)", what, got, want, err)
		}
	}
	first := api.Volume{Name: "data", SizeBytes: 4 << 20, FreeBytes: 4 << 20}
	check("no data directory", nil, first)
	check("one file system", os.MkdirAll(filepath.Join(dir, "pg_wal"), 0o700), first)
	check("no pg_wal", os.Remove(filepath.Join(dir, "pg_wal")), first)
	second := api.Volume{Name: "wal", SizeBytes: 2 << 20, FreeBytes: 2 << 20}
	check("two file systems", os.Symlink(wal, filepath.Join(dir, "pg_wal")), first, second)
	second.FreeBytes = 1 << 20
	check("half full", os.WriteFile(filepath.Join(wal, "segment"), make([]byte, 1<<20), 0o600), first, second)
	if v, _ := (&api.Usage{Volumes: volumes(dir)}).Fullest(); v.Name != "wal" || v.UsedRatio() != 0.5 {
		t.Errorf("fullest volume = %+v", v)
	}
}

func TestCollector_ExportsOnlyRecentSamples(t *testing.T) {
	var last *api.Usage
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(usageCollector(func() *api.Usage { return last }))
	gather := func() (out []string) {
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			out = append(out, fmt.Sprint(f.GetName(), " ", f.GetMetric()[0].GetGauge().GetValue()))
		}
		return out
	}
	if got := gather(); got != nil {
		t.Errorf("before the first sample: %q", got)
	}
	last = &api.Usage{
		SampledAt: time.Now(), Volumes: []api.Volume{{Name: "data", SizeBytes: 9, FreeBytes: 2}}, ArchiveWaitingBytes: 1,
		Slots: []api.SlotUsage{{Name: "b", RetainedBytes: 5}}, Lag: &api.Lag{Bytes: 3, Seconds: 4},
	}
	want := []string{
		"pgha_archive_waiting_wal_bytes 1", "pgha_disk_free_bytes 2", "pgha_disk_size_bytes 9",
		"pgha_replication_lag_bytes 3", "pgha_replication_lag_seconds 4", "pgha_slot_retained_wal_bytes 5",
	}
	if got := gather(); !slices.Equal(got, want) {
		t.Errorf("metrics = %q, want %q", got, want)
	}
	last.SampledAt = last.SampledAt.Add(-2 * maxSampleAge)
	if got := gather(); got != nil {
		t.Errorf("old sample: %q", got)
	}
}
