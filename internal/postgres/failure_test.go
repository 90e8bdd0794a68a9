package postgres

import (
	"testing"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// Permanent rejections need a different action, while transient failures are retried.
func TestClassify_SeparatesTransientFromPermanentFailures(t *testing.T) {
	t.Parallel()
	const at = `pg_rewind: error: connection to server at "10.0.0.1", port 5432 failed: FATAL:  `
	for out, transient := range map[string]bool{
		`pg_rewind: error: could not fetch remote file "global/pg_control": ERROR:  permission denied for function pg_read_binary_file`: false,
		at + `password authentication failed for user "rewinder"`:                                                                       false,
		at + `no pg_hba.conf entry for host "10.0.0.2", user "rewinder", database "postgres", no encryption`:                            false,
		at + `pg_hba.conf rejects connection for host "10.0.0.2", user "rewinder", database "postgres"`:                                 false,
		at + `role "rewinder" is not permitted to log in`:                                                                               false,
		at + `role "rewinder" does not exist`:                                                                                           false,
		at + `database "app" does not exist`:                                                                                            false,
		at + "permission denied for database \"postgres\"\nDETAIL:  User does not have CONNECT privilege.":                              false,
		at + `too many connections for role "rewinder"`:                                                                                 false,
		at + `connection requires a valid client certificate`:                                                                           false,
		`pg_rewind: error: connection to server failed: server does not support SSL, but SSL was required`:                              false,
		`pg_rewind: error: connection to server failed: SSL error: certificate verify failed`:                                           false,
		"pg_rewind: unrecognized option '--frobnicate'\nTry \"pg_rewind --help\" for more information.":                                 false,
		`pg_rewind: error: could not open target file "/data/base/1/1259": Permission denied`:                                           false,
		at + `the database system is starting up`:                                                                                       true,
		`pg_rewind: error: connection to server at "10.0.0.1", port 5432 failed: SSL SYSCALL error: EOF detected`:                       true,
		"pg_rewind: error: connection to server failed: Permission denied\n\tIs the server running on that host":                        true,
		at + `terminating connection due to administrator command`:                                                                      true,
		at + `sorry, too many clients already`:                                                                                          true,
		`pg_rewind: error: connection to server at "10.0.0.1", port 5432 failed: Connection refused`:                                    true,
		`pg_rewind: error: could not fetch file list: server closed the connection unexpectedly`:                                        true,
		`pg_rewind: error: could not write file "/data/base/1/1259": No space left on device`:                                           true,
	} {
		kind, hint := proc.Diagnose(out)
		got := Classify(&proc.ExitError{Program: "pg_rewind", Output: out, Kind: kind, Hint: hint})
		if (got == ClassPeer || got == ClassEnvironment) != transient {
			t.Errorf("%s\nis classified as %d (%s); want transient: %v", out, got, kind, transient)
		}
	}
}
