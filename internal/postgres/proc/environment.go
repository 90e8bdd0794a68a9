package proc

import (
	"errors"
	"os"
	"slices"
	"strings"
)

// Environment returns the environment for every process that the agent starts: the server and its archive_command,
// PostgreSQL's programs, and the operator's scripts (which also get Options.ScriptEnv). It is the agent's environment
// without connection overrides and secrets.
func Environment() []string {
	given, _ := filterEnvironment(os.Environ())
	return given
}

// ScrubEnvironment unsets the PG* variables that would redirect the agent's connections, and returns them as NAME=value
// for Options.ScriptEnv. withheld names all variables that are not passed to PostgreSQL and its programs.
func ScrubEnvironment() (scriptEnv, withheld []string, err error) {
	_, withheld = filterEnvironment(os.Environ())
	for _, name := range withheld {
		// the agent itself needs the rest
		if strings.HasPrefix(name, "PG") && slices.Contains(overrideVariables(), name) {
			scriptEnv = append(scriptEnv, name+"="+os.Getenv(name))
			err = errors.Join(err, os.Unsetenv(name))
		}
	}
	return scriptEnv, withheld, err
}

func filterEnvironment(environ []string) (given, withheld []string) {
	given = make([]string, 0, len(environ)+2) // not nil, which would mean inheriting the fencer's environment
	for _, entry := range environ {
		name, _, _ := strings.Cut(entry, "=")
		if slices.Contains(overrideVariables(), name) || isSecret(name) {
			withheld = append(withheld, name)
			continue
		}
		given = append(given, entry)
	}
	return given, withheld
}

// overrideVariables lists the variables that could make libpq or PostgreSQL's programs use a different server, role or
// file from the one specified. Names that merely start with PG, such as pgBackRest's, are not affected. The last line
// lists variables that systemd sets for the agent alone.
func overrideVariables() []string {
	return strings.Fields(`
		PGHOST PGHOSTADDR PGPORT PGDATABASE PGUSER PGPASSWORD PGPASSFILE PGSERVICE PGSERVICEFILE PGSYSCONFDIR PGLOCALEDIR
		PGOPTIONS PGAPPNAME PGCONNECT_TIMEOUT PGCLIENTENCODING PGDATESTYLE PGTZ PGGEQO PGTARGETSESSIONATTRS PGLOADBALANCEHOSTS
		PGREQUIREAUTH PGREQUIREPEER PGREQUIRESSL PGCHANNELBINDING PGMINPROTOCOLVERSION PGMAXPROTOCOLVERSION
		PGSSLMODE PGSSLNEGOTIATION PGSSLCOMPRESSION PGSSLCERT PGSSLKEY PGSSLCERTMODE PGSSLROOTCERT PGSSLCRL PGSSLCRLDIR PGSSLSNI
		PGSSLMINPROTOCOLVERSION PGSSLMAXPROTOCOLVERSION PGGSSENCMODE PGGSSLIB PGGSSDELEGATION PGKRBSRVNAME PGREALM
		PGOAUTHCAFILE PGOAUTHDEBUG PGDATA PG_GRANDPARENT_PID
		NOTIFY_SOCKET WATCHDOG_USEC WATCHDOG_PID LISTEN_FDS LISTEN_PID LISTEN_FDNAMES`)
}

// isSecret reports whether a variable belongs to the agent or its container image and may contain a password. URLs and
// inline configurations count, because they can embed one.
func isSecret(name string) bool {
	if !slices.ContainsFunc([]string{"PATRONI_", "PGHA_", "POSTGRES_"},
		func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
		return false
	}
	return slices.ContainsFunc([]string{"PASSWORD", "TOKEN", "SECRET", "AUTH_DATA", "CONFIGURATION", "_URL", "_PROXY"},
		func(part string) bool { return strings.Contains(name, part) })
}

// withEnglishMessages returns an environment for programs whose messages are parsed. The other locale categories are
// unchanged, because initdb creates databases with them.
func withEnglishMessages(environ []string) []string {
	value := func(name string) (found string) {
		for _, entry := range environ {
			if n, v, _ := strings.Cut(entry, "="); n == name {
				found = v
			}
		}
		return found
	}
	all := value("LC_ALL") // would override LC_MESSAGES
	out := slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		overriddenByAll := all != "" && (name == "LANG" || strings.HasPrefix(name, "LC_"))
		return overriddenByAll || slices.Contains([]string{"LC_ALL", "LC_MESSAGES", "LANGUAGE", "PG_COLOR"}, name)
	})
	if all != "" {
		out = append(out, "LANG="+all)
	}
	return append(out, "LC_MESSAGES=C")
}
