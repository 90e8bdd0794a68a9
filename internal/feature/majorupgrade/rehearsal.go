package majorupgrade

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	// lockTimeout is how long pg_dump waits for a table on the primary, while it holds the locks on the others.
	lockTimeout = 30 * time.Second
	// rehearsalWALSize is the max_wal_size of the rehearsal, in bytes.
	rehearsalWALSize = 256 << 20
	// otherRestarts is the cost of the servers that a check cannot run, in restarts of an empty one. pg_upgrade starts
	// the old version once. The primary's shutdown, start and promotion take about as long as three.
	otherRestarts = 4
	// walResets is how often pg_upgrade runs pg_resetwal, which writes and syncs a WAL segment.
	walResets = 7
	// roleChangeTime is the usual time for the commit and a load balancer's health check.
	roleChangeTime = time.Second
)

// rehearsal copies the schema of the running primary to an empty cluster of the new version, in the way that pg_upgrade
// does during the outage. pg_upgrade itself needs a stopped server for that, and ends at the first error.
type rehearsal struct {
	workspace
	to      programs
	catalog catalog
	// source is the environment that connects a program to the primary.
	source []string
	// listAll continues after errors, which rules out the faster restore in batches.
	listAll bool
	// trustFunctions is the operator's consent; see Params.
	trustFunctions bool

	mu     sync.Mutex
	failed []FailedObject
}

// rehearse returns the objects that the new version rejects. If there are none, outage is the expected time without
// writes, apart from the checks of pg_upgrade.
func (l *Local) rehearse(
	ctx context.Context, p plan, c catalog,
) (outage time.Duration, _ []FailedObject, err error) {
	// The dumps, the copy and its WAL share the primary's volume.
	dir, need := l.pg.Options().StateDir, 2*c.schemaSize+rehearsalWALSize
	if free, err := datadir.FreeSpace(dir); err == nil && free < need {
		return 0, nil, fmt.Errorf("it needs %d MiB in %s, but only %d MiB are free", need>>20, dir, free>>20)
	}
	r := &rehearsal{workspace: l.workspace(rehearsalDir), to: p.To, catalog: c, trustFunctions: p.TrustFunctions}
	if r.source, err = whenResponding(ctx, func() ([]string, error) { return l.pg.ClientEnv(ctx) }); err != nil {
		return 0, nil, err
	}
	outage, err = r.measure(ctx)
	if len(r.failed) == 0 {
		return outage, nil, err
	}
	first := r.failed
	r.failed, r.listAll = nil, true
	if _, err = r.measure(ctx); len(r.failed) == 0 { // only a batch fails, for example for lack of locks
		r.failed = first
	}
	return 0, r.failed, err
}

func (r *rehearsal) measure(ctx context.Context) (time.Duration, error) {
	syncAll := datadir.New(r.new(), r.dir, nil, r.log).SyncAll
	if err := fsutil.Sequence(func() error { return r.create(ctx, r.to, r.catalog) }, syncAll); err != nil {
		return 0, err
	}
	var dump, restore, verify, files, restart, resets time.Duration
	timed := func(took *time.Duration, steps ...func() error) func() error {
		return func() error {
			defer func(start time.Time) { *took = time.Since(start) }(time.Now())
			return fsutil.Sequence(steps...)
		}
	}
	reset := func() error { return r.run(ctx, r.to, "pg_resetwal", r.new()) }
	err := fsutil.Sequence(
		timed(&resets, slices.Repeat([]func() error{reset}, walResets)...),
		timed(&restart, func() error { return r.withServer(ctx, r.to, func() error { return nil }) }),
		timed(&dump, func() error { return r.dump(ctx) }),
		timed(&restore, func() error { return r.withServer(ctx, r.to, func() error { return r.restore(ctx) }) }),
		timed(&verify, func() error { _, err := r.verify(ctx, r.to, true); return err }),
		// The upgrade links and removes about as many files.
		timed(&files, syncAll, func() error { return fsutil.RemoveAll(r.dir) }),
	)
	if err == nil && !r.listAll {
		r.log.Info("rehearsed the major upgrade", zap.Duration("dump", dump), zap.Duration("restore", restore),
			zap.Duration("verify", verify), zap.Duration("files", files), zap.Duration("restart", restart),
			zap.Duration("wal_resets", resets))
	}
	if !r.trustFunctions {
		dump += verify // for checkStopped, which does the same with the old server
	}
	// Like the verification, the last step of pg_upgrade starts the new server and queries every database.
	return resets + dump + restore + 2*verify + files + otherRestarts*restart + roleChangeTime, err
}

