package exposure

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	RESTAPIOpen               problem.Code = "rest_api_open"
	EtcdOpen                  problem.Code = "etcd_open"
	RevocationListMissing     problem.Code = "revocation_list_missing"
	MemberCredentialsRejected problem.Code = "member_credentials_rejected"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: RESTAPIOpen, Severity: problem.Warning, Title: "REST API accepts requests without credentials",
		Explanation: "Every client that reaches the REST API can restart PostgreSQL, move the primary and " +
			"change the cluster settings, and through them run commands as the user `postgres`. This is " +
			"Patroni's default. The severity is info if the API listens only on a loopback address. With only " +
			"an allowlist and no shared password, clients can still forge heartbeats.",
		Action: "Set `restapi.authentication` on all members and reload them, or enable `pgha.tls`.",
	}, {
		Code: EtcdOpen, Severity: problem.Warning, Title: "the consensus store accepts clients without credentials",
		Explanation: "etcd or ZooKeeper requires neither a password nor a client certificate. Any client can " +
			"change the cluster settings, and through them run commands as the user `postgres`. The severity " +
			"is info if the store is used only through loopback addresses.",
		Action: "For the embedded etcd, enable `pgha.tls`. For your own, enable its authentication and " +
			"set `etcd3.username` and `etcd3.password`, or `etcd3.cert` and `etcd3.key`. For ZooKeeper, set " +
			"`zookeeper.auth_data` or `zookeeper.set_acls`.",
	}, {
		Code: RevocationListMissing, Severity: problem.Warning, Title: "certificate revocation list is missing",
		Explanation: "The file or directory that `sslcrl` or `sslcrldir` names does not exist. Like libpq, the agent " +
			"then connects without checking whether a server's certificate has been revoked.",
		Action: "Install the list, or correct the path in `postgresql.authentication`.",
	}, {
		Code: MemberCredentialsRejected, Severity: problem.Warning,
		Title: "another member rejects this member's credentials",
		Explanation: "Without `pgha.tls`, members derive their credentials from the replication password, and two " +
			"members have no password in common. A leader does not count heartbeats that it rejects, so in the " +
			"synchronous modes `/primary` fails if too few remain. No data is at risk.",
		Action: "Give all members the same `postgresql.authentication.replication.password`, and reload them.",
	}}
}
