package config

import (
	"encoding/json"
	"errors"
	"time"
)

// SyncMode is the value of synchronous_mode.
type SyncMode uint8

// The modes of C-150.
const (
	SyncOff SyncMode = iota
	SyncOn
	SyncQuorum
)

func (m SyncMode) String() string {
	switch m {
	case SyncOn:
		return "on"
	case SyncQuorum:
		return "quorum"
	default:
		return "off"
	}
}

// Dynamic is the cluster-wide configuration, the value of the key config (rows C-141 to C-169).
type Dynamic struct {
	// TTL is the duration of the leader lease. It is at least LoopWait + 2*RetryTimeout.
	TTL          time.Duration
	LoopWait     time.Duration
	RetryTimeout time.Duration
	// MaximumLagOnFailover excludes members with more lag from elections.
	MaximumLagOnFailover Bytes
	// CheckTimeline excludes members that have not reached the last leader's timeline.
	CheckTimeline bool
	// MaximumLagOnSyncnode is the lag above which a synchronous standby is replaced. Zero or less disables it.
	MaximumLagOnSyncnode Bytes
	// MaxTimelinesHistory limits the rows in the history key. Zero keeps all.
	MaxTimelinesHistory int
	// PrimaryStartTimeout is how long a failed primary may take to recover before a failover.
	PrimaryStartTimeout time.Duration
	// PrimaryStopTimeout is how long a clean shutdown of the primary may take in a synchronous mode. Zero means
	// pg_ctl_timeout (row C-149).
	PrimaryStopTimeout    time.Duration
	SynchronousMode       SyncMode
	SynchronousModeStrict bool
	// SynchronousNodeCount is at least 1.
	SynchronousNodeCount int
	FailsafeMode         bool
	Pause                bool
	// MemberSlotsTTL is how long the slot of an absent member is kept. Zero drops it immediately.
	MemberSlotsTTL time.Duration
	// Slots lists the permanent slots, sorted by name. IgnoreSlots matches the slots that pgha does not manage.
	Slots       []Slot
	IgnoreSlots []SlotPattern
	// StandbyCluster is nil in a normal cluster.
	StandbyCluster *StandbyCluster
	// StandbyUnclear is set if the section exists but names no source. No member is promoted in that case.
	StandbyUnclear bool
	// WrittenMode and WrittenFailsafe are the values as stored. If StandbyCluster is set, they apply only to a primary
	// that is still running because the section was added without pgha's checks.
	WrittenMode     SyncMode
	WrittenFailsafe bool
	// FailoverTimeout is how long the primary of a synchronous cluster must be unresponsive before its voters freeze
	// and vote (pgha.failover_timeout). It ranges from 300 ms to less than half of TTL.
	FailoverTimeout time.Duration
	// FailoverByTimeOnly disables quorum failover (pgha.failover_method: time). A successor then waits for the lease to
	// expire in every mode.
	FailoverByTimeOnly bool
	// Maintenance holds pgha.auto_restart, pgha.prewarm and pgha.low_disk_switchover.
	Maintenance Maintenance
	// Backup is the section pgha.backup.
	Backup Backup
	// Restore is the section pgha.restore.
	Restore Restore
	// PostgresVersion is pgha.postgres_version, the major version to upgrade to, or zero.
	PostgresVersion int
	// PostgreSQL holds the settings that Effective merges with the local file.
	PostgreSQL PostgresOptions
	// Raw is the original JSON. Patch modifies it directly, so that unknown keys are preserved.
	Raw json.RawMessage
}

// Slot is a permanent replication slot (C-161). Database and Plugin are set only for a logical slot.
type Slot struct {
	Name, Database, Plugin string
	// ClusterType restricts the slot to a primary or standby cluster. Empty means both.
	ClusterType string
}

// SlotPattern matches slots that pgha does not manage (C-158). An empty field matches every slot.
type SlotPattern struct{ Name, Type, Database, Plugin string }

// StandbyCluster describes the remote cluster that a standby cluster follows (C-162 to C-169).
type StandbyCluster struct {
	Host                  string // comma-separated hosts, or empty for an archive only
	Port                  int
	PrimarySlotName       string
	RecoveryMinApplyDelay string
	RestoreCommand        string
	ArchiveCleanupCommand string
	CreateReplicaMethods  []string
	// DiscardTimeline is the timeline of a primary that may discard WAL that the remote cluster lacks, or zero. Because
	// it names a timeline, an outdated copy of the configuration cannot cause a loss.
	DiscardTimeline int
}

// NamesStandbyCluster reports whether the JSON has a standby_cluster section, even if ParseDynamic rejects it or it
// names no source.
func NamesStandbyCluster(text []byte) bool {
	m, err := decodeObject(text)
	return err == nil && !isFalsy(m["standby_cluster"])
}

