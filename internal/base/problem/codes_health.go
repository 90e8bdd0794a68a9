package problem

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
				"five seconds. After `pgha.stall_timeout`, a standby whose disk works takes over.",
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
