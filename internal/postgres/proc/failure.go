package proc

import (
	"fmt"
	"slices"
	"strings"
)

// FailureKind says why a helper program or a connection failed, as far as its words tell.
type FailureKind string

// The kinds of failure.
const (
	FailureOther              FailureKind = ""
	FailurePassword           FailureKind = "password"
	FailureNotAllowed         FailureKind = "not_allowed" // pg_hba.conf refuses, or the role lacks REPLICATION
	FailureUnreachable        FailureKind = "unreachable"
	FailureNotReady           FailureKind = "not_ready" // the source starts up or stops
	FailureTooManyConnections FailureKind = "too_many_connections"
	FailureTooManySenders     FailureKind = "too_many_senders"
	FailureSlot               FailureKind = "slot"
	FailureDiskFull           FailureKind = "disk_full"
	FailureNotEmpty           FailureKind = "not_empty"
	FailureFilePermission     FailureKind = "file_permission"
	FailureWALRemoved         FailureKind = "wal_removed"
	FailureNotClean           FailureKind = "not_clean" // pg_rewind: the target was not shut down
	FailureOtherSystem        FailureKind = "other_system"
	FailureNoHints            FailureKind = "no_hints" // pg_rewind: neither checksums nor wal_log_hints
	FailureDamaged            FailureKind = "damaged"
	FailureLocale             FailureKind = "locale" // initdb: this machine does not have it
)

// wordRule says what it means if one of some words is in a text.
type Pattern[T any] struct {
	Value      T
	Hint       string
	Substrings []string // in lower case
}

// firstRule finds the first that holds; else one that says nothing.
func Match[T any](rules []Pattern[T], text string) (none Pattern[T]) {
	text = strings.ToLower(text)
	for _, r := range rules {
		if slices.ContainsFunc(r.Substrings, func(w string) bool { return strings.Contains(text, w) }) {
			return r
		}
	}
	return none
}

// failureRules are tried in order: what is more to the point comes first.
func failureRules() []Pattern[FailureKind] {
	return []Pattern[FailureKind]{
		{
			Value:      FailureDiskFull,
			Hint:       "no space left where the data goes: free some, or enlarge the volume",
			Substrings: []string{"no space left on device", "disk quota exceeded", "file too large"},
		},
		{
			Value: FailurePassword,
			Hint:  "the password for this role is wrong, or there is no such role: compare authentication in the configuration with the roles of the source",
			Substrings: []string{
				"password authentication failed", "fe_sendauth: no password supplied", "pam authentication failed",
				"ldap authentication failed", "scram authentication failed", "sqlstate 28p01",
			},
		},
		{
			Value:      FailureNotAllowed,
			Hint:       "pg_hba.conf of the source does not let this role in for replication",
			Substrings: []string{"no pg_hba.conf entry", "pg_hba.conf rejects"},
		},
		{
			Value:      FailureNotAllowed,
			Hint:       "the role needs the REPLICATION attribute",
			Substrings: []string{"must be superuser or replication role", "permission denied to start wal sender"},
		},
		{
			Value:      FailureNotAllowed,
			Hint:       "the role may not read what pg_rewind needs: grant EXECUTE on pg_ls_dir, pg_stat_file and pg_read_binary_file",
			Substrings: []string{"permission denied for function"},
		},
		{
			Value: FailureNotAllowed,
			Hint:  "the role may not log in there, or lacks a right: see authentication in the configuration, and the role on the source",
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
			Hint:       "raise max_replication_slots on the source, or drop slots that nobody uses",
			Substrings: []string{"all replication slots are in use", "sqlstate 53400"},
		},
		{
			Value:      FailureSlot,
			Hint:       "the slot is missing on the source or in use by another",
			Substrings: []string{"replication slot"},
		},
		{
			Value:      FailureTooManyConnections,
			Hint:       "the source has no free connection",
			Substrings: []string{"too many clients", "remaining connection slots", "sqlstate 53300"},
		},
		{
			Value: FailureWALRemoved,
			Hint:  "the source no longer has the WAL that is needed",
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
			Hint:       "neither data checksums nor wal_log_hints are on: clone instead",
			Substrings: []string{"needs to use either data checksums"},
		},
		{
			Value:      FailureNotClean,
			Hint:       "the server must be shut down cleanly first",
			Substrings: []string{"must be shut down cleanly", "target server must be shut down"},
		},
		{
			Value:      FailureNotEmpty,
			Hint:       "move the directory aside first",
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
			Hint:  "nobody answers there: is the source running, and the address right?",
			Substrings: []string{
				"connection refused", "could not translate host name", "no route to host", "network is unreachable",
				"connection timed out", "timeout expired", "connection reset",
				"server closed the connection unexpectedly", "no such file or directory\n\tis the server running",
			},
		},
		{
			Value: FailureDamaged,
			Hint:  "pg_control is damaged: clone instead",
			Substrings: []string{
				"incorrect checksum in control file", "unexpected control file size", "invalid control file",
			},
		},
		{
			Value:      FailureLocale,
			Hint:       "this machine does not have that locale: install it (`locale -a` lists what there is) and restart the agent, or name another in the file: bootstrap.initdb: [{locale: C.UTF-8}]",
			Substrings: []string{"invalid locale"},
		},
		{
			Value:      FailureFilePermission,
			Hint:       "a file in the data directory cannot be written by the server's user",
			Substrings: []string{"permission denied"},
		},
	}
}

// classify reads the output of a helper program, which speaks English, or an error of our own connections: of that the words are in
// the language of the server, and the state is not.
func Diagnose(output string) (FailureKind, string) {
	r := Match(failureRules(), output)
	return r.Value, r.Hint
}

// WithHint adds what an operator may do, where an error's words tell.
func WithHint(err error) error {
	if _, hint := Diagnose(err.Error()); hint != "" {
		return fmt.Errorf("%w (%s)", err, hint)
	}
	return err
}

// HelperError is a helper program that failed.
type ExitError struct {
	Program string
	Status  string // as "exit status 1"
	Output  string // the last lines
	Kind    FailureKind
	Hint    string // what an operator may do; empty if nothing is known
}

func (e *ExitError) Error() string {
	return FormatFailure(e.Program+": "+e.Status, LastLines(e.Output, 3), e.Hint)
}

// withReason adds to a message what a program said, and what an operator may do.
func FormatFailure(msg, said, hint string) string {
	if said != "" {
		msg += ": " + said
	}
	if hint != "" {
		msg += " (" + hint + ")"
	}
	return msg
}

func LastLines(s string, n int) string {
	lines := slices.DeleteFunc(strings.Split(s, "\n"), func(line string) bool { return strings.TrimSpace(line) == "" })
	return strings.TrimSpace(strings.Join(lines[max(0, len(lines)-n):], "; "))
}
