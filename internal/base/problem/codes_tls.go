package problem

// Codes of pgha.tls.
const (
	CertificateExpiring Code = "certificate_expiring"
	CertificateExpired  Code = "certificate_expired"
	TLSReloadFailed     Code = "tls_reload_failed"
)

func tlsCatalog() Catalog {
	return Catalog{
		{
			Code: CertificateExpiring, Severity: Warning, Title: "the member's certificate expires soon",
			Explanation: "The certificate in `pgha.tls.cert_file`, or one of its issuers, expires within 14 days. " +
				"Certificates that are issued from a cluster secret are renewed before that.",
			Action: "Replace the files. The member loads them within seconds and needs no restart.",
		},
		{
			Code: CertificateExpired, Severity: Critical, Title: "the member's certificate has expired",
			Explanation: "Other members, the embedded etcd and verifying clients refuse new connections with this member. " +
				"Open connections continue. A primary that can no longer renew its lease stops accepting writes.",
			Action: "Replace the files. The member loads them within seconds and needs no restart.",
		},
		{
			Code: TLSReloadFailed, Severity: Warning, Title: "could not reload the TLS certificate",
			Explanation: "The cluster secret or the certificate files were changed and cannot be used, or the copy for " +
				"PostgreSQL could not be written. The previous certificate remains in use, but the agent may not start again.",
			Action: "Follow the remedy in the problem. The files are read again every two seconds.",
		},
	}
}
