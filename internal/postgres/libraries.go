package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/safetext"
)

// The processes of a server are forks of its postmaster, and load some libraries only when they need them. After an
// update, a new library may need symbols that the old program lacks. The checks in this file have the server try.

// ReplacedPrograms returns "" unless the postmaster runs a program or library whose file has been replaced or removed.
// The result then changes with each further replacement of the program, and is meant only for comparisons.
func ReplacedPrograms(postmaster int) string {
	replaced := procfs.DeletedLibraries(postmaster)
	exe := procfs.Path(postmaster, "exe")
	path, err := os.Readlink(exe)
	running, err2 := os.Stat(exe)
	if err == nil && err2 == nil {
		path = strings.TrimSuffix(path, " (deleted)")
		if installed, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
			replaced = append(replaced, path)
		} else if err == nil && !os.SameFile(running, installed) {
			replaced = append(replaced, path+" "+installed.ModTime().String())
		}
	}
	return strings.Join(replaced, ", ")
}

// ReceiverLoadFailure returns the server's message if a new process cannot load the library of the WAL receiver, and
// otherwise "".
func (c *Checks) ReceiverLoadFailure(ctx context.Context) (string, error) {
	conn, _, err := c.conns.connectLocal(ctx, c.opt.Database, nil, nil)
	if err != nil {
		return "", fmt.Errorf("could not test the library of the WAL receiver: %w", err)
	}
	defer closeConn(conn)
	return loadFailure(ctx, conn, "libpqwalreceiver")
}

// LoadFailure is like ReceiverLoadFailure for the installed libraries that are in use: those of users' functions and
// their languages, of JIT compilation, and on a primary those of replication slots and subscriptions. It connects to
// every database. A database that cannot be checked causes an error only if no failure is found.
func (c *Checks) LoadFailure(ctx context.Context) (string, error) {
	conn, _, err := c.conns.connectLocal(ctx, c.opt.Database, nil, nil)
	if err != nil {
		return "", fmt.Errorf("could not test the libraries that are in use: %w", err)
	}
	var dir string
	var databases, libraries []string
	err = conn.QueryRow(ctx, serverLibrariesQuery).Scan(&dir, &databases, &libraries)
	closeConn(conn)
	if err != nil {
		return "", fmt.Errorf("could not list the libraries that are in use: %w", err)
	}
	var skipped error
	for _, database := range databases {
		found, err := c.databaseLibraries(ctx, database)
		if err != nil {
			skipped = fmt.Errorf("could not list the libraries of database %q: %w", database, err)
		}
		libraries = append(libraries, found...)
	}
	slices.Sort(libraries)
	// An uninstalled library fails after a restart too.
	libraries = slices.DeleteFunc(slices.Compact(libraries), func(name string) bool { return !installedIn(dir, name) })
	if conn, _, err = c.conns.connectLocal(ctx, c.opt.Database, nil, nil); err != nil {
		return "", fmt.Errorf("could not test the libraries that are in use: %w", err)
	}
	defer closeConn(conn)
	for _, name := range libraries {
		if failure, err := loadFailure(ctx, conn, name); failure != "" || err != nil {
			return failure, err
		}
	}
	return "", skipped
}

const (
	// The agent's sessions turn jit off, so its value for other sessions comes from the files.
	serverLibrariesQuery = `SELECT (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'),
 ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2),
 ARRAY(SELECT plugin::text FROM pg_replication_slots WHERE plugin IS NOT NULL AND NOT pg_is_in_recovery()
  UNION SELECT 'libpqwalreceiver' FROM pg_subscription WHERE subenabled AND NOT pg_is_in_recovery()
  UNION SELECT current_setting('jit_provider') FROM pg_settings WHERE name = 'jit' AND COALESCE(
   (SELECT f.setting FROM pg_file_settings f WHERE f.name = 'jit' AND f.error IS NULL ORDER BY f.seqno DESC LIMIT 1),
   boot_val)::boolean)`
	// The OIDs of objects that initdb has not created begin at 16384.
	databaseLibrariesQuery = `SELECT ARRAY(SELECT DISTINCT COALESCE(h.probin, p.probin)
 FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang LEFT JOIN pg_proc h ON h.oid = l.lanplcallfoid
 WHERE p.oid >= 16384 AND COALESCE(h.probin, p.probin) IS NOT NULL)`
)

func (c *Checks) databaseLibraries(ctx context.Context, database string) (libraries []string, err error) {
	conn, _, err := c.conns.connectLocal(ctx, database, map[string]string{"lock_timeout": "1000"}, nil)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	err = conn.QueryRow(ctx, databaseLibrariesQuery).Scan(&libraries)
	return libraries, err
}

// installedIn reports whether the file of a library exists, given the directory that $libdir stands for.
func installedIn(dir, name string) bool {
	path := strings.TrimPrefix(name, "$libdir/")
	if !filepath.IsAbs(path) {
		path = filepath.Join(dir, path)
	}
	_, err := os.Stat(path)
	_, err2 := os.Stat(path + ".so")
	return err == nil || err2 == nil
}

// loadFailure loads a library, and returns the message of the dynamic loader if that fails. An error that the library
// itself raises, for example because it must be preloaded, is no such failure.
func loadFailure(ctx context.Context, conn *pgx.Conn, name string) (string, error) {
	_, err := conn.Exec(ctx, "LOAD '"+strings.ReplaceAll(name, "'", "''")+"'")
	pg, responded := errors.AsType[*pgconn.PgError](err)
	switch {
	case responded && pg.File == "dfmgr.c":
		return safetext.Truncate(pg.Message, maxLogExcerpt), nil
	case err != nil && !responded:
		return "", fmt.Errorf("could not test library %s: %w", name, err)
	}
	return "", nil
}

// ReceiverError returns the last error of a WAL receiver in the server's log, or "". path is the server's stderr file.
// The result is only for display.
func (p *Processes) ReceiverError(path string) (last string) {
	files := StartLog{path: path, data: p.opt.DataDir}.collected()
	for line := range strings.Lines(tailOf(append(files, path)[0], 0)) {
		_, message, fatal := strings.Cut(plainLogLine(strings.TrimSpace(line)), "FATAL:  ")
		if fatal && slices.ContainsFunc([]string{"primary server", "WAL stream"},
			func(s string) bool { return strings.Contains(message, s) }) {
			last = message
		}
	}
	return safetext.Truncate(last, maxLogExcerpt)
}
