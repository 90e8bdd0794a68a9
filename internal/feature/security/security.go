// Package security keeps a member's credentials in order. It renews the certificate, ends the sessions of revoked
// credentials, and reports the interfaces that accept clients without any.
package security

import (
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

// Register adds the renewal and the checks. identity is nil without pgha.tls.
func Register(host *feature.Host, identity *pki.Identity) {
	registerRenewal(host, identity)
	registerExposureChecks(host)
}

// Codes of the problems that this package reports.
const (
	TLSReloadFailed           problem.Code = "tls_reload_failed"
	RESTAPIOpen               problem.Code = "rest_api_open"
	RevocationListMissing     problem.Code = "revocation_list_missing"
	MemberCredentialsRejected problem.Code = "member_credentials_rejected"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: TLSReloadFailed, Severity: problem.Warning, Title: "could not reload the TLS certificate",
		Explanation: "The cluster secret or the certificate files were changed and cannot be used, or the copy for " +
			"PostgreSQL could not be written. The previous certificate remains in use, but the agent may not start again.",
		Action: "Follow the remedy in the problem. The files are read again every two seconds.",
	}, {
		Code: RESTAPIOpen, Severity: problem.Warning, Title: "REST API accepts requests without credentials",
		Explanation: "Every client that reaches the REST API can restart PostgreSQL, move the primary and " +
			"change the cluster settings, and through them run commands as the user `postgres`. This is " +
			"Patroni's default. The severity is info if the API listens only on a loopback address. With only " +
			"an allowlist and no shared password, clients can still forge heartbeats.",
		Action: "Set `restapi.authentication` on all members and reload them, or enable `pgha.tls`.",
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
