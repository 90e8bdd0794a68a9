package problem

// Codes of problems with writes, disks and the WAL archive.
const (
	DiskFull               Code = "disk_full"
	DiskSpaceLow           Code = "disk_space_low"
	DiskReadOnly           Code = "disk_read_only"
	TransactionIDExhausted Code = "transaction_id_exhausted"
	WraparoundNear         Code = "wraparound_near"
	ReadOnlyDefault        Code = "read_only_default"
	CloneNoSpace           Code = "clone_no_space"
	CloneBlocked           Code = "clone_blocked"
	TablespaceInDataDir    Code = "tablespace_in_data_dir"
	OrphanedFiles          Code = "orphaned_files"
	ArchivingFailed        Code = "archiving_failed"
	ArchiveGap             Code = "archive_gap"
	ArchiveGapPossible     Code = "archive_gap_possible"
	ArchiveRefusedFile     Code = "archive_refused_file"
	ArchiveIncomplete      Code = "archive_incomplete"
	ArchiveOutdatedWAL     Code = "archive_outdated_wal"
)

func storageCatalog() Catalog {
	return Catalog{
		{
			DiskSpaceLow, Critical, "disk is filling up",
			"`pghactl doctor` and notifications warn of a volume that is 70% full; from 85%, it is " +
				"critical. PostgreSQL shuts down when the volume is full.",
			"Enlarge the volume or free space. Never delete files in `pg_wal`. If unarchived WAL has filled it, " +
				"`pghactl backup drop-wal` gives that WAL up.",
		},
		{
			Code: DiskFull, Severity: Critical, Title: "disk is full",
			Explanation: "A file system of the server has less than 16 MiB, or no inodes, left. PostgreSQL shuts down " +
				"when it cannot create a WAL file. On a standby, the severity is warning.",
			Action: "Free some space or enlarge the volume. Never delete files in `pg_wal`.",
		},
		{
			Code: DiskReadOnly, Severity: Critical, Title: "file system is read-only",
			Explanation: "No write succeeds. The kernel usually remounts a file system read-only after I/O errors. A " +
				"warning on a standby.",
			Action: "Check `dmesg`. Move the primary away with `pghactl switchover`.",
		},
		{
			Code: TransactionIDExhausted, Severity: Critical, Title: "transaction IDs are exhausted",
			Explanation: "PostgreSQL rejects all writes to prevent transaction ID wraparound.",
			Action:      "Proceed as for `wraparound_near`. A failover does not help.",
		},
		{
			Code: WraparoundNear, Severity: Warning, Title: "transaction ID wraparound is near",
			Explanation: "A database has unfrozen transaction IDs or multixact IDs that are older than 1 billion, and " +
				"autovacuum should have frozen them. Above 1.5 billion, the severity is critical. " +
				"At about 2.1 billion, PostgreSQL rejects all writes.",
			Action: "Remove the replication slot, prepared transaction or session that the summary names, if any. Then " +
				"run `vacuumdb --all` on the primary.",
		},
		{
			Code: ReadOnlyDefault, Severity: Critical, Title: "transactions are read-only by default",
			Explanation: "`default_transaction_read_only` is on, so writes fail unless a client overrides it. The " +
				"severity is warning if it is on only for some databases.",
			Action: "Remove it from `postgresql.parameters`, or reset it with `ALTER SYSTEM` or `ALTER " +
				"DATABASE`.",
		},
		{
			Code: CloneNoSpace, Severity: Warning, Title: "not enough disk space for a base backup",
			Explanation: "The member needs to be cloned, but the base backup does not fit beside the old data, which " +
				"pgha may not delete.",
			Action: "Free some space or enlarge the volume. The clone then starts automatically.",
		},
		{
			Code: CloneBlocked, Severity: Warning, Title: "a clone would fail",
			Explanation: "The member works, but it could not be cloned or serve as the source of a clone. The summary " +
				"names the file, program or setting.",
			Action: "Fix the cause now. Otherwise a failed member cannot be replaced.",
		},
		{
			Code: TablespaceInDataDir, Severity: Warning, Title: "tablespace is inside the data directory",
			Explanation: "pgha's own clones handle this. `pg_rewind` processes the tablespace twice and may fail, which " +
				"leads to a clone. `pg_basebackup` in plain format and other backup tools refuse it.",
			Action: "Create a tablespace outside the data directory, move the objects there, and drop the old one.",
		},
		{
			Code: OrphanedFiles, Severity: Info, Title: "files of a former data directory are preserved",
			Explanation: "A tablespace or WAL directory was not empty when this member was created, so its contents " +
				"were moved. pgha cannot prove which cluster they belong to, and never deletes them.",
			Action: "Delete the directory if no other cluster needs it.",
		},
	}
}

