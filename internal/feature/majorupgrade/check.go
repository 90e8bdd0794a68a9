package majorupgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/migrate"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// findings are the results of a check. A critical one blocks the upgrade.
type findings []cluster.Problem

// UnmarshalJSON also reads the findings of an earlier version, from the record of an operation or from another member.
func (f *findings) UnmarshalJSON(data []byte) error {
	return json.Unmarshal(migrate.UpgradeFindings(data), (*[]cluster.Problem)(f))
}

func (f *findings) block(remedy, format string, args ...any) {
	f.add(problem.Critical, remedy, fmt.Sprintf(format, args...))
}

func (f *findings) warn(remedy, format string, args ...any) {
	f.add(problem.Warning, remedy, fmt.Sprintf(format, args...))
}

func (f *findings) add(severity problem.Severity, remedy, summary string) {
	p := problem.Problem{Code: "upgrade", Severity: severity, Summary: condense(summary), Remedy: remedy}
	*f = append(*f, cluster.Problem{Problem: p})
}

func (f *findings) blocked() bool {
	return slices.ContainsFunc(*f, func(p cluster.Problem) bool { return p.Severity == problem.Critical })
}

const databasesQuery = `SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1`

// unloggedQuery names the relations that an upgrade resets, because the new version starts in recovery like every new
// leader. It includes empty tables, which can get rows until the shutdown.
const unloggedQuery = `SELECT format('UNLOGGED %s "%s.%s"', CASE relkind WHEN 'r' THEN 'TABLE' ELSE 'SEQUENCE' END, nspname, relname)
	FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relpersistence = 'u' AND relkind IN ('r', 'S')
	ORDER BY relkind DESC, 1`

// catalog holds what a check needs from the running server.
type catalog struct {
	encoding, collate, ctype string
	installUser              string
	// schemaSize estimates the bytes of the cluster without its rows.
	schemaSize int64
	// size is the bytes of all databases that accept connections.
	size int64
	// archiveCommand is empty unless archives is true. It names the library if the server uses one.
	archives       bool
	archiveCommand string
	fullPageWrites bool
	// staleWAL is true if a file has been waiting for the archiver for more than a minute.
	staleWAL                               bool
	prepared, slots, extensions, libraries []string
	// logicalSlots names the slots that pg_upgrade keeps, which are not in slots.
	logicalSlots []string
	unlogged     []FailedObject
	// untrusted is the result of findUntrusted in all databases.
	untrusted []FailedObject
	databases []string
}