func (r *rehearsal) globalsFile() string { return filepath.Join(r.dir, "globals.sql") }

func (r *rehearsal) dumpFile(database string) string {
	return filepath.Join(r.dir, strconv.Itoa(slices.Index(r.catalog.databases, database))+".dump")
}

// eachDatabase calls do with as many jobs as pg_upgrade gets.
func eachDatabase(databases []string, do func(database string) error) error {
	var jobs errgroup.Group
	jobs.SetLimit(runtime.NumCPU())
	for _, database := range databases {
		jobs.Go(func() error { return do(database) })
	}
	return jobs.Wait()
}

// dump leaves the tablespaces out, because their directories belong to the primary.
func (r *rehearsal) dump(ctx context.Context) error {
	run := func(name string, args ...string) error {
		return r.runCmd(ctx, r.to, proc.Cmd{Name: name, Env: r.source, Args: append(args, "--binary-upgrade",
			"--quote-all-identifiers", "--no-tablespaces", "--no-sync", "--no-password",
			"--lock-wait-timeout="+strconv.FormatInt(lockTimeout.Milliseconds(), 10))})
	}
	if err := run("pg_dumpall", "--globals-only", "--no-role-passwords", "--file="+r.globalsFile()); err != nil {
		return err
	}
	return eachDatabase(r.catalog.databases, func(database string) error {
		args := []string{"--schema-only"}
		if r.to.Major >= 18 {
			args = []string{"--no-data", "--sequence-data", "--statistics"}
		}
		dsn, err := conf.RenderConnInfo(map[string]string{"dbname": database})
		if err != nil {
			return err
		}
		args = append(args, "--format=custom", "--file="+r.dumpFile(database), "--dbname="+dsn)
		if r.trustFunctions {
			return run("pg_dump", args...)
		}
		return r.withCheckedSnapshot(ctx, database, func(snapshot string) error {
			return run("pg_dump", append(args, "--snapshot="+snapshot)...)
		})
	})
}

func (r *rehearsal) restore(ctx context.Context) error {
	// template1 goes first and alone, because the other restores connect to it.
	others := slices.DeleteFunc(slices.Clone(r.catalog.databases), func(name string) bool {
		return name == "template1"
	})
	return fsutil.Sequence(
		func() error { return r.client(ctx, "", "vacuumdb", "--all", "--analyze") },
		func() error { return r.client(ctx, "", "vacuumdb", "--all", "--freeze") },
		func() error {
			return r.client(ctx, "", "psql", "--no-psqlrc", "--quiet", "--echo-errors", "--dbname=template1",
				"--file="+r.globalsFile())
		},
		func() error { return r.restoreDatabase(ctx, "template1", "postgres") },
		func() error {
			return eachDatabase(others, func(database string) error {
				return r.restoreDatabase(ctx, database, "template1")
			})
		},
	)
}

// restoreDatabase creates a database from a session in the database via, and restores its schema.
func (r *rehearsal) restoreDatabase(ctx context.Context, database, via string) error {
	if !slices.Contains(r.catalog.databases, database) {
		return nil
	}
	args := []string{"--create", "--verbose", "--no-tablespaces", "--dbname=" + via}
	if database == "template1" || database == "postgres" { // initdb has created them
		args = append(args, "--clean")
	}
	if r.to.Major >= 17 && !r.listAll {
		args = append(args, "--transaction-size="+strconv.Itoa(max(1000/runtime.NumCPU(), 10)))
	}
	return r.client(ctx, database, "pg_restore", append(args, r.dumpFile(database))...)
}

// client runs a program against the new cluster, and records the objects of the database for which it reports errors.
func (r *rehearsal) client(ctx context.Context, database, name string, args ...string) error {
	parser := failureParser{database: database}
	err := r.runCmd(ctx, r.to, proc.Cmd{
		Name: name, OnLine: parser.line,
		Args: append([]string{"--host=" + r.dir, "--port=" + privatePort, "--username=" + r.user(), "--no-password"},
			args...),
	})
	if len(parser.failed) == 0 || ctx.Err() != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failed = append(r.failed, parser.failed...)
	if r.listAll {
		return nil
	}
	return errors.Join(fmt.Errorf("could not restore %s", parser.failed[0].Object), err)
}

