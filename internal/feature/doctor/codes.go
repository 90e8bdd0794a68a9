package doctor

import (
	"slices"

	"github.com/pgha/pgha/internal/base/problem"
)

// Codes of the findings of pghactl doctor. The agents do not report them as current problems.
const (
	CheckFailed           problem.Code = "check_failed"
	SinglePointOfFailure  problem.Code = "single_point_of_failure"
	EtcdFsyncSlow         problem.Code = "etcd_fsync_slow"
	RemoveIPCEnabled      problem.Code = "remove_ipc_enabled"
	FencerUnavailable     problem.Code = "fencer_unavailable"
	LowPriority           problem.Code = "low_priority"
	NetworkFenceOff       problem.Code = "network_fence_off"
	PostgresTrustsNetwork problem.Code = "postgres_trusts_network"
	SlotUnprotected       problem.Code = "slot_unprotected"
	ChecksumsOff          problem.Code = "checksums_off"
	DurabilityOff         problem.Code = "durability_off"
	BelowDefaults         problem.Code = "below_defaults"
	ExtensionMissing      problem.Code = "extension_missing"
	BackupNotConfigured   problem.Code = "backup_not_configured"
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
			Code: CheckFailed, Severity: problem.Warning, Title: "could not complete a check",
			Explanation: "Findings on a subject or a member are missing. An agent may be down, refuse the " +
				"credentials, or be Patroni. The severity is critical if no member could be checked.",
			Action: "Fix the cause in the summary. Use an agent's file with `-c`, or raise `--timeout`.",
		},
		{
			Code: SinglePointOfFailure, Severity: problem.Warning, Title: "member is a single point of failure",
			Explanation: "Without this member, no standby could be promoted, etcd would lose its quorum, or commits would block.",
			Action:      "Remove the reason that the forecast gives.",
		},
		{
			Code: BelowDefaults, Severity: problem.Info, Title: "setting is below the default of new clusters",
			Explanation: "A cluster keeps its settings through an upgrade or a migration from Patroni. The " +
				"severity is warning if `shared_buffers` is 128MB on a host with at least 4 GiB of memory.",
			Action: "Run the command in the remedy, unless you chose the value.",
		},
		{
			Code: EtcdFsyncSlow, Severity: problem.Warning, Title: "etcd has a slow disk",
			Explanation: "At least 1% of the flushes since this etcd member started took more than 32 ms. Slow flushes " +
				"cause etcd elections and delay lease renewals.",
			Action: "Move etcd's data directory to a faster disk that PostgreSQL does not use.",
		},
		{
			Code: BackupNotConfigured, Severity: problem.Warning, Title: "backups are not configured",
			Explanation: "Standbys do not protect against a dropped table or damaged data. The severity is info if your " +
				"own `archive_command` is set.",
			Action: "Set `pgha.backup`.",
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
			Code: LowPriority, Severity: problem.Info, Title: "agent or fencer runs at normal priority",
			Explanation: "On an overloaded host, heartbeats and lease renewals can be late, which can cause a " +
				"failover. The fencer may also wake up late; the safety margin covers short delays.",
			Action: "Give the agent `CAP_SYS_NICE`, remove any `Nice=` from its unit, and restart it. The " +
				"fencer gets the capability when PostgreSQL has restarted too.",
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
			Code: SlotUnprotected, Severity: problem.Info, Title: "logical consumer can get ahead of the standbys",
			Explanation: "The consumer can receive commits that a failover discards. A subscription may then also skip " +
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
			Code: ExtensionMissing, Severity: problem.Warning, Title: "extension or library is missing on a member",
			Explanation: "An extension, a C function or `shared_preload_libraries` needs a file that this host " +
				"lacks. Queries may fail after a failover to it.",
			Action: "Install the same packages on all members.",
		},
	}
}
