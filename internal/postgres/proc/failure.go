package proc

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/redact"
)

// FailureKind is the cause of a program or connection failure, as derived from its error message.
type FailureKind string

// Failure kinds.
const (
	FailureOther              FailureKind = ""
	FailurePassword           FailureKind = "password"
	FailureNotAllowed         FailureKind = "not_allowed" // rejected by pg_hba.conf, or the role lacks a privilege
	FailureUnreachable        FailureKind = "unreachable"
	FailureNotReady           FailureKind = "not_ready" // the source is starting up or shutting down
	FailureTooManyConnections FailureKind = "too_many_connections"
	FailureTooManySenders     FailureKind = "too_many_senders"
	FailureSlot               FailureKind = "slot"
	FailureDiskFull           FailureKind = "disk_full"
	FailureReadOnly           FailureKind = "read_only"
	FailureNotEmpty           FailureKind = "not_empty"
	FailureFilePermission     FailureKind = "file_permission"
	FailureWALRemoved         FailureKind = "wal_removed"
	FailureNotClean           FailureKind = "not_clean" // pg_rewind: the target was not shut down
	FailureOtherSystem        FailureKind = "other_system"
	FailureNoHints            FailureKind = "no_hints" // pg_rewind: neither checksums nor wal_log_hints
	FailureDamaged            FailureKind = "damaged"
	FailureChecksum           FailureKind = "checksum" // pg_basebackup: the source has damaged pages
	FailureLocale             FailureKind = "locale"   // initdb: the locale is not installed
)

// Pattern maps any of several substrings of a message to a value and a hint for the operator.
type Pattern[T any] struct {
	Value      T
	Hint       string
	Substrings []string // in lower case
}

// Match returns the first pattern that matches text, ignoring case, or the zero Pattern if none does.
func Match[T any](patterns []Pattern[T], text string) (none Pattern[T]) {
	text = strings.ToLower(text)
	for _, r := range patterns {
		if slices.ContainsFunc(r.Substrings, func(w string) bool { return strings.Contains(text, w) }) {
			return r
		}
	}
	return none
}

// failurePatterns returns the patterns in matching order, most specific first.
func failurePatterns() []Pattern[FailureKind] {
	return slices.Concat(resourcePatterns, statePatterns)
}

// resourcePatterns covers missing disk space, privileges, connections and slots.
var resourcePatterns = []Pattern[FailureKind]{
	{
		Value:      FailureDiskFull,
		Hint:       "the target disk is full: free up space or enlarge the volume",
		Substrings: []string{"no space left on device", "disk quota exceeded", "file too large"},
	},
	{
		Value:      FailureReadOnly,
		Hint:       "the target file system is read-only: check the kernel's log, and mount it for writing",
		Substrings: []string{"read-only file system"},
	},
	{
		Value: FailureNotAllowed,
		Hint: "the server requested an authentication method that this role does not allow: check that it is the " +
			"intended server, then see require_auth in postgresql.authentication",
		Substrings: []string{"require_auth check failed", "authentication method requirement"},
	},
	{
		Value: FailurePassword,
		Hint:  "wrong password or unknown role: compare postgresql.authentication with the roles on the source",
		Substrings: []string{
			"password authentication failed", "fe_sendauth: no password supplied", "pam authentication failed",
			"ldap authentication failed", "scram authentication failed", "sqlstate 28p01",
		},
	},
	{
		Value:      FailureNotAllowed,
		Hint:       "add a pg_hba.conf entry on the source that allows this role to connect for replication",
		Substrings: []string{"no pg_hba.conf entry", "pg_hba.conf rejects"},
	},
	{
		Value:      FailureNotAllowed,
		Hint:       "the role needs the REPLICATION attribute",
		Substrings: []string{"must be superuser or replication role", "permission denied to start wal sender"},
	},
	{
		Value: FailureNotAllowed,
		Hint: "the role lacks privileges for pg_rewind: grant EXECUTE on pg_ls_dir, pg_stat_file and " +
			"pg_read_binary_file",
		Substrings: []string{"permission denied for function"},
	},
	{
		Value: FailureNotAllowed,
		Hint: "the role cannot log in or lacks a privilege: check postgresql.authentication and the role on " +
			"the source",
		Substrings: []string{
			"permission denied for", "is not permitted to log in", "too many connections for role",
			"too many connections for database", "sqlstate 28000", "sqlstate 42501",
		},
	},
	{
		Value:      FailureTooManySenders,
		Hint:       "raise max_wal_senders on the source",
		Substrings: []string{"exceeds max_wal_senders", "number of requested standby connections"},
	},
	{
		Value:      FailureSlot,
		Hint:       "raise max_replication_slots on the source, or drop unused slots",
		Substrings: []string{"all replication slots are in use", "sqlstate 53400"},
	},
	{
		Value:      FailureSlot,
		Hint:       "the slot does not exist on the source or is in use by another process",
		Substrings: []string{"replication slot"},
	},
	{
		Value:      FailureTooManyConnections,
		Hint:       "the source has reached max_connections",
		Substrings: []string{"too many clients", "remaining connection slots", "sqlstate 53300"},
	},
}

