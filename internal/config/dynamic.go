package config

import (
	"encoding/json"
	"errors"
	"time"
)

// SyncMode is how many standbys a commit waits for, and who may take over.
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
	// TTL is the life of the leader's lease. LoopWait + 2*RetryTimeout fit into it.
	TTL          time.Duration
	LoopWait     time.Duration
	RetryTimeout time.Duration
	// MaximumLagOnFailover bars members further behind from leading.
	MaximumLagOnFailover Bytes
	// CheckTimeline bars those who have not reached the last leader's timeline.
	CheckTimeline bool
	// MaximumLagOnSyncnode replaces a synchronous standby further behind; zero or less is off.
	MaximumLagOnSyncnode Bytes
	// MaxTimelinesHistory limits the key history; zero keeps everything.
	MaxTimelinesHistory int
	// PrimaryStartTimeout is how long a failed primary may take to come back before another leads.
	PrimaryStartTimeout time.Duration
	// PrimaryStopTimeout is how long a clean shutdown of the primary may take in a synchronous mode; 0: pg_ctl_timeout (row C-149).
	PrimaryStopTimeout    time.Duration
	SynchronousMode       SyncMode
	SynchronousModeStrict bool
	// SynchronousNodeCount is at least 1.
	SynchronousNodeCount int
	FailsafeMode         bool
	Pause                bool
	// MemberSlotsTTL is how long the slot of an absent member is kept; zero drops it at once.
	MemberSlotsTTL time.Duration
	// Slots are the permanent slots that somebody asks for, sorted by name. IgnoreSlots are those that are left alone.
	Slots       []Slot
	IgnoreSlots []SlotPattern
	// StandbyCluster is nil in a normal cluster.
	StandbyCluster *StandbyCluster
	// StandbyUnclear: the section is there, and names no source. Nobody is promoted for that.
	StandbyUnclear bool
	// WrittenMode and WrittenFailsafe are as the text has them. Where StandbyCluster is set they count only on a primary that the section has
	// reached past pgha.
	WrittenMode     SyncMode
	WrittenFailsafe bool
	// TakeoverSilence is how long a primary of a synchronous cluster answers none of its voters before
	// they freeze and vote (pgha.failover_timeout): from 300 ms to less than half of TTL.
	TakeoverSilence time.Duration
	// TakeoverTimeOnly switches the takeover by votes off (pgha.failover_method: time): a successor then waits
	// for the lease in every mode.
	TakeoverTimeOnly bool
	// PostgreSQL is what Effective merges with the local file.
	PostgreSQL PostgresOptions
	// Raw is the text this was read from. Changes are made to it with Patch, so that keys
	// which pgha does not know stay as they are.
	Raw json.RawMessage
}

// Slot is a permanent replication slot (C-161). Database and Plugin are those of a logical one; a physical one has none.
type Slot struct {
	Name, Database, Plugin string
	// ClusterType is the kind of cluster that has it, primary or standby; empty: both.
	ClusterType string
}

// SlotPattern says what a slot is like that is left alone (C-158). What is empty fits every slot.
type SlotPattern struct{ Name, Type, Database, Plugin string }

// StandbyCluster is what counts here of the remote cluster that a standby cluster follows (C-162 to C-169).
type StandbyCluster struct {
	Host                  string // or several, with commas; empty: there is an archive alone
	Port                  int
	PrimarySlotName       string
	RecoveryMinApplyDelay string
	RestoreCommand        string
	ArchiveCleanupCommand string
	CreateReplicaMethods  []string
	// GivesUp is the timeline of a primary that may give up what the remote cluster lacks; zero: it may not. By that number an older copy of the
	// configuration gives up nothing.
	GivesUp int
}

// NamesStandbyCluster says that a text has that section, though ParseDynamic may refuse the text, or find no source in it.
func NamesStandbyCluster(text []byte) bool {
	m, err := decodeObject(text)
	return err == nil && !isFalsy(m["standby_cluster"])
}

// Defaults of the dynamic configuration, where /config says nothing.
const (
	defaultTTL          = 10 * time.Second
	defaultLoopWait     = 3 * time.Second
	defaultRetryTimeout = 3 * time.Second
	defaultMaximumLag   = Bytes(1 << 20)
	defaultSilence      = 700 * time.Millisecond
)

// initialDynamic is what pgha writes into a new cluster's /config for keys that bootstrap.dcs
// does not name. They are written out, not implied, so that every member and every tool sees them.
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

// DefaultDynamic gives the dynamic configuration of a cluster that pgha initializes without
// any bootstrap.dcs.
func DefaultDynamic() Dynamic {
	raw, err := encodeJSON(initialDynamic())
	if err != nil {
		return Dynamic{Raw: json.RawMessage("{}")} // no value above can fail to encode
	}
	d, _, _ := ParseDynamic(raw)
	return d
}

// InitialDynamic gives the first value of the key config: bootstrap.dcs and pgha.declared, with the defaults of a
// new cluster for what they do not name. The timing keys that were not named are made to fit
// those that were.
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

// marginFloor is the smallest safe margin: clocks may drift by 1/16 each way, and 0.3 s is what it
// takes to wake up and to kill a server.
func marginFloor(ttl time.Duration) time.Duration {
	return ttl/8 + 300*time.Millisecond
}

// marginCeiling leaves room for a renewal, which is sent every ttl/3 and takes its time: the primary steps down
// at ttl-2m.
func marginCeiling(ttl time.Duration) time.Duration { return ttl / 4 }

// Margin gives the safety margin m of the lease arithmetic: what was configured (zero for
// nothing), but at least ttl/8 + 0.3 s, and otherwise not so much that a primary steps down
// between two renewals.
func Margin(ttl, configured time.Duration) time.Duration {
	return max(marginFloor(ttl), min(configured, marginCeiling(ttl)))
}

// Patch changes a configuration the way PATCH /config does: null deletes a key, mappings
// merge, anything else replaces. It says whether anything changed. Keys it does not name keep
// their exact values.
func Patch(old []byte, patch map[string]any) (changed []byte, different bool, err error) {
	base, err := decodeObject(old)
	if err != nil {
		return nil, false, errors.Join(errors.New("patch config: the present value cannot be read"), err)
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
				base[key] = value // as it is: null under `slots` asks for a physical slot
			}
		default:
			base[key] = value
		}
	}
}
