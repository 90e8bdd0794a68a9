package doctor

import (
	"slices"

	"github.com/pgha/pgha/internal/base/problem"
)

// Codes of the findings of pghactl doctor. The agents do not report them as current problems.
const (
	MemberNotChecked      problem.Code = "member_not_checked"
	CheckFailed           problem.Code = "check_failed"
	SinglePointOfFailure  problem.Code = "single_point_of_failure"
	EtcdNotRedundant      problem.Code = "etcd_not_redundant"
	EtcdVersionUnsafe     problem.Code = "etcd_version_unsafe"
	EtcdFsyncSlow         problem.Code = "etcd_fsync_slow"
	EtcdQuotaLow          problem.Code = "etcd_quota_low"
	EtcdAnonymousAccess   problem.Code = "etcd_anonymous_access"
	ClockOffset           problem.Code = "clock_offset"
	DiskSpaceLow          problem.Code = "disk_space_low"
	RemoveIPCEnabled      problem.Code = "remove_ipc_enabled"
	FencerUnavailable     problem.Code = "fencer_unavailable"
	FencerLowPriority     problem.Code = "fencer_low_priority"
	AgentLowPriority      problem.Code = "agent_low_priority"
	NetworkFenceOff       problem.Code = "network_fence_off"
	PostgresTrustsNetwork problem.Code = "postgres_trusts_network"
	SlotUnused            problem.Code = "slot_unused"
	SlotUnprotected       problem.Code = "slot_unprotected"
	ChecksumsOff          problem.Code = "checksums_off"
	DurabilityOff         problem.Code = "durability_off"
	StockSettings         problem.Code = "stock_settings"
	BelowDefaults         problem.Code = "below_defaults"
	ExtensionMissing      problem.Code = "extension_missing"
	LibraryMissing        problem.Code = "library_missing"
	BackupNotConfigured   problem.Code = "backup_not_configured"
	BackupStale           problem.Code = "backup_stale"
	BackupUnverified      problem.Code = "backup_unverified"
)

// Codes describes the findings.
func Codes() problem.Catalog {
	all := slices.Concat(clusterCodes(), memberCodes())
	for i := range all {
		all[i].Explanation += " Found by [`pghactl doctor`](../how-to/doctor.md)."
	}
	return all
}

func clusterCodes() problem.Catalog {
	return problem.Catalog{
		{
			Code: MemberNotChecked, Severity: problem.Warning, Title: "could not check a member",
			Explanation: "Its agent did not respond, refused the credentials, or is Patroni. The severity is critical if " +
				"no member could be checked.",
			Action: "Fix the cause in the summary, or use an agent's configuration file with `-c`.",
		},
		{
			Code: CheckFailed, Severity: problem.Warning, Title: "could not complete a check",
			Explanation: "Findings on that subject may be missing.",
			Action:      "Fix the cause in the summary. With many databases, raise `--timeout`.",
		},
		{
			Code: SinglePointOfFailure, Severity: problem.Warning, Title: "member is a single point of failure",
			Explanation: "Without this member, no standby could be promoted, etcd would lose its quorum, or commits would block.",
			Action:      "Remove the reason that the forecast gives.",
		},
		{
			Code: BelowDefaults, Severity: problem.Info, Title: "setting protects less than the default of new clusters",
			Explanation: "A cluster keeps its settings through an upgrade or a migration from Patroni.",
			Action:      "Run the command in the remedy, unless you chose the value.",
		},
		{
			Code: EtcdNotRedundant, Severity: problem.Warning, Title: "etcd cannot tolerate a failure",
			Explanation: "If one more etcd member fails, no failover is possible, and only failsafe mode keeps the primary writable.",
			Action:      "Run three or five etcd members on separate hosts, and repair those that do not respond.",
		},
		{
			Code: EtcdVersionUnsafe, Severity: problem.Warning, Title: "etcd version has a known lease bug",
			Explanation: "This version can confirm or revoke a lease wrongly, which can cause a needless failover or two primaries.",
			Action:      "Upgrade etcd to 3.5.23, 3.6.5 or later.",
		},
		{
			Code: EtcdFsyncSlow, Severity: problem.Warning, Title: "etcd has a slow disk",
			Explanation: "At least 1% of the flushes since this etcd member started took more than 32 ms. Slow flushes " +
				"cause etcd elections and delay lease renewals.",
			Action: "Move etcd's data directory to a faster disk that PostgreSQL does not use.",
		},
		{
			Code: EtcdQuotaLow, Severity: problem.Warning, Title: "etcd is close to its quota",
			Explanation: "The database uses at least 80% of the quota. A full etcd rejects writes, so no failover is possible.",
			Action:      "See [etcd is full](../how-to/troubleshooting.md#etcd-is-full).",
		},
		{
			Code: EtcdAnonymousAccess, Severity: problem.Warning, Title: "etcd does not enforce authentication",
			Explanation: "The agents have credentials for etcd, but it serves the cluster's keys without them too. A client " +
				"that can write them controls the cluster, and can run commands on its hosts through PostgreSQL's settings.",
			Action: "Enable etcd's authentication, or start it with `--client-cert-auth`.",
		},
		{
			Code: BackupNotConfigured, Severity: problem.Warning, Title: "backups are not configured",
			Explanation: "Standbys do not protect against a dropped table or damaged data. The severity is info if your " +
				"own `archive_command` is set.",
			Action: "Set `pgha.backup`.",
		},
		{
			Code: BackupStale, Severity: problem.Warning, Title: "no recent backup",
			Explanation: "pgha has completed no backup in the last eight days.",
			Action:      "Run `pghactl backup now`, and check the schedule with `pghactl backup list`.",
		},
		{
			Code: BackupUnverified, Severity: problem.Info, Title: "backups were never restored",
			Explanation: "No test restore has succeeded, so it is unknown whether the backups work.",
			Action:      "Run `pghactl backup verify`, and schedule it with `pgha.backup.verify`.",
		},
	}
}