// FailedObjectsPath is the leader's route that returns the FailedObject list of its last check. The record of an
// operation is too small for it.
const FailedObjectsPath = "/pgha/upgrade/failed-objects"

// FailedObject is an object that the new version rejects, or whose upgrade needs the operator's consent. Its JSON form
// is documented output of pghactl.
type FailedObject struct {
	// Database is empty for roles and their settings.
	Database string `json:"database,omitempty"`
	// Object is the type and the name, such as `VIEW "mon.writer"`.
	Object string `json:"object"`
	Error  string `json:"error"`
}

// String returns the object and its database.
func (o FailedObject) String() string {
	if o.Database == "" {
		return o.Object
	}
	return fmt.Sprintf("%s in database %q", o.Object, o.Database)
}

// failureParser finds the first error of each object in the output of pg_restore --verbose or psql --echo-errors.
type failureParser struct {
	database string
	// object is what pg_restore is creating. It is cleared by its first error.
	object string
	failed []FailedObject
}

func (p *failureParser) line(line string) {
	clean := func(text string) string { return condense(safetext.Line(text)) }
	_, cause, isError := strings.Cut(line, " ERROR:  ")
	_, statement, isStatement := strings.Cut(line, " STATEMENT:  ")
	object, creates := strings.CutPrefix(line, "pg_restore: creating ")
	switch psql := strings.HasPrefix(line, "psql:"); {
	case creates:
		p.object = object
	case psql && isError:
		p.failed = append(p.failed, FailedObject{Object: "a role", Error: clean(cause)})
	case psql && isStatement && len(p.failed) > 0:
		statement, _, _ = strings.Cut(statement, " TO '") // the value of a setting may be a secret
		p.failed[len(p.failed)-1].Object = clean(statement)
	case isError && p.object != "" && strings.HasPrefix(line, "pg_restore: error: "):
		if !p.belongsToFailed(cause) {
			p.failed = append(p.failed, FailedObject{p.database, clean(p.object), clean(cause)})
		}
		p.object = ""
	}
}

// belongsToFailed reports whether the current entry is only an attribute of an object that could not be created.
func (p *failureParser) belongsToFailed(cause string) bool {
	kind, _, _ := strings.Cut(p.object, ` "`)
	attribute := slices.Contains([]string{"ACL", "COMMENT", "SECURITY LABEL", "STATISTICS DATA"}, kind)
	// Privileges on a catalog object that the new version lacks fail on their own.
	return attribute && len(p.failed) > 0 && strings.HasSuffix(cause, "does not exist") &&
		!strings.Contains(p.object, `"pg_catalog.`)
}

// blockOnObjects names the first object, for readers who do not get the whole list.
func (f *findings) blockOnObjects(failed []FailedObject, major int) {
	f.block("drop or change the objects that --check lists, or try a later minor release",
		"PostgreSQL %d rejects %s (%s)%s", major, failed[0], failed[0].Error, andMore(failed))
}

// checkConsent returns the objects that block the upgrade because params lacks the consent for them.
func (f *findings) checkConsent(c catalog, params Params) []FailedObject {
	blocking := []FailedObject{}
	if f.checkUnlogged(c.unlogged, params) {
		blocking = append(blocking, c.unlogged...)
	}
	if f.checkUntrusted(c.untrusted, params) {
		blocking = append(blocking, c.untrusted...)
	}
	return blocking
}

// checkUnlogged reports whether unlogged relations block the upgrade. With the operator's consent they are a warning.
func (f *findings) checkUnlogged(unlogged []FailedObject, params Params) (blocked bool) {
	if len(unlogged) == 0 {
		return false
	}
	report, remedy := f.warn, "keep them with ALTER ... SET LOGGED"
	if !params.DiscardUnlogged {
		report, remedy = f.block, remedy+", or run pghactl upgrade with --discard-unlogged"
	}
	report(remedy, "the upgrade resets %s%s", unlogged[0], andMore(unlogged))
	return !params.DiscardUnlogged
}

// andMore counts the objects after the first.
func andMore(objects []FailedObject) string {
	if len(objects) == 1 {
		return ""
	}
	return fmt.Sprintf(" and %d more", len(objects)-1)
}
