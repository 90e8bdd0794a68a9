package problem

// Codes that one feature reports, and another reports or reacts to.
const (
	BackupNeeded              Code = "backup_needed"
	CertificateExpiring       Code = "certificate_expiring"
	EtcdOpen                  Code = "etcd_open"
	PasswordUnavailable       Code = "password_unavailable"
	DeclaredObjectsNotApplied Code = "declared_objects_not_applied"
	UpgradeBlocked            Code = "upgrade_blocked"
)

func sharedCatalog() Catalog {
	return Catalog{{
		Code: BackupNeeded, Severity: Warning, Title: "no recent backup",
		Explanation: "No backup has followed a point-in-time recovery, so pgBackRest may restore one of the " +
			"discarded history, from which PostgreSQL does not start. `pghactl doctor` also reports eight days " +
			"without a backup.",
		Action: "Take a full backup. With `pgha.backup`, run `pghactl backup now`, and check the " +
			"schedule.",
	}, {
		Code: CertificateExpiring, Severity: Warning, Title: "certificate expires soon or has expired",
		Explanation: "A certificate, or one of its issuers, expires within 14 days. Those that are issued " +
			"from a cluster secret are renewed before that. After the expiry, the severity is critical: new " +
			"connections with this member are refused, and a primary that cannot renew its lease stops " +
			"accepting writes.",
		Action: "Replace the files. The member loads them within seconds and needs no restart.",
	}, {
		Code: EtcdOpen, Severity: Warning, Title: "the consensus store accepts clients without credentials",
		Explanation: "etcd or ZooKeeper requires neither a password nor a client certificate. Any client can " +
			"change the cluster settings, and through them run commands as the user `postgres`. The severity " +
			"is info if the store is used only through loopback addresses.",
		Action: "For the embedded etcd, enable `pgha.tls`. For your own, enable its authentication and " +
			"set `etcd3.username` and `etcd3.password`, or `etcd3.cert` and `etcd3.key`. For ZooKeeper, set " +
			"`zookeeper.auth_data` or `zookeeper.set_acls`.",
	}, {
		Code: PasswordUnavailable, Severity: Warning, Title: "member does not have a current password",
		Explanation: "A password was generated or rotated on another member, and this one could not fetch it. Members " +
			"share passwords only if `pgha.tls` is required. The password in PostgreSQL is left unchanged.",
		Action: "Start the member that has the password, or set a new one with `pghactl rotate-password`.",
	}, {
		Code: DeclaredObjectsNotApplied, Severity: Warning,
		Title: "declared roles and databases were not applied",
		Explanation: "The declaration in `pgha.declaration` refers to something that does not exist, drops something " +
			"that is in use, or a statement or a request for a password failed. The leader retries at least every five minutes.",
		Action: "If the problem names a mistake in the declaration, correct it on all members and run `pghactl reload`. " +
			"`pghactl apply --dry-run` lists all mistakes.",
	}, {
		Code: UpgradeBlocked, Severity: Warning, Title: "declared major version is not in effect",
		Explanation: "`pgha.postgres_version` differs from the version that the cluster runs. A failed check is " +
			"repeated automatically. An attempt that has stopped the primary is not, and neither is a downgrade.",
		Action: "Fix the cause that `pghactl upgrade --to VERSION --check` reports, or correct the setting. After " +
			"a failed attempt or a revert, run `pghactl upgrade --to VERSION`.",
	}}
}