// statePatterns covers the state of the source, the target and the host.
var statePatterns = []Pattern[FailureKind]{
	{
		Value: FailureWALRemoved,
		Hint:  "the source no longer has the required WAL",
		Substrings: []string{
			"has already been removed", "could not find previous wal record", "could not find common ancestor",
		},
	},
	{
		Value:      FailureOtherSystem,
		Hint:       "source and target are different clusters",
		Substrings: []string{"are from different systems"},
	},
	{
		Value:      FailureNoHints,
		Hint:       "neither data checksums nor wal_log_hints are enabled: reinitialize the member from a base backup",
		Substrings: []string{"needs to use either data checksums"},
	},
	{
		Value:      FailureNotClean,
		Hint:       "the server must be shut down cleanly first",
		Substrings: []string{"must be shut down cleanly", "target server must be shut down"},
	},
	{
		Value:      FailureNotEmpty,
		Hint:       "the target directory must be empty: move its contents elsewhere",
		Substrings: []string{"exists but is not empty"},
	},
	{
		Value: FailureNotReady,
		Hint:  "the source is not ready yet",
		Substrings: []string{
			"the database system is starting up", "the database system is shutting down",
			"not yet accepting connections", "in recovery mode", "sqlstate 57p03",
		},
	},
	{
		Value: FailureUnreachable,
		Hint:  "could not reach the source: check that it is running and that its address is correct",
		Substrings: []string{
			"connection refused", "could not translate host name", "no route to host", "network is unreachable",
			"connection timed out", "timeout expired", "connection reset",
			"server closed the connection unexpectedly", "ssl syscall error", "ssl connection has been closed",
			"unexpected eof while reading", "could not receive data from server", "could not send data to server",
			"no connection to the server", "terminating connection", "could not fork new process",
			"is the server running", // libpq adds this to every failure of connect(2)
		},
	},
	{
		Value:      FailureChecksum,
		Hint:       "the source has damaged pages",
		Substrings: []string{"checksum error occurred"},
	},
	{
		Value: FailureDamaged,
		Hint:  "pg_control is corrupt: reinitialize the member from a base backup",
		Substrings: []string{
			"incorrect checksum in control file", "unexpected control file size", "invalid control file",
		},
	},
	{
		Value: FailureLocale,
		Hint: "the locale is missing on this host: install it (see `locale -a`) and restart the agent, or " +
			"configure a different one, for example bootstrap.initdb: [{locale: C.UTF-8}]",
		Substrings: []string{"invalid locale"},
	},
	{
		Value:      FailureFilePermission,
		Hint:       "the PostgreSQL user cannot write a file in the data directory: check its owner and permissions",
		Substrings: []string{"permission denied"},
	},
}

// Diagnose returns the failure kind and a hint for a program's output or a connection error. Programs run with English
// messages. Connection errors are in the server's language, so they are also matched by SQLSTATE.
func Diagnose(output string) (FailureKind, string) {
	r := Match(failurePatterns(), output)
	return r.Value, r.Hint
}

// WithHint appends a hint for the operator to err if Diagnose recognizes its message.
func WithHint(err error) error {
	if _, hint := Diagnose(err.Error()); hint != "" {
		return fmt.Errorf("%w (%s)", err, hint)
	}
	return err
}

// ExitError describes a program that failed or stopped making progress.
type ExitError struct {
	Program string
	Status  string // for example "exit status 1"
	Code    int    // the exit status; not positive if the program was killed
	Stalled bool   // the program was stopped after Cmd.IdleTimeout, or because its context has stalled
	Output  string // the last lines
	Kind    FailureKind
	Hint    string // remedy for the operator; empty if the cause is unknown
}

func (e *ExitError) Error() string {
	return FormatFailure(e.Program+": "+e.Status, LastLines(e.Output, 3), e.Hint)
}

// FormatFailure appends a program's redacted output and a hint, either of which may be empty, to msg.
func FormatFailure(msg, output, hint string) string {
	if output != "" {
		msg += ": " + redact.Text(output)
	}
	if hint != "" {
		msg += " (" + hint + ")"
	}
	return msg
}

// LastLines returns the last n non-blank lines of s, joined by "; ".
func LastLines(s string, n int) string {
	lines := slices.DeleteFunc(strings.Split(s, "\n"), func(line string) bool { return strings.TrimSpace(line) == "" })
	return strings.TrimSpace(strings.Join(lines[max(0, len(lines)-n):], "; "))
}