// Defaults for keys that /config does not set.
const (
	defaultTTL             = 10 * time.Second
	defaultLoopWait        = 3 * time.Second
	defaultRetryTimeout    = 3 * time.Second
	defaultMaximumLag      = Bytes(1 << 20)
	defaultFailoverTimeout = 700 * time.Millisecond
)

// initialDynamic returns the values that a new cluster's /config gets for keys missing from bootstrap.dcs. They are
// stored explicitly, so that all members and tools use the same values.
func initialDynamic() map[string]any {
	return map[string]any{
		"ttl":                     int64(defaultTTL / time.Second),
		"loop_wait":               int64(defaultLoopWait / time.Second),
		"retry_timeout":           int64(defaultRetryTimeout / time.Second),
		"maximum_lag_on_failover": int64(defaultMaximumLag),
		"failsafe_mode":           true,
		"postgresql": map[string]any{
			"use_pg_rewind": true,
			"use_slots":     true,
		},
	}
}

// DefaultDynamic returns the dynamic configuration of a cluster that is bootstrapped without bootstrap.dcs.
func DefaultDynamic() Dynamic {
	raw, err := encodeJSON(initialDynamic())
	if err != nil {
		return Dynamic{Raw: json.RawMessage("{}")} // no value above can fail to encode
	}
	d, _, _ := ParseDynamic(raw)
	return d
}

// InitialDynamic returns the first value of the config key: bootstrap.dcs and pgha.declared, completed with the
// defaults for a new cluster. Timing keys that were not given are adjusted to fit those that were.
func (c *Config) InitialDynamic() ([]byte, error) {
	given := map[string]any{}
	if c.Bootstrap != nil && c.Bootstrap.DCS != nil {
		given = c.Bootstrap.DCS
	}
	base, err := encodeJSON(initialDynamic())
	if err != nil {
		return nil, err
	}
	raw, _, err := Patch(base, given)
	if err != nil {
		return nil, err
	}
	declared := c.Pgha.Declared
	if declared != nil {
		if raw, _, err = Declare(raw, declared); err != nil {
			return nil, err
		}
	}
	d, _, err := ParseDynamic(raw)
	if err != nil {
		return nil, err
	}
	fitted := map[string]any{}
	for key, value := range map[string]time.Duration{"ttl": d.TTL, "loop_wait": d.LoopWait, "retry_timeout": d.RetryTimeout} {
		if given[key] == nil && declared[key] == nil {
			fitted[key] = int64(value / time.Second)
		}
	}
	raw, _, err = Patch(raw, fitted)
	return raw, err
}

// marginFloor returns the smallest safe margin. It allows for a clock drift of 1/16 in each direction, plus 0.3 s to
// wake up and kill the server.
func marginFloor(ttl time.Duration) time.Duration {
	return ttl/8 + 300*time.Millisecond
}

// marginCeiling returns the largest margin. The primary steps down at ttl-2m, and that must leave time for a renewal,
// which is sent every ttl/3.
func marginCeiling(ttl time.Duration) time.Duration { return ttl / 4 }

// Margin returns the safety margin m of the lease arithmetic: the configured value, or zero, raised to at least ttl/8 +
// 0.3 s and otherwise capped so that a primary does not step down between two renewals.
func Margin(ttl, configured time.Duration) time.Duration {
	return max(marginFloor(ttl), min(configured, marginCeiling(ttl)))
}

// Patch applies a patch like PATCH /config: null deletes a key, mappings are merged, and other values are
// replaced. It reports whether anything changed. Other keys keep their exact values.
func Patch(old []byte, patch map[string]any) (changed []byte, different bool, err error) {
	base, err := decodeObject(old)
	if err != nil {
		return nil, false, errors.Join(errors.New("could not patch the configuration: the stored value is invalid"), err)
	}
	before, err := encodeJSON(base)
	if err != nil {
		return nil, false, err
	}
	MergePatch(base, patch)
	after, err := encodeJSON(base)
	if err != nil {
		return nil, false, err
	}
	return after, string(before) != string(after), nil
}

// MergePatch merges mappings, lets null delete, and replaces everything else (row R-098).
func MergePatch(base, patch map[string]any) {
	for key, value := range patch {
		switch value := value.(type) {
		case nil:
			delete(base, key)
		case map[string]any:
			if inner, ok := base[key].(map[string]any); ok {
				MergePatch(inner, value)
			} else {
				base[key] = value // keep nested nulls: below `slots`, null defines a physical slot
			}
		default:
			base[key] = value
		}
	}
}
