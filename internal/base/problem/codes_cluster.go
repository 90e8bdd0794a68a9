package problem

// Codes of problems with the leader and the bootstrap.
const (
	NoLeader                Code = "no_leader"
	ElectionWaiting         Code = "election_waiting"
	LeaderNotResponding     Code = "leader_not_responding"
	FailsafeActive          Code = "failsafe_active"
	PrimaryWithoutLeaderKey Code = "primary_without_leader_key"
	PatroniPrimaryNotFenced Code = "patroni_primary_not_fenced"
	FailoverVote            Code = "failover_vote"
	Paused                  Code = "paused"
	NotBootstrapped         Code = "not_bootstrapped"
	BootstrapRunning        Code = "bootstrap_running"
	BootstrapAbandoned      Code = "bootstrap_abandoned"
	BootstrapFailed         Code = "bootstrap_failed"
)

func leadershipCatalog() Catalog {
	return Catalog{
		{
			Code: NoLeader, Severity: Critical, Title: "the cluster has no leader",
			Explanation: "No member holds the leader key, so no member accepts writes. This is normal for a few " +
				"seconds during a failover.",
			Action: "Run `pghactl why` to see what each member is waiting for.",
		},
		{
			Code: ElectionWaiting, Severity: Critical, Title: "an election is in progress",
			Explanation: "The members wait for a lease to expire, or for a member that may have more WAL. This is " +
				"normal after a boot of all hosts in which one stays off.",
			Action: "None. The summary states how long the wait can take.",
		},
		{
			Code: LeaderNotResponding, Severity: Critical, Title: "the leader does not respond",
			Explanation: "The leader's agent did not respond to this client. If its host has failed, its lease expires " +
				"within the time shown, and a standby is promoted. With etcd, an election among its members " +
				"restarts that time.",
			Action: "Wait for the failover, then check the host. If the leader keeps its lease, check the network " +
				"between the client and its REST API.",
		},
		{
			Code: FailsafeActive, Severity: Warning, Title: "failsafe mode keeps the primary running",
			Explanation: "The leader cannot renew its lease in the consensus store. It remains the primary only while " +
				"every other member responds and promises not to replace it.",
			Action: "Restore the consensus store. Until then, do not stop or restart any member: the primary would " +
				"be demoted.",
		},
		{
			Code: PrimaryWithoutLeaderKey, Severity: Critical, Title: "primary is running without the leader key",
			Explanation: "A member that is not the leader reports a running primary. This risks a split brain: writes " +
				"to it are lost when it rejoins.",
			Action: "Stop sending clients to that member, and check its agent. In maintenance mode, run `pghactl " +
				"why NAME` before you resume.",
		},
		{
			Code: PatroniPrimaryNotFenced, Severity: Critical, Title: "Patroni primary accepts writes without a lease",
			Explanation: "A member that is managed by Patroni lost its lease, but its server is still writable. No " +
				"other member is promoted until it stops.",
			Action: "Stop Patroni and PostgreSQL on that host.",
		},
		{
			Code: FailoverVote, Severity: Warning, Title: "standby voted for a failover",
			Explanation: "The standby lost its heartbeat to the leader, froze its WAL receiver and voted. It confirms " +
				"no commits while it is frozen.",
			Action: "Usually nothing: it is promoted, follows the new leader, or thaws. If the problem persists, " +
				"run `pghactl why`.",
		},
		{
			Code: Paused, Severity: Info, Title: "maintenance mode is on",
			Explanation: "Automatic failover is disabled, and the agents do not start or stop PostgreSQL on their own.",
			Action:      "Run `pghactl resume` when the maintenance is done.",
		},
		{
			Code: NotBootstrapped, Severity: Critical, Title: "the cluster is not bootstrapped",
			Explanation: "No member has initialized the cluster yet.",
			Action:      "Start an agent whose configuration file has a `bootstrap` section.",
		},
		{
			Code: BootstrapRunning, Severity: Warning, Title: "bootstrap is in progress",
			Explanation: "The first member is initializing the cluster, which does not accept connections yet.",
			Action:      "Wait. If it takes too long, check that member's log.",
		},
		{
			Code: BootstrapAbandoned, Severity: Critical, Title: "bootstrap was interrupted",
			Explanation: "The member that began to initialize the cluster has disappeared.",
			Action: "Start that member again. Any other member with a `bootstrap` section also restarts the " +
				"bootstrap automatically.",
		},
		{
			Code: BootstrapFailed, Severity: Warning, Title: "could not bootstrap the cluster",
			Explanation: "The last attempt to create the cluster failed, or this member's `bootstrap` section " +
				"cannot be used: `initdb` rejects its options, the method cannot run, or the source cannot be " +
				"cloned.",
			Action: "Fix the cause that the summary names, and reload the agent.",
		},
	}
}

