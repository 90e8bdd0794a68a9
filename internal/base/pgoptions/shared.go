package pgoptions

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
)

// Shared is a parameter that must be the same, or nearly so, on a primary and its standbys. It comes only from the
// cluster's configuration, and has a default and a minimum (rows C-173 to C-184).
type Shared struct {
	Name, Default string
	// Argument is set if it is also passed on the server's command line, which overrides ALTER SYSTEM.
	Argument bool
	check    func(string) (string, error)
}

// MaxLocks is the only shared parameter whose default depends on the version of PostgreSQL.
const MaxLocks = "max_locks_per_transaction"

// DefaultFor returns the default for a major version. From version 19, a lock table of the same nominal size holds half
// as many locks, and PostgreSQL's default has doubled.
func (s Shared) DefaultFor(major int) string {
	if s.Name == MaxLocks && major >= 19 {
		return "128"
	}
	return s.Default
}

// SharedSettings returns all shared parameters.
func SharedSettings() []Shared {
	return []Shared{
		{"wal_level", "replica", true, walLevel},
		{"hot_standby", "on", true, mustBeOn},
		{"max_connections", "100", true, atLeast(25)},
		{"max_wal_senders", "10", true, atLeast(3)},
		{"wal_keep_size", "128MB", false, megabytes(16)},
		{"max_prepared_transactions", "0", true, atLeast(0)},
		{MaxLocks, "64", true, atLeast(32)},
		{"track_commit_timestamp", "off", true, onOrOff},
		{"max_replication_slots", "10", true, atLeast(4)},
		{"max_worker_processes", "8", true, atLeast(2)},
		{"wal_log_hints", "on", true, onOrOff},
	}
}

// Value normalizes a given value. For an invalid one it returns the default and an error that describes the valid
// values.
func (s Shared) Value(given string) (string, error) {
	v, err := s.check(strings.TrimSpace(given))
	if err != nil {
		return s.Default, err
	}
	return v, nil
}

func walLevel(s string) (string, error) {
	switch strings.ToLower(s) {
	case "hot_standby", "replica":
		return "replica", nil
	case "logical":
		return "logical", nil
	default:
		return "", errors.New("expected replica or logical")
	}
}

func onOrOff(s string) (string, error) {
	switch on, err := ParseBool(s); {
	case err != nil:
		return "", errors.New("expected on or off")
	case on:
		return "on", nil
	}
	return "off", nil
}

func mustBeOn(s string) (string, error) {
	if on, err := ParseBool(s); err != nil || !on {
		return "", errors.New("expected on")
	}
	return "on", nil
}

// maxBackends is PostgreSQL's limit for parameters that are sized by the number of backends.
const maxBackends = 262143

func atLeast(least int64) func(string) (string, error) {
	return func(s string) (string, error) {
		n, err := strconv.ParseInt(s, 10, 64)
		if err != nil || n < least || n > maxBackends {
			return "", fmt.Errorf("expected a number from %d to %d", least, maxBackends)
		}
		return strconv.FormatInt(n, 10), nil
	}
}

// megabytes checks a size whose default unit is megabytes.
func megabytes(least int64) func(string) (string, error) {
	return func(s string) (string, error) {
		n, err := ParseBytes(s, 1<<20)
		if err != nil || n < least<<20 || n > math.MaxInt32<<20 {
			return "", fmt.Errorf("expected at least %dMB", least)
		}
		return strconv.FormatInt((n+1<<20-1)>>20, 10) + "MB", nil
	}
}
