package config

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// This file defines the cluster settings. Each is a field of Dynamic and a row of clusterSettings. After a change, run
// go generate to update the reference page. See docs/development/settings.md.

// Dynamic is the cluster-wide configuration, the value of the key config (rows C-141 to C-169). The rows below describe
// its fields. Members apply a change as soon as they observe it. The tag reader:"feature" marks a field that the agent
// itself does not read.
type Dynamic struct {
	// TTL is the duration of the leader lease. It is at least LoopWait + 2*RetryTimeout.
	TTL          time.Duration
	LoopWait     time.Duration
	RetryTimeout time.Duration

	MaximumLagOnFailover Bytes
	CheckTimeline        bool
	MaximumLagOnSyncnode Bytes // zero or less is no limit
	MaxTimelinesHistory  int   // zero keeps all
	PrimaryStartTimeout  time.Duration
	PrimaryStopTimeout   time.Duration // zero means pg_ctl_timeout (row C-149)

	SynchronousMode       SyncMode
	SynchronousModeStrict bool
	SynchronousNodeCount  int
	FailsafeMode          bool
	Pause                 bool

	MemberSlotsTTL time.Duration
	Slots          []Slot // sorted by name
	IgnoreSlots    []SlotPattern
	StandbyCluster *StandbyCluster // nil in a normal cluster
	PostgreSQL     PostgresOptions // Effective merges them with the local file

	FailoverTimeout    time.Duration
	FailoverBackoff    time.Duration
	StallTimeout       time.Duration
	FailoverByTimeOnly bool        // pgha.failover_method is time
	Maintenance        Maintenance `reader:"feature"`
	Restore            Restore
	RequireLogin       bool
	Tune               bool
	PostgresVersion    int    // zero if none is declared
	UpgradeKeepStandby bool   `reader:"feature"`
	Backup             Backup `reader:"feature"`

	Clients Clients `reader:"feature"`
	// Adopted is the system identifier of the server from which the cluster was made, or "".
	// The agent reads it as Bootstrap.Adopted.
	Adopted string

	// The remaining fields have no row: ParseDynamic derives them.

	// StandbyUnclear is set if standby_cluster exists but names no source. No member is promoted in that case.
	StandbyUnclear bool
	// WrittenMode and WrittenFailsafe are the values as stored. If StandbyCluster is set, they apply only to a primary
	// that is still running because the section was added without pgha's checks.
	WrittenMode     SyncMode
	WrittenFailsafe bool
	// Raw is the original JSON. Patch modifies it directly, so that unknown keys are preserved.
	Raw json.RawMessage
}

// Maintenance holds the cluster settings for planned restarts and switchovers.
type Maintenance struct {
	AutoRestart bool
	Prewarm     time.Duration // zero is off
}

// setting is one row of the table of cluster settings.
type setting struct {
	// key is the path in /config: a top-level key, or one below pgha.
	key string
	// aliases are legacy names. The first name that is set applies: the key and then the aliases, or with aliasesFirst
	// the aliases and then the key.
	aliases      []string
	aliasesFirst bool
	// value binds the key to its field, and has its type, default and range. It is nil if the key is known but not
	// read.
	value value
	// check, if set, validates or adjusts the setting together with those of earlier rows.
	check func(*dynamicReader, *Dynamic)
	// initial is stored explicitly in a new cluster's /config, so that all members and tools use the same value.
	initial any
	// editable allows the web UI to change the setting. Never set it for one that names a command, a library, a file or
	// a host, or that affects authentication: a stolen session must not be able to run code on a member.
	editable bool
	// topic selects the table of the reference page, and doc is the description there, in Markdown.
	topic, doc string
}

// The tables of docs/reference/configuration.md.
const (
	topicTiming      = "timing"
	topicFailover    = "failover"
	topicSynchronous = "synchronous replication"
	topicSlots       = "slots"
	topicFeatures    = "features"
	topicSections    = "sections"
)

// clusterSettings returns the table, bound to the fields of d. The rows are parsed in order.
func clusterSettings(d *Dynamic) []setting {
	return slices.Concat(timingSettings(d), patroniSettings(d), pghaSettings(d), clientSettings(&d.Clients),
		adoptionSettings(d), sectionSettings(d))
}

// Minimum values of the timing settings in a cluster without Patroni members.
const (
	MinTTL          = 3 * time.Second
	MinLoopWait     = time.Second
	MinRetryTimeout = time.Second
)

// SavedDynamicFile is the file in the state directory in which the agent saves the dynamic configuration.
const SavedDynamicFile = "dynamic.json"

// DefaultFailoverTimeout is the default of pgha.failover_timeout. It tolerates a pause of two seconds, as in the
// snapshot or live migration of a virtual machine.
const DefaultFailoverTimeout = 3 * time.Second

// DefaultTTL is the default of ttl.
const DefaultTTL = 30 * time.Second

const (
	defaultLoopWait     = 3 * time.Second
	defaultRetryTimeout = 3 * time.Second
	defaultMaximumLag   = 1 << 20
	// longestTTL is the longest deadline that the fencer accepts.
	longestTTL = time.Hour
	// minFailoverTimeout prevents a voter from mistaking a load spike for the loss of the primary: it has to miss
	// several heartbeats in a row.
	minFailoverTimeout = 300 * time.Millisecond
)

