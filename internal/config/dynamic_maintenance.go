package config

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// The keys of Maintenance in the section pgha.
const (
	keyAutoRestart       = "auto_restart"
	keyPrewarm           = "prewarm"
	keyLowDiskSwitchover = "low_disk_switchover"
)

// The default and the maximum of pgha.prewarm.
const (
	defaultPrewarm = 15 * time.Second
	maxPrewarm     = 90 * time.Second
)

// Maintenance holds the cluster settings for planned restarts and switchovers.
type Maintenance struct {
	// AutoRestart makes the leader roll out pending restarts (pgha.auto_restart).
	AutoRestart bool
	// Prewarm is how long a switchover's candidate may load the primary's cached pages (pgha.prewarm). Zero is off.
	Prewarm time.Duration
	// StayOnLowDisk keeps a primary that is running out of disk space the leader (pgha.low_disk_switchover: false).
	StayOnLowDisk bool
}

// maintenance reads Maintenance from the section pgha.
func (r *dynamicReader) maintenance(section map[string]any) Maintenance {
	boolean := func(key string, fallback bool) bool {
		if section[key] == nil {
			return fallback
		}
		b, err := pgoptions.ParseBool(textOf(section[key]))
		if err != nil {
			r.warn(join(pghaSection, key), "%s: expected true or false; using %t", describeAny(section[key]), fallback)
			return fallback
		}
		return b
	}
	return Maintenance{
		AutoRestart: boolean(keyAutoRestart, false), Prewarm: r.prewarm(section[keyPrewarm]),
		StayOnLowDisk: !boolean(keyLowDiskSwitchover, true),
	}
}

func (r *dynamicReader) prewarm(v any) time.Duration {
	if v == nil {
		return 0
	}
	limit, err := pgoptions.ParseDuration(textOf(v))
	if err == nil && limit >= 0 && limit <= maxPrewarm {
		return limit
	}
	switch on, err := pgoptions.ParseBool(textOf(v)); {
	case err != nil:
		r.warn(join(pghaSection, keyPrewarm), "%s: expected true, false or a time of up to %d s; using false",
			describeAny(v), seconds(maxPrewarm))
	case on:
		return defaultPrewarm
	}
	return 0
}
