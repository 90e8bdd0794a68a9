package worker

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/klauspost/compress/gzip"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	progressInterval = time.Second
	// cleanupTimeout limits the removal of a failed dump. The agent kills this process 5 s after SIGTERM.
	cleanupTimeout = 3 * time.Second
	writeBuffer    = 256 << 10
)

// job is one dump in progress.
type job struct {
	store  Store
	source dump.Source
	report func(dump.Progress)

	server   server
	name     string
	manifest manifest
	progress dump.Progress
	reported time.Time
}

// server holds what a dump needs to know about PostgreSQL.
type server struct {
	SystemID  string     `json:"system_id"`
	Version   string     `json:"version"`
	Standby   bool       `json:"standby"`
	Databases []database `json:"databases"`
}

type database struct {
	Name string `json:"-"`
	// RawName is Name in base64, because a name has the encoding of the database from which it was created.
	RawName  []byte `json:"name"`
	Encoding string `json:"encoding"`
	Size     int64  `json:"size"` // on disk, in bytes
}

// run writes the dump and applies the retention.
func (j *job) run(ctx context.Context, keep int) (dump.Result, error) {
	if err := j.inspect(ctx); err != nil {
		return dump.Result{}, err
	}
	before, err := list(ctx, j.store, func(entry) {})
	if err != nil {
		return dump.Result{}, err
	}
	j.begin(before, time.Now().UTC())
	if err := j.writeFiles(ctx); err != nil {
		var keys []string
		for _, f := range j.manifest.Files {
			keys = append(keys, f.Key)
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		_ = remove(ctx, j.store, j.name, keys) // otherwise the next complete dump removes them
		return dump.Result{}, err
	}

	// The destination's own listing is the proof that the dump exists.
	after, err := list(ctx, j.store, func(entry) {})
	if err != nil {
		return dump.Result{}, err
	}
	i := slices.IndexFunc(after, func(e entry) bool { return e.Name == j.name && e.Status == dumpapi.Complete })
	if i < 0 {
		return dump.Result{}, fmt.Errorf("%s was written, but the destination does not list it as complete", j.name)
	}
	result := dump.Result{Summary: after[i].Summary}
	surplus, err := expired(after, j.name, keep, j.owns())
	if err != nil {
		result.RetentionError = err.Error()
	}
	for _, e := range surplus {
		j.step("removing " + e.Name)
		if err := remove(ctx, j.store, e.Name, slices.Collect(maps.Keys(e.objects))); err != nil {
			result.RetentionError = err.Error()
			break
		}
		result.Removed++
	}
	return result, nil
}

func (j *job) owns() func(name string) bool {
	return j.source.Writer.Owns(j.source.Scope, j.server.SystemID)
}

// begin chooses an unused name, and takes the expected size from the cluster's previous dump.
func (j *job) begin(existing []entry, now time.Time) {
	owner, owns := j.source.Writer.Suffix(j.source.Scope, j.server.SystemID), j.owns()
	j.manifest = manifest{
		Format: storedformat.Current, StartedAt: now,
		Scope: j.source.Scope, SystemID: j.server.SystemID, ServerVersion: j.server.Version,
	}
	j.name = now.Format(timeLayout) + owner
	for _, e := range existing {
		// Retention relies on the order of the names, so the cluster's dumps never share a second.
		if owns(e.Name) && strings.HasPrefix(e.Name, now.Format(timeLayout)) {
			now = now.Add(time.Second)
			j.name = now.Format(timeLayout) + owner
		}
		if e.Status == dumpapi.Complete && owns(e.Name) {
			j.progress.Expected = e.SQLBytes
		}
	}
}

// needsOwnDatabase keeps the documented command from loading a dump that creates no database into postgres.
const needsOwnDatabase = `\set ON_ERROR_STOP on
DO $$BEGIN IF pg_catalog.current_database() OPERATOR(pg_catalog.=) 'postgres' THEN
    RAISE 'this dump cannot create its database, whose name contains a line break'
    USING HINT = 'Create a database, and load the dump with psql -d NAME.';
END IF; END$$;
`

func (j *job) writeFiles(ctx context.Context) error {
	j.step("dumping roles and tablespaces")
	err := j.writeFile(ctx, file{Key: globalsKey}, 0, func(w io.Writer) error { return j.writeGlobals(ctx, w) })
	if err != nil {
		return fmt.Errorf("could not dump the roles and tablespaces: %w", err)
	}
	for i, db := range j.server.Databases {
		j.step(fmt.Sprintf("dumping database %s (%d of %d)", db.Name, i+1, len(j.server.Databases)))
		f := file{Key: "databases/" + url.PathEscape(db.Name), Database: db.Name}
		var options []string
		var preamble string
		switch {
		case j.source.Custom:
			f.Key, options = f.Key+".dump", []string{"--format=custom"}
		case db.Name == "postgres": // exists in every cluster
			f.Key += ".sql.gz"
		case strings.ContainsAny(db.Name, "\r\n"): // pg_dump cannot write the \connect for such a name
			f.Key, preamble = f.Key+".sql.gz", needsOwnDatabase
		default:
			f.Key, options = f.Key+".sql.gz", []string{"--create"}
		}
		err := j.writeFile(ctx, f, db.Size, func(w io.Writer) error {
			if _, err := io.WriteString(w, preamble); err != nil {
				return err
			}
			if err := j.dumpDatabase(ctx, w, db, options); err != nil || !j.server.Standby {
				return err
			}
			return j.checkNoUnlogged(ctx, db.Name)
		})
		if err != nil {
			return fmt.Errorf("could not dump database %q: %w", db.Name, err)
		}
	}
	j.manifest.FinishedAt = time.Now().UTC()
	err = j.store.Put(ctx, j.name+"/"+manifestKey, 0, func(w io.Writer) error {
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		return e.Encode(j.manifest)
	})
	if err != nil {
		return fmt.Errorf("could not write the manifest: %w", err)
	}
	return nil
}

// writeFile stores what produce writes, compressed if the key ends in .gz, and adds f to the manifest.
func (j *job) writeFile(ctx context.Context, f file, sizeHint int64, produce func(io.Writer) error) error {
	sum := sha256.New()
	err := j.store.Put(ctx, j.name+"/"+f.Key, sizeHint, func(object io.Writer) error {
		buffer := bufio.NewWriterSize(writerFunc(func(p []byte) (int, error) {
			sum.Write(p)
			f.Bytes += int64(len(p))
			return object.Write(p)
		}), writeBuffer)
		output, finish := io.Writer(buffer), func() error { return nil }
		if strings.HasSuffix(f.Key, ".gz") {
			compressor := gzip.NewWriter(buffer)
			output, finish = compressor, compressor.Close
		}
		err := produce(writerFunc(func(p []byte) (int, error) {
			f.SQLBytes += int64(len(p))
			j.advance(len(p))
			return output.Write(p)
		}))
		if err != nil {
			return err
		}
		if err := finish(); err != nil {
			return err
		}
		return buffer.Flush()
	})
	if err != nil {
		return err
	}
	f.SHA256 = hex.EncodeToString(sum.Sum(nil))
	j.manifest.Files = append(j.manifest.Files, f)
	return nil
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func (j *job) step(message string) {
	j.progress.Message, j.reported = message, time.Time{}
	j.advance(0)
}

// advance reports only while data flows, so that the agent can detect a stall.
func (j *job) advance(n int) {
	j.progress.SQLBytes += int64(n)
	if j.progress.SQLBytes > j.progress.Expected {
		j.progress.Expected = 0
	}
	if time.Since(j.reported) >= progressInterval {
		j.reported = time.Now()
		j.report(j.progress)
	}
}

// runProgram runs a client program. The database is not an argument, because libpq would parse a name that contains an
// equals sign as a connection string.
func (j *job) runProgram(ctx context.Context, out io.Writer, program, database string, options ...string) error {
	env := append(slices.Clone(j.source.Env), "PGAPPNAME=pgha-dump")
	if database != "" {
		env = append(env, "PGDATABASE="+database)
	}
	// With any writer other than a file, the runner would wait only briefly for a slow upload after the program's exit.
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	copied := make(chan error, 1)
	go func() {
		_, err := io.Copy(out, r)
		copied <- errors.Join(err, r.Close())
	}()
	_, err = proc.Runner{Log: zap.NewNop()}.Run(ctx, proc.Cmd{
		Name: program, Path: filepath.Join(j.source.BinDir, program), Args: append(options, "--no-password"),
		Env: env, Stdout: w,
	})
	if exit, ok := errors.AsType[*proc.ExitError](err); ok {
		// The cause is in the first error. The last lines, which the runner reports, hold the text of the query.
		if _, cause, found := strings.Cut(exit.Output, "error: "); found {
			cause, _, _ = strings.Cut(cause, "\n")
			err = errors.New(program + ": " + cause + serverMessage(exit.Output, cause))
		} else if exit.Code < 0 {
			exit.Hint = "it may have exceeded the memory limit of backups"
		}
	}
	closeErr := w.Close()
	// After a failed write, the program reports only a broken pipe.
	return cmp.Or(<-copied, err, closeErr)
}

// serverMessage returns the server's message if pg_dump printed it on a later line than cause.
func serverMessage(output, cause string) string {
	_, message, found := strings.Cut(output, "Error message from server: ")
	message, _, _ = strings.Cut(message, "\n")
	if !found || strings.Contains(cause, message) {
		return ""
	}
	return " " + message
}

// serverQuery returns a server as JSON. A connection limit of -2 marks an interrupted DROP DATABASE.
const serverQuery = `SELECT json_build_object(
	'system_id', (SELECT system_identifier::text FROM pg_control_system()),
	'version', current_setting('server_version'),
	'standby', pg_is_in_recovery(),
	'databases', (SELECT json_agg(json_build_object(
			'name', encode(decode(replace(datname, chr(92), repeat(chr(92), 2)), 'escape'), 'base64'),
			'encoding', pg_encoding_to_char(encoding), 'size', pg_database_size(oid)) ORDER BY datname)
		FROM pg_database WHERE datallowconn AND datconnlimit <> -2))`

// query decodes the only value of a query, which is JSON.
func (j *job) query(ctx context.Context, database, query string, value any) error {
	var out bytes.Buffer
	err := j.runProgram(ctx, &out, "psql", database, "--no-psqlrc", "--quiet", "--tuples-only", "--no-align",
		"--set", "ON_ERROR_STOP=1", "--command", "SET search_path = pg_catalog", "--command", query)
	if err != nil {
		return err
	}
	return json.Unmarshal(out.Bytes(), value)
}

// checkNoUnlogged finds a table that has become unlogged since the leader chose this standby. pg_dump omits its rows.
func (j *job) checkNoUnlogged(ctx context.Context, database string) error {
	var found bool
	err := j.query(ctx, database, "SELECT to_json(EXISTS (SELECT FROM pg_class WHERE relpersistence = 'u'))", &found)
	if found {
		return errors.New("it has unlogged tables, whose rows a standby lacks")
	}
	return err
}

// inspect queries the server and selects the databases to dump.
func (j *job) inspect(ctx context.Context) error {
	if err := j.query(ctx, "", serverQuery, &j.server); err != nil {
		return fmt.Errorf("could not list the databases: %w", err)
	}
	for i, db := range j.server.Databases {
		j.server.Databases[i].Name = string(db.RawName)
	}
	wanted := j.source.Databases
	for _, name := range wanted {
		if !slices.ContainsFunc(j.server.Databases, func(db database) bool { return db.Name == name }) {
			return fmt.Errorf("database %q does not exist or does not allow connections; "+
				"correct pgha.backup.logical.databases", name)
		}
	}
	j.server.Databases = slices.DeleteFunc(j.server.Databases, func(db database) bool {
		if len(wanted) > 0 {
			return !slices.Contains(wanted, db.Name)
		}
		return db.Name == "template0" || db.Name == "template1"
	})
	return nil
}

// The output of pg_dumpall contains text that any role can choose, so it is never edited. These commands surround it
// instead, and let a running cluster load it. They ignore the errors of roles that already exist, as PostgreSQL's
// manual advises. The transaction ends only after the agents' roles have their own passwords and attributes again.
const (
	beforeRoles = `\set pgha_on_error_stop :ON_ERROR_STOP
\set ON_ERROR_STOP on
SET search_path = pg_catalog;
BEGIN;
SELECT coalesce(string_agg(format('ALTER ROLE %%I %%sSUPERUSER %%sINHERIT %%sCREATEROLE %%sCREATEDB %%sLOGIN %%sREPLICATION '
    '%%sBYPASSRLS CONNECTION LIMIT %%s PASSWORD %%L VALID UNTIL %%L;', rolname,
    CASE WHEN NOT rolsuper THEN 'NO' END, CASE WHEN NOT rolinherit THEN 'NO' END,
    CASE WHEN NOT rolcreaterole THEN 'NO' END, CASE WHEN NOT rolcreatedb THEN 'NO' END,
    CASE WHEN NOT rolcanlogin THEN 'NO' END, CASE WHEN NOT rolreplication THEN 'NO' END,
    CASE WHEN NOT rolbypassrls THEN 'NO' END, rolconnlimit, rolpassword, coalesce(rolvaliduntil, 'infinity')), ' '), '')
    AS pgha_agent_roles
FROM pg_authid WHERE convert_to(rolname, 'UTF8') = ANY (ARRAY[%s]::bytea[]) \gset
\set ON_ERROR_STOP off
\set ON_ERROR_ROLLBACK on
`
	afterRoles = `\set ON_ERROR_ROLLBACK off
\set ON_ERROR_STOP on
:pgha_agent_roles
COMMIT;
\set ON_ERROR_STOP :pgha_on_error_stop
`
)

// writeGlobals writes a script for psql with the roles and tablespaces.
func (j *job) writeGlobals(ctx context.Context, w io.Writer) error {
	names := make([]string, len(j.source.AgentRoles))
	for i, role := range j.source.AgentRoles {
		names[i] = fmt.Sprintf("decode('%x', 'hex')", role) // needs no quoting in any encoding
	}
	if _, err := fmt.Fprintf(w, beforeRoles, strings.Join(names, ", ")); err != nil {
		return err
	}
	if err := j.runProgram(ctx, w, "pg_dumpall", "", "--roles-only"); err != nil {
		return err
	}
	if _, err := io.WriteString(w, afterRoles); err != nil {
		return err
	}
	// CREATE TABLESPACE cannot run in a transaction.
	return j.runProgram(ctx, w, "pg_dumpall", "", "--tablespaces-only")
}

// lockTimeout is shorter than the time after which the agent ends a stalled dump without a cause.
const lockTimeout = 10 * time.Minute

// blockedQuery returns a lockWait, or null, for a dump that has waited for the given milliseconds. It also ends that
// session, which would otherwise outlive pg_dump and keep its other locks.
const blockedQuery = `SELECT coalesce((SELECT json_build_object('relation', w.relation::regclass, 'holder', h.pid,
		'ended', pg_terminate_backend(w.pid))
	FROM pg_locks w JOIN pg_stat_activity a USING (pid)
	JOIN pg_locks h ON h.granted AND h.mode = 'AccessExclusiveLock' AND (h.database, h.relation) = (w.database, w.relation)
	WHERE a.application_name = 'pgha-dump' AND a.usename = session_user AND a.datname = current_database()
		AND w.waitstart < now() - interval '%d ms' LIMIT 1), 'null')`

// lockWait describes the lock that blocks a dump.
type lockWait struct {
	Relation string `json:"relation"`
	Holder   int    `json:"holder"` // zero for a prepared transaction
}

// dumpDatabase runs pg_dump. If that waits too long for a lock, the error names the relation and the holder. The option
// --lock-wait-timeout would name neither, and covers only tables.
func (j *job) dumpDatabase(ctx context.Context, out io.Writer, db database, options []string) error {
	timeout := cmp.Or(j.source.LockTimeout, lockTimeout)
	watching, cancel := context.WithCancel(ctx)
	found := make(chan *lockWait, 1)
	go func() {
		var lock *lockWait
		for lock == nil && wait.Sleep(watching, timeout/10) {
			// After a failure, the next poll tries again.
			_ = j.query(ctx, db.Name, fmt.Sprintf(blockedQuery, timeout.Milliseconds()), &lock)
		}
		found <- lock
	}()
	// The owner of a database can set a client_encoding that cannot represent its rows.
	err := j.runProgram(ctx, out, "pg_dump", db.Name, append(options, "--encoding="+db.Encoding)...)
	cancel()
	lock := <-found
	if err == nil || lock == nil {
		return err
	}
	remedy := fmt.Sprintf("end its holder with SELECT pg_terminate_backend(%d)", lock.Holder)
	switch {
	case j.server.Standby:
		remedy = "end the transaction that holds it on the primary"
	case lock.Holder == 0:
		remedy = "commit or roll back the prepared transaction that holds it; see pg_prepared_xacts"
	}
	return fmt.Errorf("timed out after %s waiting for a lock on %s; %s", timeout, lock.Relation, remedy)
}