// timingSettings returns the rows for which Patroni has other defaults and minimums (C-007).
func timingSettings(d *Dynamic) []setting {
	return []setting{
		{
			key: "ttl", topic: topicTiming, editable: true, initial: seconds(DefaultTTL),
			value: timing{
				field: &d.TTL, fallback: DefaultTTL, least: MinTTL, most: longestTTL,
				patroniFallback: 30 * time.Second, patroniLeast: 20 * time.Second,
			},
			doc: "The duration of the [leader lease](../concepts/timing.md#the-lease).",
		},
		{
			key: "loop_wait", topic: topicTiming, editable: true, initial: seconds(defaultLoopWait),
			value: timing{
				field: &d.LoopWait, fallback: defaultLoopWait, least: MinLoopWait, most: pgoptions.Longest,
				patroniFallback: 10 * time.Second, patroniLeast: time.Second,
			},
			doc: "The interval of periodic checks. Failures are detected by events and do not wait for it.",
		},
		{
			key: "retry_timeout", topic: topicTiming, editable: true, initial: seconds(defaultRetryTimeout),
			value: timing{
				field: &d.RetryTimeout, fallback: defaultRetryTimeout, least: MinRetryTimeout, most: pgoptions.Longest,
				patroniFallback: 10 * time.Second, patroniLeast: 3 * time.Second,
			},
			check: (*dynamicReader).checkTiming,
			doc:   "Used by Patroni members. pgha's requests to the consensus store always time out after 2 to 3 s.",
		},
	}
}

// patroniSettings returns the rows of Patroni's other single values.
func patroniSettings(d *Dynamic) []setting {
	return []setting{
		{key: "primary_race_backoff"}, // not needed: the fencer stops the old primary before a promotion
		{
			key: "maximum_lag_on_failover", topic: topicFailover, editable: true, initial: int64(defaultMaximumLag),
			value: integer[Bytes]{field: &d.MaximumLagOnFailover, fallback: defaultMaximumLag, least: 0},
			doc:   "A member that is more bytes behind the leader's last published position is not promoted.",
		},
		{
			key: "check_timeline", topic: topicFailover, editable: true,
			value: boolean{field: &d.CheckTimeline},
			doc: "If true, a standby that has not reached the last leader's timeline is promoted only by " +
				"`pghactl failover`.",
		},
		{
			key: "maximum_lag_on_syncnode", topic: topicSynchronous, editable: true,
			value: integer[Bytes]{field: &d.MaximumLagOnSyncnode, fallback: -1, least: -1},
			doc:   "Do not select a standby that is more bytes behind the most advanced one. -1 and 0 set no limit.",
		},
		{
			key: "max_timelines_history", topic: topicFailover, editable: true,
			value: integer[int]{field: &d.MaxTimelinesHistory, fallback: 0, least: 0},
			doc:   "The number of entries kept for `pghactl history`. 0 keeps all.",
		},
		{
			key: "primary_start_timeout", aliases: []string{"master_start_timeout"}, topic: topicFailover,
			editable: true,
			value:    duration{field: &d.PrimaryStartTimeout, fallback: 300 * time.Second},
			doc:      "How long a crashed primary may recover before a failover. 0 fails over immediately.",
		},
		{
			key: "primary_stop_timeout", aliases: []string{"master_stop_timeout"}, topic: topicFailover, editable: true,
			value: duration{field: &d.PrimaryStopTimeout, fallback: 0},
			doc: "In the synchronous modes, kill a primary whose shutdown takes longer in total. Not in a switchover. " +
				"0 is off.",
		},
		{
			key: "synchronous_mode", topic: topicSynchronous, editable: true,
			value: syncMode{field: &d.SynchronousMode},
			doc:   "`on` waits for selected standbys; `quorum` waits for any of the standbys.",
		},
		{
			key: "synchronous_mode_strict", topic: topicSynchronous, editable: true,
			value: boolean{field: &d.SynchronousModeStrict},
			doc:   "Block commits when no standby is available.",
		},
		{
			key: "synchronous_node_count", topic: topicSynchronous, editable: true,
			value: integer[int]{field: &d.SynchronousNodeCount, fallback: 1, least: 1},
			doc:   "The number of standbys that a commit waits for.",
		},
		{
			key: "failsafe_mode", topic: topicFailover, editable: true, initial: true,
			value: boolean{field: &d.FailsafeMode},
			doc:   "Keep the primary writable while the consensus store is down, if every member responds.",
		},
		{
			key: "pause", topic: topicFailover,
			value: boolean{field: &d.Pause},
			doc:   "Maintenance mode. Use `pghactl pause` and `pghactl resume`.",
		},
		{
			key: "member_slots_ttl", topic: topicSlots, editable: true,
			value: duration{field: &d.MemberSlotsTTL, fallback: 30 * time.Minute},
			doc:   "How long WAL is retained for an absent member. With 0, only the leader has member slots.",
		},
	}
}

