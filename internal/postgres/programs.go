package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/postgres/datadir"
)

// ProgramSearch looks for PostgreSQL's programs where the configuration does not name their directory.
type ProgramSearch struct {
	DataDir string // what lies there tells the version that is needed
	Server  string // the name of the server's program, usually postgres
	Path    string // as in $PATH
	// Places are patterns of directories; empty: where the packages of Debian and of Red Hat put them.
	Places []string
}

// Find gives the directory and the major version. PATH comes first, as for any program; then what is installed, if only one version
// is, or the data names it.
func (p ProgramSearch) Find(ctx context.Context) (dir string, major int, err error) {
	need, _ := datadir.MajorVersion(p.DataDir)  // zero: there is no data, or it cannot be read
	var other []string                          // those of another version
	var broken error                            // one that does not run
	versionIn := func(dir string) (major int) { // zero: no program that runs
		path := filepath.Join(dir, p.Server)
		if filepath.IsAbs(dir) && executable(path) {
			var err error
			major, err = ProgramMajor(ctx, path)
			broken = cmp.Or(broken, err)
		}
		return major
	}
	for _, dir := range filepath.SplitList(p.Path) {
		switch major := versionIn(dir); major {
		case 0:
		case cmp.Or(need, major):
			return dir, major, nil
		default:
			other = append(other, dir)
		}
	}
	if len(p.Places) == 0 {
		p.Places = []string{"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/usr/lib/postgresql*/bin", "/usr/local/pgsql/bin"}
	}
	found := map[int]string{}
	for _, pattern := range p.Places {
		dirs, _ := filepath.Glob(pattern) // the patterns are ours
		for _, dir := range dirs {
			if major := versionIn(dir); major != 0 && found[major] == "" {
				found[major] = dir
				other = append(other, dir)
			}
		}
	}
	switch {
	case need != 0 && found[need] != "":
		return found[need], need, nil
	case broken != nil && (need != 0 || len(found) == 0):
		return "", 0, fmt.Errorf("a program of PostgreSQL does not run: %w: mend that, or say postgresql.bin_dir", broken)
	case need != 0 && len(other) > 0:
		return "", 0, fmt.Errorf("the data in %s is of PostgreSQL %d, and only other versions are installed (%s): install that one, or say postgresql.bin_dir",
			p.DataDir, need, strings.Join(other, ", "))
	case len(found) == 1:
		for major, dir := range found {
			return dir, major, nil
		}
	case len(found) > 1:
		slices.Sort(other)
		return "", 0, fmt.Errorf("several versions of PostgreSQL are installed (%s): say which in postgresql.bin_dir", strings.Join(other, ", "))
	}
	return "", 0, fmt.Errorf("no program %s in PATH (%s) nor in %s: install PostgreSQL's server, or say postgresql.bin_dir",
		p.Server, p.Path, strings.Join(p.Places, ", "))
}

func executable(path string) bool {
	_, err := exec.LookPath(path) // which looks no further for a path
	return err == nil
}

// versionTime is plenty for a program that only says its version.
const versionTime = 10 * time.Second

// ProgramMajor asks a program of PostgreSQL for its major version.
func ProgramMajor(ctx context.Context, path string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, versionTime)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, "--version").Output()
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(string(e.Stderr))) // a library that is missing, say
	}
	if err != nil {
		return 0, fmt.Errorf("%s --version: %w", path, err)
	}
	return versionOf(string(out))
}

func versionOf(output string) (int, error) {
	m := regexp.MustCompile(`\(PostgreSQL\) (\d+)`).FindStringSubmatch(output)
	if m == nil {
		return 0, errors.New("no version in " + strconv.Quote(strings.TrimSpace(output)))
	}
	return strconv.Atoi(m[1])
}

// Environment is what everything that the agent starts is given: the server with its archive_command, PostgreSQL's programs,
// and the operator's scripts, which get Options.ScriptEnv besides. It is the service's own without what would mislead them and without the agent's secrets.
func Environment() []string {
	given, _ := passedOn(os.Environ())
	return given
}

// Unmislead takes the variables out of this process that would mislead its own connections, and returns them as NAME=value for
// Options.ScriptEnv. Withheld names all variables that PostgreSQL and its programs are not given.
func Unmislead() (scriptEnv, withheld []string, err error) {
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
func inEnglish(environ []string) []string {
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

// serverEnvironment is that of the postmaster.
func (s *Server) serverEnvironment() []string {
	env := append(Environment(), "PGDATA="+s.opt.DataDir) // as pg_ctl has it: an archive_command may count on it
	if n := os.Getenv("PG_MALLOC_ARENA_MAX"); n != "" {   // for the server alone, as Patroni has it
		env = append(slices.DeleteFunc(env, func(e string) bool { return strings.HasPrefix(e, "MALLOC_ARENA_MAX=") }), "MALLOC_ARENA_MAX="+n)
	}
	if name := s.krbSrvName(); name != "" {
		env = append(env, "PGKRBSRVNAME="+name)
	}
	return env
}