func archiveCatalog() Catalog {
	return Catalog{
		{
			Code: ArchivingFailed, Severity: Critical, Title: "WAL archiving is failing",
			Explanation: "`archive_command` fails, hangs or is not set. Point-in-time recovery cannot reach recent " +
				"commits, and WAL accumulates on every member until the volume is full and PostgreSQL stops. The field " +
				"`seconds_until_full` estimates when. It is a warning for the first minute if nothing has been archived yet.",
			Action: "Run the command manually as the PostgreSQL user to find the cause. If you can neither fix it " +
				"nor enlarge the volume in time, run `pghactl backup drop-wal`.",
		},
		{
			Code: ArchiveGap, Severity: Critical, Title: "the WAL archive has a gap",
			Explanation: "Recovery from an older base backup stops at the gap. The repository has lost a file, or " +
				"unarchived WAL was dropped by `pghactl backup drop-wal` or `pgha.backup.drop_wal_below`.",
			Action: "Fix archiving and take a full backup, unless `pgha.backup` has started one. After a " +
				"lost history file, run `pghactl switchover` first.",
		},
		{
			Code: ArchiveGapPossible, Severity: Warning, Title: "the WAL archive may have a gap",
			Explanation: "A standby was promoted that did not have all the WAL that the former primary had last " +
				"reported as unarchived. Shown until the archive has it, for at most ten minutes.",
			Action: "Start the other members, which archive that WAL if they have it, or take a new base backup.",
		},
		{
			Code: ArchiveRefusedFile, Severity: Warning, Title: "the archive refused WAL of a former primary",
			Explanation: "The archive has a different copy of an inherited WAL file, or `archive_command` keeps failing " +
				"for it while it succeeds for others. The file was skipped so that archiving continues.",
			Action: "Check that the archive has the file with its full size. If not, archive the copy from `torn_wal` in " +
				"the state directory.",
		},
		{
			Code: ArchiveIncomplete, Severity: Warning, Title: "could not archive the shutdown checkpoint",
			Explanation: "The former primary of a demoted cluster archived all commits, but not its last WAL segment.",
			Action: "Fix `archive_command` before you promote the other cluster. Otherwise this one cannot follow " +
				"it through the archive.",
		},
		{
			Code: ArchiveOutdatedWAL, Severity: Info, Title: "unarchived WAL of another major version",
			Explanation: "This member has saved WAL that the archive may lack, and a major upgrade or its revert has since " +
				"begun a new archive. Current backups are not affected.",
			Action: "Keep the directory while you may have to restore the earlier backups by hand, and then delete it.",
		},
	}
}

// Codes of problems with PostgreSQL's settings and roles.
const (
	RulesEdited         Code = "hba_edited"
	RulesDiscarded      Code = "hba_edit_discarded"
	SettingOverridden   Code = "setting_overridden"
	ParameterRejected   Code = "parameter_rejected"
	CertificateInvalid  Code = "certificate_invalid"
	AddressNotListening Code = "address_not_listening"
	ListenLoopback      Code = "listen_loopback"
	AgentLoginFailed    Code = "agent_login_failed"
	PasswordExpiring    Code = "password_expiring"
	RewindUnavailable   Code = "rewind_unavailable"
	CollationMismatch   Code = "collation_mismatch"
	ModuleNotLoaded     Code = "module_not_loaded"
)

