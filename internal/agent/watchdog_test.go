package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

func TestWatchdogOf_TimeoutFitsLease(t *testing.T) {
	device := filepath.Join(t.TempDir(), "watchdog")
	if err := os.WriteFile(device, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		ttl, margin, want time.Duration
	}{
		{30, 5, 25}, {20, 5, 15}, {30, -1, 15}, {10, 5, 5}, {10, 0, 8}, {5, 5, 2}, {3, 5, 2},
	} {
		ttl := test.ttl * time.Second
		got := watchdogOf(config.Watchdog{
			Mode: config.WatchdogAutomatic, Device: device, SafetyMargin: test.margin * time.Second,
		}, ttl)
		if got.Timeout != test.want*time.Second || got.Device != device {
			t.Errorf("ttl %s, margin %d: got %+v, want a timeout of %d s", ttl, test.margin, got, test.want)
		}
		// Otherwise no keepalive after a renewal could arrive in time, and the host would be reset despite a valid
		// lease.
		margin := election.MarginFloor(ttl)
		if late := ttl - margin + got.After - got.Timeout; late < 100*time.Millisecond {
			t.Errorf("ttl %s, margin %d: a renewal slower than %s would reset the host", ttl, test.margin, late)
		}
		if got.After >= margin {
			t.Errorf("ttl %s: host is reset %s after the deadline, when another member may already be the leader", ttl,
				got.After)
		}
	}
	for name, c := range map[string]config.Watchdog{
		"off":                 {Mode: config.WatchdogOff, Device: device},
		"inaccessible device": {Mode: config.WatchdogAutomatic, Device: device + "1"},
	} {
		if got := watchdogOf(c, 10*time.Second); got != (fencer.Watchdog{}) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestFencerRequirements_ReportsUnmetRequirement(t *testing.T) {
	device := filepath.Join(t.TempDir(), "watchdog")
	if err := os.WriteFile(device, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	required := &config.Config{Watchdog: config.Watchdog{Mode: config.WatchdogRequired, Device: device}}
	missing := &config.Config{Watchdog: config.Watchdog{Mode: config.WatchdogRequired, Device: device + "1"}}
	netFence := &config.Config{Pgha: config.Pgha{NetworkFence: config.NetworkFenceRequired}}
	for _, test := range []struct {
		name  string
		c     *config.Config
		st    fencer.State
		armed bool
		want  string
	}{
		{"device exists", required, fencer.State{}, false, ""},
		{"watchdog armed", required, fencer.State{Watchdog: true}, true, ""},
		{"watchdog not armed", required, fencer.State{}, true, "could not arm"},
		{"watchdog not armed while paused", required, fencer.State{Policy: fencer.PolicyObserve}, true, ""},
		{"device missing", missing, fencer.State{}, false, "no such file"},
		{"network fence failed", netFence, fencer.State{NetFence: fencer.NetFenceFailed}, false, "network_fence"},
		{"network fence ready", netFence, fencer.State{NetFence: fencer.NetFenceReady}, true, ""},
	} {
		if got := fencerRequirements(test.c)(test.st, test.armed); !strings.Contains(got, test.want) ||
			got != "" && test.want == "" {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
	if fencerRequirements(&config.Config{}) != nil {
		t.Error("got a check although the configuration requires nothing")
	}
}
