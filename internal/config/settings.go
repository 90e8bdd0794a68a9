package config

import (
	"encoding/json"
	"strings"
	"time"
)

// This file is the schema of the cluster settings. The first paragraph of each field's comment is its description on
// the reference page. After a change, run go generate. See docs/development/settings.md.

// Dynamic is the cluster-wide configuration, the value of the key config (rows C-141 to C-169). Members apply a change
// as soon as they observe it. The tag reader:"feature" marks a field that the agent itself does not read.
type Dynamic struct {
	// TTL is the duration of the [leader lease](../concepts/timing.md#the-lease).
	//
	// It is at least LoopWait + 2*RetryTimeout. The fencer accepts no deadline above an hour.
	TTL time.Duration `yaml:"ttl" type:"seconds" default:"30" range:"3..3600" flags:"strict,clamp,editable" topic:"timing"`
	// LoopWait is the interval of periodic checks. Failures are detected by events and do not wait for it.
	LoopWait time.Duration `yaml:"loop_wait" type:"seconds" default:"3" range:"1.." flags:"strict,clamp,editable"`
	// RetryTimeout is used by Patroni members. pgha's requests to the consensus store always time out after 2 to 3 s.
	RetryTimeout time.Duration `yaml:"retry_timeout" type:"seconds" default:"3" range:"1.." flags:"strict,clamp,editable"`

	// Pause is maintenance mode. Use `pghactl pause` and `pghactl resume`.
	Pause bool `yaml:"pause" topic:"failover"`
	// MaximumLagOnFailover is how far a member may be behind the leader's last published position and still be promoted.
	MaximumLagOnFailover Bytes `yaml:"maximum_lag_on_failover" type:"bytes" default:"1048576" range:"0.." flags:"editable"`
	// CheckTimeline leaves the promotion of a standby that lacks the last leader's timeline to `pghactl failover`.
	CheckTimeline bool `yaml:"check_timeline" flags:"editable"`
	// MaxTimelinesHistory is the number of entries kept for `pghactl history`. 0 keeps all.
	MaxTimelinesHistory int `yaml:"max_timelines_history" type:"number" default:"0" range:"0.." flags:"editable"`
	// PrimaryStartTimeout is how long a crashed primary may recover before a failover. 0 fails over immediately.
	PrimaryStartTimeout time.Duration `yaml:"primary_start_timeout" alias:"master_start_timeout" default:"300" range:"0.." flags:"editable"`
	// PrimaryStopTimeout kills a primary whose shutdown takes longer in total, in the synchronous modes. Not in a
	// switchover. 0 is off.
	//
	// With zero, pg_ctl_timeout applies (row C-149).
	PrimaryStopTimeout time.Duration `yaml:"primary_stop_timeout" alias:"master_stop_timeout" default:"0" range:"0.." flags:"editable"`
	// FailsafeMode keeps the primary writable while the consensus store is down, if every member responds.
	FailsafeMode bool `yaml:"failsafe_mode" flags:"editable"`
	// FailoverTimeout is how long the primary may be [unresponsive](../concepts/timing.md) before it is replaced, in the
	// synchronous modes. It stays below `ttl/2`.
	//
	// The default tolerates a pause of two seconds, as in the snapshot or live migration of a virtual machine. The
	// minimum makes a voter miss several heartbeats in a row, so that it does not mistake a load spike for a failure.
	FailoverTimeout time.Duration `yaml:"pgha.failover_timeout" default:"3" range:"300ms.." flags:"clamp,editable"`
	// StallTimeout is how long a primary may be [stalled](../concepts/architecture.md#a-primary-is-stalled), or
	// unreachable for its standbys, before it is replaced. For a hang, 3/5 of it applies. 0 is never, and it takes
	// at least 7 s.
	StallTimeout time.Duration `yaml:"pgha.stall_timeout" default:"15" range:"0.." flags:"editable"`
	// FailoverBackoff lengthens the two timeouts above for
	// [repeated failovers](../concepts/architecture.md#failovers-repeat) that are less than this apart. 0 is never.
	FailoverBackoff time.Duration `yaml:"pgha.failover_backoff" default:"300" range:"0.." flags:"editable"`
	// FailoverByTimeOnly disables quorum failover with `time`, so that a successor always waits for the lease to expire.
	//
	// It is strict, because the author of another value may rely on there being no earlier failover.
	FailoverByTimeOnly bool `yaml:"pgha.failover_method" values:"quorum,time" default:"quorum" flags:"strict,editable"`

	// SynchronousModeStrict blocks commits when no standby is available. Default: true if `pgha.servers` is 3 or more.
	SynchronousModeStrict bool `yaml:"synchronous_mode_strict" flags:"editable" topic:"synchronous replication"`
	// Servers is the [number of servers](../concepts/safety.md#the-default), which pgha keeps up to date
	// unless it is 0.
	Servers int `yaml:"pgha.servers" type:"number" default:"0" range:"0.."`
	// SynchronousMode makes commits wait for selected standbys (`on`), or for any of the standbys (`quorum`).
	//
	// It is strict, because treating a typo as off would drop a durability guarantee.
	SynchronousMode SyncMode `yaml:"synchronous_mode" values:"off|false|no|0,on|true|yes|1,quorum" default:"off" flags:"strict,editable"`
	// SynchronousNodeCount is the number of standbys that a commit waits for.
	SynchronousNodeCount int `yaml:"synchronous_node_count" type:"number" default:"1" range:"1.." flags:"editable"`
	// MaximumLagOnSyncnode is how far a selected standby may be behind the most advanced one. -1 and 0 set no limit.
	MaximumLagOnSyncnode Bytes `yaml:"maximum_lag_on_syncnode" type:"bytes" default:"-1" range:"-1.." flags:"editable"`

	// MemberSlotsTTL is how long WAL is retained for an absent member. With 0, only the leader has member slots.
	MemberSlotsTTL time.Duration `yaml:"member_slots_ttl" default:"1800" range:"0.." flags:"editable" topic:"slots"`
	// KeepSlots makes every [logical slot survive a failover](../how-to/replication-slots.md), without an entry in
	// `slots`. `init`, the image and the chart set it.
	KeepSlots bool `yaml:"pgha.keep_slots" flags:"editable"`
	// Slots are the [slots that survive a failover](../how-to/replication-slots.md#permanent-slots), by name.
	//
	// They are sorted, and must precede IgnoreSlots, which includes the invalid ones.
	Slots []Slot `yaml:"slots" type:"map" alias:"permanent_replication_slots,permanent_slots" flags:"aliasesFirst"`
	// IgnoreSlots are slots that pgha must not drop: `[{name: …, type: …, database: …, plugin: …}]`.
	IgnoreSlots []SlotPattern `yaml:"ignore_slots"`

	// RequireLogin makes the REST API and the web UI [need a login](../how-to/access.md#require-a-login), except health
	// checks.
	RequireLogin bool `yaml:"pgha.require_login" topic:"features"`
	// MaximumReadLag is how far a standby may lag and still get connections from the
	// [read ports](../how-to/connect.md#read-from-the-standbys). 0 sets no limit.
	MaximumReadLag time.Duration `yaml:"pgha.maximum_read_lag" default:"10" range:"0.." flags:"editable"`
	// Tune makes each member [derive defaults](../how-to/change-settings.md#defaults-for-production) for PostgreSQL from
	// its host. `init` and the chart set it.
	Tune bool `yaml:"pgha.tune"`
	// PostgresVersion is the version to create the cluster with, or to [upgrade](../how-to/major-upgrade.md) to.
	//
	// It is zero if none is declared, and strict because it starts an upgrade.
	PostgresVersion int `yaml:"pgha.postgres_version" type:"version" flags:"strict"`
	// UpgradeKeepStandby makes every major upgrade [keep one standby](../how-to/major-upgrade.md#keep-a-way-back) on the
	// old version.
	UpgradeKeepStandby bool `yaml:"pgha.upgrade_keep_standby" reader:"feature"`
	// Adopted is the system identifier of the server that [`init --adopt`](../how-to/adopt.md) made the cluster from. Do
	// not change it. Under `bootstrap.dcs`, it prevents `initdb`.
	//
	// The agent reads it as Bootstrap.Adopted.
	Adopted     string      `yaml:"pgha.adopted"`
	Maintenance Maintenance `yaml:",inline" reader:"feature"`
	Clients     Clients     `yaml:",inline" reader:"feature"`

	// Restore is a [point-in-time recovery](#pgharestore) that runs once.
	Restore Restore `yaml:"pgha.restore" topic:"sections"`
	// StandbyCluster is the [remote cluster](#standby_cluster) that this one follows.
	StandbyCluster *StandbyCluster `yaml:"standby_cluster"`
	// PostgreSQL is the [PostgreSQL options](#postgresql-options) of all members.
	PostgreSQL PostgresOptions `yaml:"postgresql"`
	// Backup configures [WAL archiving, backups and dumps](#pghabackup).
	Backup Backup `yaml:"pgha.backup" type:"backup" reader:"feature"`

	// The remaining fields are not settings: ParseDynamic derives them.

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
	// AutoRestart makes the leader [roll out pending restarts](../how-to/change-settings.md#restart-automatically).
	AutoRestart bool `yaml:"pgha.auto_restart"`
	// Prewarm is how long a candidate may
	// [load the primary's cached pages](../how-to/change-settings.md#warm-the-cache-before-a-switchover). `true` is 15 s.
	Prewarm time.Duration `yaml:"pgha.prewarm" type:"prewarm" default:"false" range:"0..90"`
}

// Clients holds the cluster settings for the addresses at which clients reach the cluster.
type Clients struct {
	// Proxy declares that every host [forwards clients](../how-to/connect.md), so each certificate lists all members'
	// addresses.
	Proxy bool `yaml:"pgha.proxy"`
	// VIP is the [virtual IP address](../how-to/connect.md#use-a-virtual-ip-address) that `init` sets up.
	VIP string `yaml:"pgha.vip" type:"vip"`
	// DNSName is the name of a [load balancer](../how-to/connect.md#use-a-load-balancer), for the certificates.
	DNSName string `yaml:"pgha.dns_name" type:"dnsName"`
}

// Names returns those of DNSName and VIP that are set, in that order.
func (c Clients) Names() []string { return strings.Fields(c.DNSName + " " + c.VIP) }

// SavedDynamicFile is the file in the state directory in which the agent saves the dynamic configuration.
const SavedDynamicFile = "dynamic.json"
