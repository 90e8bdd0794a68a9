package agent

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// watchdogOf returns the watchdog settings for a leader lease with the given TTL (rows C-125 to C-128). As in Patroni,
// automatic mode uses the device only if the PostgreSQL user can write to it, so that a host is never reset
// unexpectedly.
func watchdogOf(c config.Watchdog, ttl time.Duration) fencer.Watchdog {
	if c.Mode == config.WatchdogOff || c.Mode == config.WatchdogAutomatic && unix.Access(c.Device, unix.W_OK) != nil {
		return fencer.Watchdog{}
	}
	margin := election.MarginFloor(ttl)
	timeout := ttl - max(c.SafetyMargin, margin)
	if c.SafetyMargin < 0 || timeout < ttl/2 {
		timeout = ttl / 2
	}
	return fencer.Watchdog{
		// Half of the margin is reserved for clock drift.
		Device: c.Device, Timeout: max(2*time.Second, timeout.Truncate(time.Second)), After: margin / 2,
		Testing: c.Driver == "testing",
	}
}

// fencerRequirements returns a function that describes the first requirement of c that the fencer does not meet, or
// returns "" if it meets all. armed means that the fencer holds a token, so the watchdog should be armed too. The
// result is nil if c requires nothing.
func fencerRequirements(c *config.Config) func(st fencer.State, armed bool) string {
	netFence, device := c.Pgha.NetworkFence == config.NetworkFenceRequired, ""
	if c.Watchdog.Mode == config.WatchdogRequired {
		device = c.Watchdog.Device
	}
	if !netFence && device == "" {
		return nil
	}
	return func(st fencer.State, armed bool) string {
		if netFence && !st.NetFence.Available() {
			return "its fencer cannot set up the network fence (pgha.network_fence: required)"
		}
		if device == "" || st.Policy == fencer.PolicyObserve {
			return ""
		}
		if err := unix.Access(device, unix.W_OK); err != nil {
			return fmt.Sprintf("its operating system user cannot write to %s: %v (watchdog.mode: required)",
				device, err)
		}
		if armed && !st.Watchdog {
			return fmt.Sprintf("its fencer could not arm %s; see the fencer's log (watchdog.mode: required)", device)
		}
		return ""
	}
}