// pghaSettings returns the rows of the settings that Patroni does not have.
func pghaSettings(d *Dynamic) []setting {
	return []setting{
		{key: "pgha.declared"}, // the last applied declaration; see Declare
		{
			key: "pgha.failover_timeout", topic: topicFailover, editable: true,
			value: failoverTimeout{
				field: &d.FailoverTimeout, fallback: DefaultFailoverTimeout, least: minFailoverTimeout, ttl: &d.TTL,
			},
			doc: "In the synchronous modes, how long the primary may be [silent](../concepts/timing.md) before it is " +
				"replaced.",
		},
		{
			key: "pgha.stall_timeout", topic: topicFailover, editable: true,
			value: duration{field: &d.StallTimeout, fallback: 15 * time.Second},
			doc: "How long a primary may be [stalled](../concepts/architecture.md#a-primary-is-stalled), or unreachable " +
				"for its standbys, before it is replaced. 0 is never, and it takes at least 10 s.",
		},
		{
			key: "pgha.failover_backoff", topic: topicFailover, editable: true,
			value: duration{field: &d.FailoverBackoff, fallback: 5 * time.Minute},
			doc: "[Repeated failovers](../concepts/architecture.md#failovers-repeat) that are less than this apart lengthen " +
				"the two timeouts above. 0 is never.",
		},
		{
			key: "pgha.failover_method", topic: topicFailover, editable: true,
			value: failoverMethod{timeOnly: &d.FailoverByTimeOnly},
			doc:   "`time` disables quorum failover, so that a successor always waits for the lease to expire.",
		},
		{
			key: "pgha.require_login", topic: topicFeatures,
			value: boolean{field: &d.RequireLogin},
			doc:   "The REST API and the web UI [need a login](../how-to/access.md#require-a-login), except health checks.",
		},
		{
			key: "pgha.tune", topic: topicFeatures,
			value: boolean{field: &d.Tune},
			doc: "Each member [derives defaults](../how-to/change-settings.md#defaults-for-production) for PostgreSQL from " +
				"its host. `init` and the chart set it.",
		},
		{
			key: "pgha.auto_restart", topic: topicFeatures,
			value: boolean{field: &d.Maintenance.AutoRestart},
			doc:   "The leader [rolls out pending restarts](../how-to/change-settings.md#restart-automatically).",
		},
		{
			key: "pgha.prewarm", topic: topicFeatures,
			value: optionalDuration{field: &d.Maintenance.Prewarm, ifTrue: 15 * time.Second, most: 90 * time.Second},
			doc: "How long a candidate may [load the primary's cached pages]" +
				"(../how-to/change-settings.md#warm-the-cache-before-a-switchover).",
		},
		{
			key: "pgha.restore", topic: topicSections,
			value: parsedBy(&d.Restore, (*dynamicReader).restore, "mapping"),
			doc:   "A [point-in-time recovery](#pgharestore) that runs once.",
		},
		{
			key: "pgha.postgres_version", topic: topicFeatures,
			value: parsedBy(&d.PostgresVersion, (*dynamicReader).postgresVersion, "major version"),
			doc:   "The version to create the cluster with, or to [upgrade](../how-to/major-upgrade.md) to.",
		},
		{
			key: "pgha.upgrade_keep_standby", topic: topicFeatures,
			value: boolean{field: &d.UpgradeKeepStandby},
			doc:   "Every major upgrade [keeps one standby](../how-to/major-upgrade.md#keep-a-way-back) on the old version.",
		},
	}
}

// sectionSettings returns the rows of Patroni's structured settings, and of pgha.backup, which depends on them.
func sectionSettings(d *Dynamic) []setting {
	return []setting{
		{
			key: "slots", topic: topicSlots,
			aliases: []string{"permanent_replication_slots", "permanent_slots"}, aliasesFirst: true,
			value: parsedBy(&d.Slots, (*dynamicReader).slots, "mapping"),
			doc:   "[Slots that survive a failover](../how-to/replication-slots.md#permanent-slots).",
		},
		{
			key: "ignore_slots", topic: topicSlots, // after slots, whose invalid entries it includes
			value: parsedBy(&d.IgnoreSlots, (*dynamicReader).ignoreSlots, "list"),
			doc:   "Slots that pgha must not drop: `[{name: …, type: …, database: …, plugin: …}]`.",
		},
		{
			key: "standby_cluster", topic: topicSections,
			value: parsedBy(&d.StandbyCluster, (*dynamicReader).standbyCluster, "mapping"),
			doc:   "The [remote cluster](#standby_cluster) that this one follows.",
		},
		{
			key: "postgresql", topic: topicSections, initial: map[string]any{"use_pg_rewind": true, "use_slots": true},
			value: parsedBy(&d.PostgreSQL, (*dynamicReader).postgresql, "mapping"),
			doc:   "The [PostgreSQL options](#postgresql-options) of all members.",
		},
		{
			key: "pgha.backup", topic: topicSections, check: (*dynamicReader).checkArchiving,
			value: parsedBy(&d.Backup, (*dynamicReader).backupSection, "mapping, directory or URL"),
			doc:   "[WAL archiving, backups and dumps](#pghabackup).",
		},
	}
}
