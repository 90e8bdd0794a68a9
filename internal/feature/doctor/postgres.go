package doctor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/postgres"
)

const settingsQuery = `SELECT current_setting('data_checksums')::bool, current_setting('fsync')::bool,
	current_setting('full_page_writes')::bool,
	current_setting('archive_mode') <> 'off' AND
		concat(current_setting('archive_command'), current_setting('archive_library', true)) <> '',
	ARRAY(SELECT format('line %s: %s %s %s %s', line_number, type, array_to_string(database, ','),
			array_to_string(user_name, ','), coalesce(address || '/' || netmask, address))
		FROM pg_hba_file_rules WHERE auth_method = 'trust' AND type <> 'local'
			AND address NOT IN ('::1', 'localhost', 'samehost') AND address NOT LIKE '127.%' ORDER BY line_number),
	ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 ORDER BY 1),
	current_setting('data_directory'), (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'),
	current_setting('dynamic_library_path'), current_setting('shared_preload_libraries'),
	CASE WHEN current_setting('ssl')::bool THEN current_setting('ssl_cert_file') ELSE '' END,
	CASE WHEN current_setting('ssl')::bool THEN current_setting('ssl_ca_file') ELSE '' END,
	current_setting('server_version_num')::int`

// lowersCommitQuery reads the server's value from its files, because the agent's session overrides it.
const lowersCommitQuery = `SELECT EXISTS (SELECT FROM (SELECT unnest(setconfig) FROM pg_db_role_setting
		UNION ALL SELECT name || '=' || setting FROM pg_file_settings WHERE applied) s (assignment)
	WHERE assignment ~* '^synchronous_commit=(local|remote_write|off|no|false|0)$')`

const objectsQuery = `SELECT
	ARRAY(SELECT extname::text FROM pg_extension WHERE extname NOT IN (SELECT name FROM pg_available_extensions)),
	ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE prolang = (SELECT oid FROM pg_language WHERE lanname = 'c'))`

// The queries for collations return the name, the recorded version and the version on this host.
const (
	usedCollations = `SELECT oid::regcollation::text, collversion, coalesce(pg_collation_actual_version(oid), '')
		FROM pg_collation WHERE collversion IS NOT NULL
			AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n')`
	defaultCollation = `SELECT '', coalesce(datcollversion, ''), coalesce(pg_database_collation_actual_version(oid), '')
		FROM pg_database WHERE datname = current_database()`
	// PostgreSQL 14 has no version for the default collation, but all collations of the C library have the same one.
	defaultCollation14 = `SELECT '', '', coalesce((SELECT pg_collation_actual_version(c.oid) FROM pg_collation c
			WHERE collprovider = 'c' AND collversion IS NOT NULL LIMIT 1), '')
		FROM pg_database WHERE datname = current_database() AND datcollate !~ '^(C|POSIX)(\.|$)'`
)

// installation locates the files of a server.
type installation struct {
	dataDir, libDir, libraryPath string
	version                      int
}

// checkPostgres inspects the settings and then each database. It skips templates, because a session in one would block
// CREATE DATABASE. ctx limits only the first part, and timeout applies to each database.
func (c *Collector) checkPostgres(ctx context.Context, timeout time.Duration) (func(*Facts), error) {
	conn, err := c.Connect(ctx, "")
	if err != nil {
		return nil, err
	}
	var p Postgres
	var in installation
	var databases []string
	var preload, certFile, caFile string
	err = conn.QueryRow(ctx, settingsQuery).Scan(&p.Checksums, &p.Fsync, &p.FullPageWrites, &p.Archives, &p.Trusted,
		&databases, &in.dataDir, &in.libDir, &in.libraryPath, &preload, &certFile, &caFile, &in.version)
	if err == nil {
		p.AsyncSubscriptions, err = postgres.AsyncSubscriptions(ctx, conn)
	}
	if err == nil {
		err = conn.QueryRow(ctx, lowersCommitQuery).Scan(&p.LowersCommit)
	}
	if err == nil {
		err = conn.QueryRow(ctx, sizesQuery).Scan(&p.Sizes)
	}
	_ = conn.Close(ctx) // the result is complete
	if err != nil {
		return nil, err
	}
	_, missing := in.splitLibraries(preload)
	for _, name := range missing {
		p.MissingLibraries = append(p.MissingLibraries, name+" (shared_preload_libraries)")
	}
	certificates, err := readCertificates(
		map[string]string{"ssl_cert_file": in.path(certFile), "ssl_ca_file": in.path(caFile)}, c.RenewedDir)
	errs := []error{err}
	memory, tune := c.Tuning()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), MaxTimeout*4/5)
	defer cancel()
	for i, database := range databases {
		stalled := time.AfterFunc(timeout, cancel)
		err := c.checkDatabase(ctx, in, database, &p)
		stalled.Stop()
		c.databases.Add(1)
		if err != nil && ctx.Err() != nil {
			errs = append(errs, fmt.Errorf("timed out after %d of %d databases", i, len(databases)))
			break
		} else if err != nil {
			errs = append(errs, fmt.Errorf("database %s: %w", database, err))
		}
	}
	return func(f *Facts) {
		f.MemoryBytes, f.Tune = memory, tune
		f.Postgres, f.Certificates = &p, append(f.Certificates, certificates...)
	}, errors.Join(errs...)
}

// checkDatabase adds the collations of a database to p, and the extensions and libraries that it cannot load.
func (c *Collector) checkDatabase(ctx context.Context, in installation, database string, p *Postgres) error {
	conn, err := c.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx) //nolint:errcheck // read-only
	var extensions, libraries []string
	if err := conn.QueryRow(ctx, objectsQuery).Scan(&extensions, &libraries); err != nil {
		return err
	}
	for _, name := range extensions {
		p.MissingExtensions = append(p.MissingExtensions, name+" (database "+database+")")
	}
	for _, name := range slices.DeleteFunc(libraries, in.hasLibrary) {
		p.MissingLibraries = append(p.MissingLibraries, name+" (database "+database+")")
	}
	query := defaultCollation
	if in.version < 150000 {
		query = defaultCollation14
	}
	rows, _ := conn.Query(ctx, query+" UNION ALL "+usedCollations) // ForEachRow returns the error
	found := Collation{Database: database}
	_, err = pgx.ForEachRow(rows, []any{&found.Name, &found.Recorded, &found.Actual}, func() error {
		p.Collations = append(p.Collations, found)
		return nil
	})
	return err
}

// path resolves a file name as the server does. An empty name stays empty.
func (in installation) path(file string) string {
	if rest, ok := strings.CutPrefix(file, "$libdir"); ok {
		return in.libDir + rest
	}
	if file == "" || filepath.IsAbs(file) {
		return file
	}
	return filepath.Join(in.dataDir, file)
}

// hasLibrary reports whether the server would find a library, by the rules in "C-Language Functions" in PostgreSQL's
// manual. It does not load the library.
func (in installation) hasLibrary(name string) bool {
	candidates := []string{name}
	if !strings.Contains(name, "/") {
		for _, dir := range filepath.SplitList(in.libraryPath) {
			candidates = append(candidates, dir+"/"+name)
		}
	}
	for _, file := range candidates {
		for _, suffix := range []string{"", ".so"} {
			if info, err := os.Stat(in.path(file) + suffix); err == nil && !info.IsDir() {
				return true
			}
		}
	}
	return false
}
