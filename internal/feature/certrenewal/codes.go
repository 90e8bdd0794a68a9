package certrenewal

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	CertificateExpiring problem.Code = "certificate_expiring"
	TLSReloadFailed     problem.Code = "tls_reload_failed"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: CertificateExpiring, Severity: problem.Warning, Title: "certificate expires soon or has expired",
		Explanation: "A certificate, or one of its issuers, expires within 14 days. Those that are issued " +
			"from a cluster secret are renewed before that. After the expiry, the severity is critical: new " +
			"connections with this member are refused, and a primary that cannot renew its lease stops " +
			"accepting writes.",
		Action: "Replace the files. The member loads them within seconds and needs no restart.",
	}, {
		Code: TLSReloadFailed, Severity: problem.Warning, Title: "could not reload the TLS certificate",
		Explanation: "The cluster secret or the certificate files were changed and cannot be used, or the copy for " +
			"PostgreSQL could not be written. The previous certificate remains in use, but the agent may not start again.",
		Action: "Follow the remedy in the problem. The files are read again every two seconds.",
	}}
}