func settingsCatalog() Catalog {
	return Catalog{
		{
			Code: SettingOverridden, Severity: Warning, Title: "setting is overridden",
			Explanation: "The value in effect is not the configured one, because of `ALTER SYSTEM`, `ALTER ROLE`, " +
				"`ALTER DATABASE`, a command line or another file. For a value in the member's own file or " +
				"environment, the severity is info, except for `pg_hba` and `pg_ident`.",
			Action: "Remove one of the two values. The remedy gives the command.",
		},
		{
			Code: RulesEdited, Severity: Warning, Title: "pg_hba.conf or pg_ident.conf was edited",
			Explanation: "The agent writes this file from the settings, so the next reload, restart or switchover " +
				"discards the edit. The other members do not have it.",
			Action: "Make the change in `postgresql.pg_hba` or `postgresql.pg_ident` with `pghactl edit-config`, or " +
				"discard it with `pghactl reload`.",
		},
		{
			Code: RulesDiscarded, Severity: Warning, Title: "an edit of pg_hba.conf or pg_ident.conf was discarded",
			Explanation: "The agent has written the file from the settings, and has saved the edited one in its state " +
				"directory. Shown for ten minutes.",
			Action: "Add the lines that you need with `pghactl edit-config`.",
		},
		{
			Code: ParameterRejected, Severity: Warning, Title: "PostgreSQL rejected a parameter",
			Explanation: "A parameter is invalid, or the server did not start with it. The server runs with an earlier " +
				"value or the default.",
			Action: "Correct the value in the location named in the summary.",
		},
		{
			Code: CertificateInvalid, Severity: Warning, Title: "renewed certificate is not usable",
			Explanation: "The server keeps its old certificate for now, but it would fail to start again.",
			Action:      "Fix the certificate or key file, including its owner and mode.",
		},
		{
			Code: AddressNotListening, Severity: Warning, Title: "PostgreSQL does not listen on a configured address",
			Explanation: "An address in `postgresql.listen` did not exist when the server started, or was added later.",
			Action:      "Run `pghactl restart NAME`.",
		},
		{
			Code: ListenLoopback, Severity: Warning, Title: "listen address is a loopback address",
			Explanation: "A host name in a `listen` setting resolves to a loopback address, as Debian's `/etc/hosts` " +
				"does with `127.0.1.1`. Other members cannot connect.",
			Action: "Use the host's IP address, or `0.0.0.0`.",
		},
		{
			Code: AgentLoginFailed, Severity: Warning, Title: "agent could not query PostgreSQL",
			Explanation: "PostgreSQL is running, but returns an error to the agent. WAL positions are read from files; " +
				"slots and synchronous standbys are not updated. " +
				"On a synchronous standby this is critical: it cannot vote, which can prevent a failover.",
			Action: "Make sure that `postgresql.authentication.superuser` can log in on the local address.",
		},
		{
			Code: PasswordExpiring, Severity: Warning, Title: "password of a pgha role expires",
			Explanation: "A role that the members use to connect to each other has a `VALID UNTIL` date that is near " +
				"or past.",
			Action: "Run `SET synchronous_commit = local; ALTER ROLE name VALID UNTIL 'infinity'`.",
		},
		{
			Code: RewindUnavailable, Severity: Warning, Title: "pg_rewind cannot be used",
			Explanation: "`pg_rewind` must be installed, and requires `full_page_writes` and either data checksums or " +
				"`wal_log_hints`. Otherwise a former primary is cloned in full after every failover.",
			Action: "Fix the cause that the summary names, or turn off `use_pg_rewind`.",
		},
		{
			Code: CollationMismatch, Severity: Warning, Title: "collation version mismatch",
			Explanation: "The C library or ICU on this host differs from the version that built the indexes. Queries " +
				"may miss rows.",
			Action: "Install the same version on all hosts, or run `REINDEX DATABASE` and `ALTER DATABASE name " +
				"REFRESH COLLATION VERSION` on the primary.",
		},
		{
			Code: ModuleNotLoaded, Severity: Warning, Title: "pgha's PostgreSQL module is not loaded",
			Explanation: "In a session without `pgha.so`, a cancel request ends a commit's wait for a standby. PostgreSQL " +
				"reports success, and a failover can lose the commit.",
			Action: "Install the file, and reconnect the sessions that began without it. Set " +
				"`session_preload_libraries` with `pghactl edit-config`, not with `ALTER SYSTEM`, `ROLE` or `DATABASE`.",
		},
	}
}

// Codes of problems with a server that runs but does not serve its clients, or not as configured.
const (
	SessionsRefused      Code = "sessions_refused"
	SessionCheckFailed   Code = "session_check_failed"
	ConnectionsExhausted Code = "connections_exhausted"
	ServerStalled        Code = "server_stalled"
	SessionBlocked       Code = "session_blocked"
	FailoversRepeated    Code = "failovers_repeated"
	CrashLoop            Code = "crash_loop"
	DataDamaged          Code = "data_damaged"
	ReplicateFromIgnored Code = "replicatefrom_ignored"
	MemberNameConflict   Code = "member_name_conflict"
)