func texts(ctx context.Context, conn *pgx.Conn, query string, args ...any) ([]string, error) {
	rows, err := conn.Query(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// whenResponding repeats connect while the server does not respond in time. The agent's connection timeout is meant for
// health checks, and a busy server can exceed it.
func whenResponding[T any](ctx context.Context, connect func() (T, error)) (T, error) {
	const attempts = 15
	for i := 1; ; i++ {
		result, err := connect()
		if !errors.Is(err, postgres.ErrNotRunning) || i == attempts || !wait.Sleep(ctx, time.Second) {
			return result, err
		}
	}
}

func (l *Local) session(ctx context.Context, database string, use func(*pgx.Conn) error) error {
	conn, err := whenResponding(ctx, func() (*pgx.Conn, error) { return l.pg.Connect(ctx, database) })
	if err != nil {
		return err
	}
	if database != "" && conn.Config().Database != database { // Connect has fallen back to another one
		return errors.Join(fmt.Errorf("database %q no longer accepts connections", database), conn.Close(ctx))
	}
	return errors.Join(use(conn), conn.Close(ctx))
}

func (l *Local) readCatalog(ctx context.Context) (c catalog, err error) {
	const query = `SELECT pg_encoding_to_char(encoding)::text, datcollate::text, datctype::text, pg_get_userbyid(10)::text,
		current_setting('full_page_writes')::bool, current_setting('archive_mode') <> 'off',
		coalesce(nullif(current_setting('archive_library', true), ''), current_setting('archive_command')),
		EXISTS (SELECT FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready' AND modification < now() - interval '1 min'),
		ARRAY(SELECT gid FROM pg_prepared_xacts ORDER BY 1 LIMIT 5),
		ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE NOT temporary -- pg_upgrade keeps newer logical slots
			AND (slot_type <> 'logical' OR current_setting('server_version_num')::int < 170000) ORDER BY 1),
		ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE NOT temporary
			AND slot_type = 'logical' AND current_setting('server_version_num')::int >= 170000 ORDER BY 1),
		ARRAY(` + databasesQuery + `)::text[]
		FROM pg_database WHERE datname = 'template0'`
	err = l.session(ctx, "", func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, query).Scan(&c.encoding, &c.collate, &c.ctype, &c.installUser, &c.fullPageWrites,
			&c.archives,
			&c.archiveCommand, &c.staleWAL, &c.prepared, &c.slots, &c.logicalSlots, &c.databases)
	})
	for _, database := range c.databases {
		if err != nil {
			break
		}
		err = l.session(ctx, database, func(conn *pgx.Conn) error {
			extensions, err := texts(ctx, conn, `SELECT extname::text FROM pg_extension`)
			libraries, err2 := texts(ctx, conn,
				`SELECT DISTINCT probin FROM pg_proc WHERE prolang = 13 AND oid >= 16384`)
			c.extensions, c.libraries = append(c.extensions, extensions...), append(c.libraries, libraries...)
			var size, schemaSize int64
			err3 := conn.QueryRow(ctx, `SELECT sum(CASE WHEN oid < 16384 AND relname NOT IN ('pg_largeobject',
				'pg_largeobject_loid_pn_index') THEN pg_relation_size(oid) ELSE 8192 END)::bigint,
				pg_database_size(current_database()) FROM pg_class`).Scan(&schemaSize, &size)
			c.schemaSize += schemaSize
			c.size += size
			unlogged, err4 := texts(ctx, conn, unloggedQuery)
			for _, name := range unlogged {
				c.unlogged = append(c.unlogged, FailedObject{
					database, safetext.Line(name), "its content would be lost",
				})
			}
			untrusted, err5 := findUntrusted(ctx, conn)
			c.untrusted = append(c.untrusted, untrusted...)
			return errors.Join(err, err2, err3, err4, err5)
		})
	}
	slices.Sort(c.extensions)
	slices.Sort(c.libraries)
	c.extensions, c.libraries = slices.Compact(c.extensions), slices.Compact(c.libraries)
	return c, err
}

// checkMember checks that this member could run the cluster in the new version. It leaves an empty cluster of that
// version in the workspace, which the caller must remove.
func (w workspace) checkMember(ctx context.Context, major int) (p plan, c catalog, found findings) {
	p.From = w.current(ctx)
	var err error
	if p.To, err = findPrograms(ctx, p.From, major); err != nil {
		found.block("install it on every member", "%v", err)
		return p, c, found
	}
	if c, err = w.readCatalog(ctx); err != nil {
		found.block("check that PostgreSQL is running", "could not read the catalogs: %v", err)
		return p, c, found
	}
	if control, err := w.pg.Data.Control(); err == nil && w.ReuseState(fmt.Sprint(control.SystemID), "").Unverified {
		found.block("wait, or run pghactl reinit", "the files that were reused in the last upgrade are not verified")
		return p, c, found
	}
	p.Archives = c.archives
	found = w.checkLayout(p, c)
	if found.blocked() {
		return p, c, found
	}
	if err = w.create(ctx, p.To, c); err == nil {
		err = w.checkReadable(p.To)
	}
	if err != nil {
		found.block("check the installation, and that pgha supports this version",
			"could not create a PostgreSQL %d cluster: %v", major, err)
		return p, c, found
	}
	found = append(found, w.checkRules(ctx, p.To)...)
	if err := w.withServer(ctx, p.To, func() error {
		return w.session(ctx, "template1", func(conn *pgx.Conn) error {
			return found.checkExtensions(ctx, conn, c, major)
		})
	}); err != nil {
		found.blockOnStart(err, major)
	}
	if c.archives && strings.Contains(c.archiveCommand, "pgbackrest") {
		if err := w.checkPgBackRest(ctx); err != nil {
			found.block("install a newer pgBackRest on every member", "pgBackRest cannot back up PostgreSQL %d: %v",
				major, err)
		}
	}
	return p, c, found
}