func memberCodes() problem.Catalog {
	return problem.Catalog{
		{
			Code: ClockOffset, Severity: problem.Warning, Title: "clock differs from the other hosts",
			Explanation: "The offset exceeds one second. Leases do not depend on the time of day, but schedules, " +
				"recovery targets and certificates do.",
			Action: "Enable time synchronization on that host.",
		},
		{
			Code: DiskSpaceLow, Severity: problem.Warning, Title: "disk is filling up",
			Explanation: "A volume with data, WAL, a tablespace or the embedded etcd is 70% full. From 85%, the severity is critical. " +
				"It is reported by `pghactl doctor` and also sent as a notification, but `pghactl list` does not show it.",
			Action: "Enlarge the volume or free space. Never delete files in `pg_wal`.",
		},
		{
			Code: RemoveIPCEnabled, Severity: problem.Warning, Title: "systemd-logind removes shared memory",
			Explanation: "PostgreSQL does not run as a system user. When the last login session of that user ends, the " +
				"server loses its shared memory and refuses new sessions.",
			Action: "Set `RemoveIPC=no` in `/etc/systemd/logind.conf`, and restart `systemd-logind`.",
		},
		{
			Code: FencerUnavailable, Severity: problem.Warning, Title: "fencer is unavailable",
			Explanation: "The fencer does not respond, or lacks a required watchdog or network fence. The member cannot become the leader.",
			Action:      "Check the fencer's log. Kill a hung fencer, which is then replaced. After meeting a requirement, restart the agent.",
		},
		{
			Code: FencerLowPriority, Severity: problem.Info, Title: "fencer runs at normal priority",
			Explanation: "On an overloaded host, the fencer may wake up late. The safety margin covers short delays.",
			Action:      "Give the agent `CAP_SYS_NICE`. The fencer gets it when both the agent and PostgreSQL have restarted.",
		},
		{
			Code: AgentLowPriority, Severity: problem.Info, Title: "agent has no precedence over PostgreSQL",
			Explanation: "Busy queries can delay heartbeats and lease renewals, which can cause a failover.",
			Action:      "Give the agent `CAP_SYS_NICE`, remove any `Nice=` from its unit, and restart it.",
		},
		{
			Code: NetworkFenceOff, Severity: problem.Info, Title: "network fence is off",
			Explanation: "If both fencers are frozen or killed, nothing closes the primary's port at the end of its lease.",
			Action:      "Set `pgha.network_fence` to `auto`, and give the agent `CAP_NET_ADMIN`.",
		},
		{
			Code: PostgresTrustsNetwork, Severity: problem.Critical, Title: "PostgreSQL requires no authentication",
			Explanation: "A `trust` rule in `pg_hba.conf` lets clients on other hosts log in without a password.",
			Action:      "Replace `trust` with `scram-sha-256` in `postgresql.pg_hba`.",
		},
		{
			Code: SlotUnused, Severity: problem.Warning, Title: "replication slot has no consumer",
			Explanation: "An unused slot retains WAL until the volume is full, and a logical one also holds back vacuum.",
			Action:      "Start its consumer, or drop the slot.",
		},
		{
			Code: SlotUnprotected, Severity: problem.Info, Title: "logical consumer can get ahead of the standbys",
			Explanation: "The consumer can receive commits that a failover discards. A subscription then also skips " +
				"later rows.",
			Action: "Use PostgreSQL 17 or later, a synchronous mode, and a slot with the `failover` property.",
		},
		{
			Code: ChecksumsOff, Severity: problem.Warning, Title: "data checksums are off",
			Explanation: "PostgreSQL does not detect damaged pages, which then spread to clones and backups.",
			Action:      "Run `pg_checksums --enable` on one stopped standby at a time, switch over, and repeat it on the former primary.",
		},
		{
			Code: DurabilityOff, Severity: problem.Critical, Title: "fsync or full_page_writes is off",
			Explanation: "A crash of the host can corrupt the data and lose acknowledged commits. For `full_page_writes`, the severity is warning.",
			Action:      "Turn the setting on.",
		},
		{
			Code: StockSettings, Severity: problem.Warning, Title: "PostgreSQL has its stock settings on a large host",
			Explanation: "`shared_buffers` is 128MB, although the host or container has at least 4 GiB of memory.",
			Action:      "Turn on [`pgha.tune`](../how-to/change-settings.md#defaults-for-production), or set the parameters yourself.",
		},
		{
			Code: ExtensionMissing, Severity: problem.Warning, Title: "extension is not installed on a member",
			Explanation: "A database uses an extension whose control file this host lacks. Queries may fail after a failover to it.",
			Action:      "Install the same packages on all members.",
		},
		{
			Code: LibraryMissing, Severity: problem.Warning, Title: "library is not installed on a member",
			Explanation: "A C function or `shared_preload_libraries` names a file that this host lacks. Queries fail after a failover to it.",
			Action:      "Install the same packages on all members.",
		},
	}
}