func healthCatalog() Catalog {
	return Catalog{
		{
			Code: SessionsRefused, Severity: Critical, Title: "PostgreSQL refuses new sessions",
			Explanation: "A fault of the server prevents all new sessions, and its health checks fail. The agent " +
				"restarts it. If that does not help, a leader hands over. On a standby, the severity is warning.",
			Action: "Fix the cause that the summary names. For a missing shared memory segment, set `RemoveIPC=no` in " +
				"`/etc/systemd/logind.conf`.",
		},
		{
			Code: SessionCheckFailed, Severity: Warning, Title: "could not open a test session",
			Explanation: "New sessions time out, lack resources, or fail only in the agent's database. Overload can " +
				"cause this, so the agent acts only if the server is also stalled.",
			Action: "Check the host's load and PostgreSQL's log.",
		},
		{
			Code: ConnectionsExhausted, Severity: Warning, Title: "all connection slots are in use",
			Explanation: "PostgreSQL rejects new clients. This causes no failover, because the clients would exhaust " +
				"the next primary too.",
			Action: "Close idle sessions, shrink the connection pools, or raise `max_connections`.",
		},
		{
			Code: ServerStalled, Severity: Critical, Title: "the primary is stalled",
			Explanation: "Commits are waiting or sessions cannot be opened, and nothing on their path has advanced for " +
				"five seconds. After `pgha.stall_timeout`, or sooner if the server hangs, a standby whose disk works takes over.",
			Action: "Check the volume and the kernel log, or look for stopped processes. `pghactl failover` acts at once.",
		},
		{
			Code: SessionBlocked, Severity: Warning, Title: "a session is blocked in shared memory",
			Explanation: "A session on the primary has waited for a lightweight lock for five seconds. It cannot be " +
				"terminated, and may block checkpoints. This causes no failover while other sessions can commit.",
			Action: "Find the statement in `pg_stat_activity`, and look for stopped processes. Only `pghactl restart` " +
				"ends a deadlock.",
		},
		{
			Code: FailoversRepeated, Severity: Warning, Title: "automatic failovers repeat",
			Explanation: "Unresponsive or stalled primaries were replaced or restarted in quick succession. This " +
				"member waits up to four times as long before the next one, until `pgha.failover_backoff` has passed.",
			Action: "Find the cause with `pghactl history`. If hosts or storage pause regularly, raise " +
				"`pgha.failover_timeout` or `pgha.stall_timeout`.",
		},
		{
			Code: CrashLoop, Severity: Critical, Title: "PostgreSQL crashes repeatedly",
			Explanation: "The server crashed five times within ten minutes. A leader hands over, unless an earlier " +
				"leader did the same. In the synchronous modes each crash of the primary causes a failover, and three " +
				"crashes as the primary within ten minutes suffice. A former leader reports the problem for 30 " +
				"minutes, and it is a warning there and on a standby. A server that pgha has killed does not count.",
			Action: "Find the cause in PostgreSQL's log and the kernel log. If the next primary crashes too, look for a " +
				"statement or an extension that causes it.",
		},
		{
			Code: DataDamaged, Severity: Critical, Title: "the data has damaged pages",
			Explanation: "A query, WAL replay, a clone, a backup or a page check found a damaged page on this member. " +
				"Other members are preferred as the primary, for reads and as the source of a clone.",
			Action: "Check the storage, and rebuild the member with `pghactl reinit`. After a repair in place, run " +
				"`pghactl acknowledge-damage`. See " +
				"[Data is damaged](../how-to/disaster-recovery.md#data-is-damaged).",
		},
		{
			Code: ReplicateFromIgnored, Severity: Warning, Title: "standby ignores its replicatefrom tag",
			Explanation: "The leader's WAL would not reach the standby through the named member, so it streams from " +
				"the leader.",
			Action: "Repair the named member, or remove a cycle from the tags. The standby returns automatically.",
		},
		{
			Code: MemberNameConflict, Severity: Warning, Title: "member names differ only in case",
			Explanation: "PostgreSQL cannot tell these members apart, so neither is used as a synchronous standby.",
			Action:      "Rename one of the members.",
		},
	}
}

// Codes of point-in-time recovery.
const (
	RestorePaused Code = "restore_paused"
)

func restoreCatalog() Catalog {
	return Catalog{
		{
			Code: RestorePaused, Severity: Warning, Title: "restore awaits a decision",
			Explanation: "The restored member is paused at the recovery target and can be queried directly. It stays out " +
				"of service until the restore is accepted or abandoned.",
			Action: "Run `pghactl restore accept` to discard the commits after the target, or `pghactl restore abandon` " +
				"to make the member a standby again.",
		},
	}
}

// Codes of major upgrades.
const (
	MemberKept Code = "member_kept"
)

func upgradeCatalog() Catalog {
	return Catalog{
		{
			Code: MemberKept, Severity: Warning, Title: "major upgrade awaits a decision",
			Explanation: "This standby keeps the data of the previous major version, so that the upgrade can be reverted. " +
				"Its server is stopped, and the cluster has one standby less.",
			Action: "Run `pghactl upgrade finish` if the new version works. `pghactl upgrade revert` returns to the old " +
				"version and discards all commits since the upgrade.",
		},
	}
}
