package proc

import (
	"errors"
	"os"
	"slices"
	"strings"
)

// Environment is what everything that the agent starts is given: the server with its archive_command, PostgreSQL's programs,
// and the operator's scripts, which get Options.ScriptEnv besides. It is the service's own without what would mislead them and without the agent's secrets.
func Environment() []string {
	given, _ := passedOn(os.Environ())
	return given
}

// Unmislead takes the variables out of this process that would mislead its own connections, and returns them as NAME=value for
// Options.ScriptEnv. Withheld names all variables that PostgreSQL and its programs are not given.
func ScrubEnvironment() (scriptEnv, withheld []string, err error) {
	_, withheld = passedOn(os.Environ())
	for _, name := range withheld {
		if strings.HasPrefix(name, "PG") && slices.Contains(misleading(), name) { // the others the agent needs itself
			scriptEnv = append(scriptEnv, name+"="+os.Getenv(name))
			err = errors.Join(err, os.Unsetenv(name))
		}
	}
	return scriptEnv, withheld, err
}

func passedOn(environ []string) (given, withheld []string) {
	given = make([]string, 0, len(environ)+2) // never nil, which would mean the fencer's
	for _, entry := range environ {
		name, _, _ := strings.Cut(entry, "=")
		if slices.Contains(misleading(), name) || isSecret(name) {
			withheld = append(withheld, name)
			continue
		}
		given = append(given, entry)
	}
	return given, withheld
}

// misleading lists the variables by which PostgreSQL's programs, or the library that they connect with, would take another
// server, role or file than the one that they are told. Names that only begin alike, as those of pgBackRest, are no business
// of ours. The last line is between the service manager and the agent.
func misleading() []string {
	return strings.Fields(`
		PGHOST PGHOSTADDR PGPORT PGDATABASE PGUSER PGPASSWORD PGPASSFILE PGSERVICE PGSERVICEFILE PGSYSCONFDIR PGLOCALEDIR
		PGOPTIONS PGAPPNAME PGCONNECT_TIMEOUT PGCLIENTENCODING PGDATESTYLE PGTZ PGGEQO PGTARGETSESSIONATTRS PGLOADBALANCEHOSTS
		PGREQUIREAUTH PGREQUIREPEER PGREQUIRESSL PGCHANNELBINDING PGMINPROTOCOLVERSION PGMAXPROTOCOLVERSION
		PGSSLMODE PGSSLNEGOTIATION PGSSLCOMPRESSION PGSSLCERT PGSSLKEY PGSSLCERTMODE PGSSLROOTCERT PGSSLCRL PGSSLCRLDIR PGSSLSNI
		PGSSLMINPROTOCOLVERSION PGSSLMAXPROTOCOLVERSION PGGSSENCMODE PGGSSLIB PGGSSDELEGATION PGKRBSRVNAME PGREALM
		PGDATA PG_GRANDPARENT_PID
		NOTIFY_SOCKET WATCHDOG_USEC WATCHDOG_PID LISTEN_FDS LISTEN_PID LISTEN_FDNAMES`)
}

// isSecret says that a variable is the agent's own, or its image's, and may hold a password: an address or a whole
// configuration may, too.
func isSecret(name string) bool {
	if !slices.ContainsFunc([]string{"PATRONI_", "PGHA_", "POSTGRES_"}, func(own string) bool { return strings.HasPrefix(name, own) }) {
		return false
	}
	return slices.ContainsFunc([]string{"PASSWORD", "TOKEN", "SECRET", "CONFIGURATION", "_URL", "_PROXY"}, func(word string) bool { return strings.Contains(name, word) })
}

// inEnglish is an environment for programs whose messages are read here. The rest of the locale stays: initdb makes the
// databases with it.
func withEnglishMessages(environ []string) []string {
	value := func(name string) (found string) {
		for _, entry := range environ {
			if n, v, _ := strings.Cut(entry, "="); n == name {
				found = v
			}
		}
		return found
	}
	all := value("LC_ALL") // would win over the language of messages
	out := slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return name == "LC_ALL" || name == "LC_MESSAGES" || name == "LANGUAGE" || name == "PG_COLOR" ||
			all != "" && (name == "LANG" || strings.HasPrefix(name, "LC_"))
	})
	if all != "" {
		out = append(out, "LANG="+all)
	}
	return append(out, "LC_MESSAGES=C")
}
