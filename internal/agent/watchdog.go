package agent

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// watchdogOf is the device that a leader lease comes with (rows C-125 to C-128). Like Patroni, pgha takes one unasked only where the
// PostgreSQL user was given it: a machine that resets itself is to surprise nobody.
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
		// Half the margin is left to clocks that run apart.
		Device: c.Device, Timeout: max(2*time.Second, timeout.Truncate(time.Second)), After: margin / 2, Testing: c.Driver == "testing",
	}
}

// fencerLacks says what this configuration insists on and a fencer does not have; armed: it holds a token, with all that belongs to one.
// Nil: it insists on nothing.
func fencerLacks(c *config.Config) func(st fencer.State, armed bool) string {
	wire, device := c.Pgha.WireFence == config.WireFenceRequired, ""
	if c.Watchdog.Mode == config.WatchdogRequired {
		device = c.Watchdog.Device
	}
	if !wire && device == "" {
		return nil
	}
	return func(st fencer.State, armed bool) string {
		if wire && !st.Wire.Works() {
			return "its fencer cannot close the wire (pgha.network_fence: required)"
		}
		if device == "" || st.Policy == fencer.PolicyObserve {
			return ""
		}
		if err := unix.Access(device, unix.W_OK); err != nil {
			return fmt.Sprintf("its user may not write to %s: %v (watchdog.mode: required)", device, err)
		}
		if armed && !st.Watchdog {
			return fmt.Sprintf("its fencer could not arm %s, and says why in its log (watchdog.mode: required)", device)
		}
		return ""
	}
}