var unknownParameter = lazy.Regexp(`unrecognized configuration parameter "(\w+)"`)

// blockOnStart reports why the new version did not start with this member's settings.
func (f *findings) blockOnStart(err error, major int) {
	m := unknownParameter().FindStringSubmatch(err.Error())
	if m == nil {
		f.block("remove the setting, or install the library for the new version", "%v", err)
		return
	}
	f.block("run pghactl edit-config -p "+m[1]+"=null, or remove it from the members' files",
		"PostgreSQL %d has no parameter %s", major, m[1])
}

// checkLayout checks the files and programs. It applies to standbys too, because any member may become the leader.
func (w workspace) checkLayout(p plan, c catalog) (found findings) {
	o := w.pg.Options()
	if saved := w.pg.Archive.Saved(); len(saved) > 0 { // the new version's archive would not accept it
		found.block("repair archiving first, or give the WAL up with pghactl backup drop-wal",
			"the WAL in %s is not archived yet", filepath.Dir(saved[0]))
	}
	for _, name := range []string{
		"initdb", "pg_ctl", "pg_upgrade", "pg_basebackup", "pg_rewind", "vacuumdb", "pg_dump", "pg_dumpall",
		"pg_restore", "psql",
	} {
		if !exists(p.To.path(name)) {
			found.block("install the server and client packages", "%s does not exist", p.To.path(name))
		}
	}
	for _, name := range []string{"postgres", "pg_basebackup", "pg_rewind"} {
		if custom := o.BinNames[name]; custom != "" && (filepath.IsAbs(custom) || !exists(p.To.path(custom))) {
			found.block("use a name that exists in both bin directories",
				"postgresql.bin_name.%s is %q, which is not a program of the new version", name, custom)
		}
	}
	if c.installUser != w.user() {
		found.block("set postgresql.authentication.superuser to that role",
			"pg_upgrade must connect as %q, which created the cluster, but the agent uses %q", c.installUser, w.user())
	}
	var data, state syscall.Stat_t
	if errors.Join(syscall.Stat(o.DataDir, &data), syscall.Stat(o.StateDir, &state)) != nil || data.Dev != state.Dev {
		found.block("put pgha.state_dir on the data volume", "%s and %s are on different file systems",
			o.DataDir, o.StateDir)
	}
	if target, err := os.Readlink(w.pg.Data.Path("pg_wal")); err == nil && !filepath.IsAbs(target) {
		found.block("make the link absolute", "pg_wal is a relative symbolic link to %s", target)
	}
	// This also refuses files of the new version in a tablespace, which a failed upgrade would delete.
	if _, err := w.pg.Data.Links(); err != nil {
		found.block("move the other files elsewhere", "%v", err)
	}
	// The package's removal script drops every cluster that has its configuration there, whatever the data's version.
	if old := p.From.Major; strings.HasPrefix(o.ConfigDir, fmt.Sprintf("/etc/postgresql/%d/", old)) {
		found.warn("uninstall it with apt remove, and never purge it",
			"apt purge postgresql-%d would delete the upgraded data, because its configuration stays in %s",
			old, o.ConfigDir)
	}
	const longestSocket = 107
	if socket := w.pg.Data.StatePath(trialDir) + "/.s.PGSQL." + privatePort; len(socket) > longestSocket {
		found.block("set a shorter pgha.state_dir", "the socket path %s is longer than %d bytes", socket, longestSocket)
	}
	return found
}

