package problem

// Codes of declared roles and databases, and of the passwords that pgha manages.
const (
	DeclaredObjectsNotApplied Code = "declared_objects_not_applied"
	PasswordUnavailable       Code = "password_unavailable"
	PasswordNotApplied        Code = "password_not_applied"
)

func declarationCatalog() Catalog {
	return Catalog{
		{
			Code: DeclaredObjectsNotApplied, Severity: Warning, Title: "declared roles and databases were not applied",
			Explanation: "The declaration in `pgha.declaration` refers to something that does not exist, drops something " +
				"that is in use, or a statement failed. The leader retries at least every five minutes.",
			Action: "Correct the declaration on all members and run `pghactl reload`. `pghactl apply --dry-run` lists all mistakes.",
		},
		{
			Code: PasswordUnavailable, Severity: Warning, Title: "member does not have a current password",
			Explanation: "A password was generated or rotated on another member, and this one could not fetch it. Members " +
				"share passwords only if `pgha.tls` is required. The password in PostgreSQL is left unchanged.",
			Action: "Start the member that has the password, or set a new one with `pghactl rotate-password`.",
		},
		{
			Code: PasswordNotApplied, Severity: Warning, Title: "could not save or use a password",
			Explanation: "The agent could not write the credential files or the Kubernetes Secret, or could not reload its " +
				"configuration with a rotated password. It retries.",
			Action: "Fix the cause that the problem names, such as a full disk or an invalid configuration file.",
		},
	}
}