// Codes of problems with the state of a member.
const (
	MemberMissing       Code = "member_missing"
	NoFaultTolerance    Code = "no_fault_tolerance"
	SharedNode          Code = "shared_node"
	AgentsUnreachable   Code = "agents_unreachable"
	WrongAPIAddress     Code = "wrong_api_address"
	MemberBusy          Code = "member_busy"
	PostgresStopped     Code = "postgres_stopped"
	PostgresStartFailed Code = "postgres_start_failed"
	PendingRestart      Code = "pending_restart"
)

func memberCatalog() Catalog {
	return Catalog{
		{
			Code: MemberMissing, Severity: Warning, Title: "member is missing",
			Explanation: "A former member has no key in the consensus store: its agent is stopped or cannot reach the " +
				"store. It is listed until `member_slots_ttl` has passed.",
			Action: "Check its host, its agent and its connection to the consensus store. If it is gone " +
				"permanently, run `pghactl member remove`.",
		},
		{
			Code: NoFaultTolerance, Severity: Warning, Title: "one more failure would stop writes",
			Explanation: "etcd would lose its majority with one more voter, or strict mode has a single standby. Failsafe " +
				"mode helps only if etcd runs on other hosts than the members.",
			Action: "Start the host that is down, or replace it with `pgha-agent init --join`. On a member that runs " +
				"no etcd, the same command makes it a voter.",
		},
		{
			Code: SharedNode, Severity: Warning, Title: "members share a Kubernetes node",
			Explanation: "The loss of that node stops several members at once. Commits wait for a standby on another " +
				"node than the primary's if one streams. Otherwise all their copies are on one node.",
			Action: "Provide a node for each member, and set `antiAffinity: required`. A member with a local volume " +
				"moves only if you delete its claim and its pod. On a test cluster with one node, ignore the warning.",
		},
		{
			Code: AgentsUnreachable, Severity: Warning, Title: "could not reach any agent",
			Explanation: "The leader's lease is current, but no agent responded to this client. Problems that only the " +
				"agents report are not shown.",
			Action: "Allow this host to connect to the members' REST API, or run the command on a member.",
		},
		{
			Code: WrongAPIAddress, Severity: Warning, Title: "member's address leads to another agent",
			Explanation: "The agent at the member's published address is another member, or belongs to another " +
				"cluster, and refuses the requests. A loopback address on several hosts is the usual cause.",
			Action: "Set `restapi.connect_address` to an address at which the other hosts reach the member, and " +
				"restart its agent.",
		},
		{
			Code: MemberBusy, Severity: Warning, Title: "member is temporarily out of service",
			Explanation: "It is being cloned, rewound, restored or upgraded, or PostgreSQL is starting, stopping or " +
				"replaying WAL. The severity is critical on the leader.",
			Action: "None. `pghactl list` shows the progress.",
		},
		{
			Code: PostgresStopped, Severity: Warning, Title: "PostgreSQL is stopped",
			Explanation: "The server is not running. The severity is critical on the leader.",
			Action:      "The agent starts it, except in maintenance mode or after the agent itself was stopped.",
		},
		{
			Code: PostgresStartFailed, Severity: Warning, Title: "could not start PostgreSQL",
			Explanation: "The start, the bootstrap or the restore failed. The agent keeps retrying. Critical on the " +
				"leader.",
			Action: "Fix the cause that `pghactl why` shows. Run `pghactl reinit` only if the data is beyond " +
				"repair and another member is the leader.",
		},
		{
			Code: PendingRestart, Severity: Info, Title: "PostgreSQL needs a restart",
			Explanation: "Changed parameters take effect only after a restart.",
			Action:      "Run `pghactl restart NAME --pending`.",
		},
	}
}