func (f *findings) checkExtensions(ctx context.Context, conn *pgx.Conn, c catalog, major int) error {
	const remedy = "install it for the new version on every member, or drop it"
	missing, err := texts(ctx, conn,
		`SELECT unnest($1::text[]) EXCEPT SELECT name::text FROM pg_available_extensions ORDER BY 1`, c.extensions)
	if len(missing) > 0 {
		f.block(remedy, "extension not available in PostgreSQL %d: %s", major, strings.Join(missing, ", "))
		return nil
	}
	for _, library := range c.libraries {
		literal := "E'" + strings.NewReplacer(`\`, `\\`, "'", "''").Replace(library) + "'"
		if _, err := conn.Exec(ctx, "LOAD "+literal); err != nil {
			f.block(remedy, "could not load library %s in PostgreSQL %d: %v", library, major, err)
		}
	}
	return err
}

// checkPgBackRest creates a stanza for the empty cluster in the workspace. pgBackRest refuses versions newer than
// itself.
func (w workspace) checkPgBackRest(ctx context.Context) error {
	// The member's options may name other repositories, so they are kept out of the environment.
	output, err := w.runner.Run(ctx, proc.Cmd{Name: "pgbackrest", Path: "env", Dir: w.dir, Args: []string{
		"-i", "PATH=" + os.Getenv("PATH"), "pgbackrest", "--no-config", "--stanza=check", "--pg1-path=" + w.new(),
		"--repo1-path=" + filepath.Join(w.dir, "repo"), "--lock-path=" + w.dir, "--log-level-file=off", "--no-online",
		"stanza-create",
	}})
	if _, cause, ok := strings.Cut(output, "ERROR: "); err != nil && ok {
		cause, _, _ = strings.Cut(cause, "\n")
		return errors.New(cause)
	}
	return err
}

// checkPrimary checks what only the primary can show. keptSlots names the slots that the agent creates again, and
// managed is true if pgha.backup archives the WAL.
func (f *findings) checkPrimary(c catalog, keptSlots []string, managed bool) {
	if len(c.prepared) > 0 {
		f.block("run COMMIT PREPARED or ROLLBACK PREPARED", "there are prepared transactions: %q", c.prepared)
	}
	if lost := slices.DeleteFunc(c.slots, func(s string) bool { return slices.Contains(keptSlots, s) }); len(lost) > 0 {
		f.warn("create them again after the upgrade; what their consumers have not read before it is lost",
			"the upgrade does not keep these replication slots: %s", strings.Join(lost, ", "))
	}
	if len(c.logicalSlots) > 0 { // pg_upgrade can check this only after the shutdown
		f.warn("keep their consumers connected and without lag, or drop the slots",
			"the upgrade fails after the shutdown if these logical slots have unread changes: %s",
			strings.Join(c.logicalSlots, ", "))
	}
	if !c.archives {
		return
	}
	if c.staleWAL {
		f.block("repair archiving first", "WAL has been waiting for the archiver for more than a minute")
	}
	// The new version has another system identifier, so its WAL cannot continue the old archive.
	switch command := strings.TrimSpace(c.archiveCommand); {
	case strings.Contains(command, "pgbackrest") && !managed:
		f.warn("run pgbackrest stanza-upgrade on the primary after the upgrade", "WAL archiving will fail at first")
	case strings.Contains(command, "pgbackrest"), strings.Contains(command, "PG_VERSION"):
	case slices.Contains([]string{"true", "/bin/true", "/usr/bin/true", ":"}, command):
	default:
		f.block("put $(cat PG_VERSION) in the location of archive_command and restore_command",
			"the new version would write to the WAL archive of the old one")
	}
}

// checkRestoreCommand refuses a command that would give the old version's timeline history to the new data, which
// starts as a standby after the commit.
func (f *findings) checkRestoreCommand(command string) {
	command = strings.TrimSpace(command)
	switch {
	case strings.Contains(command, "pgbackrest"), strings.Contains(command, "PG_VERSION"):
	case slices.Contains([]string{"", "false", "/bin/false", "/usr/bin/false"}, command):
	default:
		f.block("put $(cat PG_VERSION) in the location of restore_command, or remove the setting",
			"the new version would read the WAL archive of the old one")
	}
}

// checkMissing reports members that are not registered. They block a declared upgrade, whose warnings nobody reads
// first.
func (f *findings) checkMissing(names []string, declared bool) {
	report := f.warn
	if declared {
		report = f.block
	}
	for _, name := range names {
		report("start it; if it is gone permanently, run pghactl member remove",
			"member %s is missing, so it cannot be checked", name)
	}
}
