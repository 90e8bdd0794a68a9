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

func TestTheWatchdogFitsTheLease(t *testing.T) {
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
		got := watchdogOf(config.Watchdog{Mode: config.WatchdogAutomatic, Device: device, SafetyMargin: test.margin * time.Second}, ttl)
		if got.Timeout != test.want*time.Second || got.Device != device {
			t.Errorf("ttl %s, margin %d: %+v, want a timeout of %d s", ttl, test.margin, got, test.want)
		}
		// Else no write after a renewal could come early enough, and the machine would be reset under a lease that is kept.
		margin := election.MarginFloor(ttl)
		if late := ttl - margin + got.After - got.Timeout; late < 100*time.Millisecond {
			t.Errorf("ttl %s, margin %d: a renewal that takes longer than %s keeps no machine running", ttl, test.margin, late)
		}
		if got.After >= margin {
			t.Errorf("ttl %s: reset %s after the deadline, when another member may lead", ttl, got.After)
		}
	}
	for name, c := range map[string]config.Watchdog{
		"off": {Mode: config.WatchdogOff, Device: device}, "not given": {Mode: config.WatchdogAutomatic, Device: device + "1"},
	} {
		if got := watchdogOf(c, 10*time.Second); got != (fencer.Watchdog{}) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestWhatIsRequiredAndMissingKeepsAMemberFromLeading(t *testing.T) {
	device := filepath.Join(t.TempDir(), "watchdog")
	if err := os.WriteFile(device, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	dog := &config.Config{Watchdog: config.Watchdog{Mode: config.WatchdogRequired, Device: device}}
	gone := &config.Config{Watchdog: config.Watchdog{Mode: config.WatchdogRequired, Device: device + "1"}}
	wire := &config.Config{Pgha: config.Pgha{WireFence: config.WireFenceRequired}}
	for _, test := range []struct {
		name  string
		c     *config.Config
		st    fencer.State
		armed bool
		want  string
	}{
		{"the device is there", dog, fencer.State{}, false, ""},
		{"it was armed", dog, fencer.State{Watchdog: true}, true, ""},
		{"it was not", dog, fencer.State{}, true, "could not arm"},
		{"none is armed in a pause", dog, fencer.State{Policy: fencer.PolicyObserve}, true, ""},
		{"the device is missing", gone, fencer.State{}, false, "no such file"},
		{"the wire cannot be closed", wire, fencer.State{Wire: fencer.WireFailed}, false, "network_fence"},
		{"it can", wire, fencer.State{Wire: fencer.WireReady}, true, ""},
	} {
		if got := fencerLacks(test.c)(test.st, test.armed); !strings.Contains(got, test.want) || got != "" && test.want == "" {
			t.Errorf("%s: %q, want %q", test.name, got, test.want)
		}
	}
	if fencerLacks(&config.Config{}) != nil {
		t.Error("nothing is required, and the fencer is asked")
	}
}
