// Package job runs logical dumps in the agent: on the schedule in pgha.backup.logical, and on request. It is separate
// from package dump, so that pgha-dump does not link the agent's packages.
package job

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/feature/backup/standby"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	// The delay after a failed check of the destination doubles up to maxCheckDelay.
	minCheckDelay = 2 * time.Second
	maxCheckDelay = time.Minute
)

type dumper struct {
	client  dump.Client
	backups *backup.Manager
	host    *feature.Host
}

// Register adds the operation dump.Kind, its schedule and listing, and the check of the destination.
func Register(host *feature.Host, backups *backup.Manager) {
	runner := proc.Runner{Log: host.Log.Named("dump"), Worker: host.Settings().Config.Pgha.BackupWorker}
	d := dumper{dump.Client{Runner: runner}, backups, host}
	backups.Standbys.Handle(dumpapi.Kind, d.dumpStandby)
	host.AddOperation(feature.Operation{
		OperatorParams: []string{},
		Kind:           dumpapi.Kind, LeaderOnly: true, Run: d.run,
		Validate: func(params json.RawMessage) error {
			if text := string(params); text != "" && text != "null" && text != "{}" {
				return errors.New("a dump has no parameters: it uses pgha.backup.logical")
			}
			_, err := d.enabled()
			return err
		},
	})
	host.AddService(feature.Service{Name: "dump destination", Run: d.watch})
	backups.AddJob(backup.Job{
		Kind:        dumpapi.Kind,
		Retry:       true,
		Immediately: true,
		Schedule: func(b config.Backup) config.Schedule {
			if b.Logical == nil || backups.Server().StandbyCluster {
				return config.Schedule{}
			}
			return b.Logical.Schedule
		},
		Destination: &backup.Destination{Directory: d.directory, Holds: d.holds, Expiring: d.expiring},
	})
	backups.AddListing(dumpapi.Listing, d.list)
}

func (d dumper) enabled() (*config.LogicalBackup, error) {
	settings := d.backups.Settings().Logical
	switch {
	case settings == nil:
		return nil, errors.New(
			"no destination for dumps is configured: set pgha.backup.logical.to with pghactl edit-config",
		)
	case d.backups.Server().StandbyCluster:
		return nil, errors.New("a standby cluster makes no dumps: dump the primary cluster")
	}
	return settings, nil
}

// dumpLocal dumps the server of this member.
func (d dumper) dumpLocal(ctx context.Context, report func(feature.Progress)) (dump.Result, error) {
	settings, err := d.enabled()
	if err != nil {
		return dump.Result{}, err
	}
	if err := d.backups.CheckMarker(ctx, settings.Directory()); err != nil {
		return dump.Result{}, err
	}
	clientEnv, err := d.host.Postgres.ClientEnv(ctx)
	if err != nil {
		return dump.Result{}, fmt.Errorf("could not connect to PostgreSQL: %w", err)
	}
	writer, err := writerKey.Update(ctx, d.host.Store, d.completeWriter(ctx))
	if err != nil {
		return dump.Result{}, err
	}
	o := d.host.Postgres.Options()
	source := dump.Source{
		Scope: o.Scope, Writer: writer, Env: clientEnv, BinDir: o.BinDir, Databases: settings.Databases,
		Custom:     settings.Format == "custom",
		AgentRoles: []string{o.Superuser.Username, o.Replication.Username, o.Rewind.Username},
	}
	keep := settings.Keep
	if keep == 0 {
		all, err := d.client.List(ctx, settings.To)
		if err != nil {
			return dump.Result{}, err
		}
		keep = defaultKeep(all, time.Now())
	}
	result, err := d.client.Dump(ctx, source, settings.To, keep, func(p dump.Progress) {
		report(feature.Progress{Message: p.Message, Done: p.SQLBytes, Total: p.Expected, Unit: "bytes"})
	})
	result.Member = d.host.Member.State().Name
	return result, err
}

// defaultKeep returns the number of dumps that retains a new one, the recent ones, and one from before those.
func defaultKeep(all []dumpapi.Summary, now time.Time) int {
	return 2 + len(slices.DeleteFunc(all, func(s dumpapi.Summary) bool {
		return s.Status != dumpapi.Complete || s.StartedAt.Before(now.AddDate(0, 0, -config.DefaultRetentionDays))
	}))
}

// directory returns the destination if it is a directory in which this cluster stores dumps.
func (d dumper) directory() string {
	settings, _ := d.enabled()
	return settings.Directory()
}

// holds reports whether the destination has the last dump.
func (d dumper) holds(ctx context.Context, last backupclient.JobStatus) (bool, error) {
	var result dump.Result
	_ = json.Unmarshal(last.Result, &result) // no dump has an empty name
	all, err := d.client.List(ctx, d.directory())
	return slices.ContainsFunc(all, func(s dumpapi.Summary) bool { return s.Name == result.Name }), err
}

// expiring returns the dumps that the next one would displace under the settings next.
func (d dumper) expiring(ctx context.Context, next config.Backup) backup.Deletion {
	all, err := d.client.List(ctx, next.Logical.To)
	writer, _ := writerKey.In(d.host.Snapshot())
	d.completeWriter(ctx)(&writer)
	names := displaced(all, writer.Owns(d.identifiers()), cmp.Or(next.Logical.Keep, defaultKeep(all, time.Now())))
	return backup.NewDeletion("the dumps, after the next one", repo.Expiry{Backups: names}, err)
}

// displaced returns the finished dumps that expire after one more, oldest first.
func displaced(all []dumpapi.Summary, owns func(name string) bool, keep int) []string {
	var stored []election.StoredDump
	for _, s := range all {
		if s.Status != dumpapi.Incomplete {
			stored = append(stored, s.Stored(owns))
		}
	}
	fresh := election.StoredDump{Name: "next", Own: true, Finished: true, Intact: true} // it sorts after every date
	return slices.Sorted(slices.Values(election.DumpsToExpire(append(stored, fresh), fresh.Name, keep).Paths))
}

func (d dumper) run(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
	settings, err := d.enabled()
	if err != nil {
		return nil, err
	}
	var result dump.Result
	err = d.backups.Standbys.Run(ctx, run, standby.Task{
		Kind: dumpapi.Kind,
		OnStandby: func(ctx context.Context, _ string, _ bool, send standby.Send) error {
			return d.withSnapshots(ctx, settings.Databases, func() error { return send(ctx, nil, &result) })
		},
		OnPrimary: func(bool) (err error) {
			result, err = d.dumpLocal(ctx, run.Report)
			return err
		},
	})
	if err != nil {
		return nil, err
	}
	run.Report(feature.Progress{})
	if result.RetentionError == "" {
		env.Problems.Clear("retention")
	} else {
		env.Problems.Set("retention",
			backup.Codes().New(backup.BackupExpiryFailed,
				"old dumps remain in %s: %s", settings.To, result.RetentionError).
				WithRemedy("check the permission to delete; the next dump tries again"))
	}
	return result, nil
}

func (d dumper) list(ctx context.Context) (any, error) {
	settings := d.backups.Settings().Logical
	if settings == nil {
		return nil, nil
	}
	all, err := d.client.List(ctx, settings.To)
	return append([]dumpapi.Summary{}, all...), err
}

// watch checks the destination on every member that may lead, so that a missing program or credential shows before a
// failover. It repeats the check until it succeeds.
func (d dumper) watch(ctx context.Context, env feature.Env) error {
	var checked string // the destination of the last check
	var retryAt time.Time
	backoff := wait.Backoff{Min: minCheckDelay, Max: maxCheckDelay}
	for range env.Every(ctx, feature.TickInterval, func() bool { return d.backups.Settings().Logical != nil }) {
		to := ""
		if settings, err := d.enabled(); err == nil && d.backups.Server().MayLead {
			to = settings.To
		}
		if to != checked {
			checked, retryAt = to, time.Now()
			backoff.Reset()
		}
		if !retryAt.IsZero() && !time.Now().Before(retryAt) {
			problems := d.check(ctx, to)
			env.Problems.Set("destination", problems...)
			retryAt = time.Time{}
			if len(problems) > 0 {
				retryAt = time.Now().Add(backoff.Next())
			}
		}
	}
	return nil
}

func (d dumper) check(ctx context.Context, to string) []problem.Problem {
	if to == "" {
		return nil
	}
	if _, err := d.client.Find(); err != nil {
		return []problem.Problem{
			backup.Codes().New(backup.BackupToolMissing,
				"pgha-dump is not installed, so this member cannot make dumps").
				WithSeverity(problem.Warning).
				WithRemedy("install it next to pgha-agent; it is in pgha's packages, and make build-dump builds it"),
		}
	}
	if err := d.client.Check(ctx, to); err != nil && ctx.Err() == nil {
		return []problem.Problem{backup.Codes().New(backup.BackupRepositoryUnusable,
			"this member cannot store dumps: %v", err).
			WithRemedy("check pgha.backup.logical.to and the credentials in the agent's environment")}
	}
	return nil
}

// maxSnapshots limits the sessions that a dump on a standby keeps open on the primary.
const maxSnapshots = 8

const (
	databasesQuery = `SELECT array_agg(datname::text ORDER BY pg_database_size(oid) DESC) FROM pg_database
		WHERE datallowconn AND datconnlimit <> -2
		AND CASE WHEN cardinality($1::text[]) > 0 THEN datname = ANY ($1) ELSE datname <> 'template1' END`
	noTimeouts = `SELECT set_config(name, '0', false) FROM pg_settings
		WHERE name IN ('idle_in_transaction_session_timeout', 'transaction_timeout')
		UNION ALL SELECT set_config('application_name', 'pgha-dump snapshot', false)`
	unloggedQuery = `SELECT EXISTS (SELECT FROM pg_class WHERE relpersistence = 'u')`
	// A dump that conflicts with replay stops it for max_standby_streaming_delay.
	replayCriticalQuery = `SELECT current_setting('max_standby_streaming_delay') = '-1'`
)

// withSnapshots calls use while the primary holds a snapshot in the largest databases, as a local pg_dump would. Vacuum
// then removes no row that a dump on a standby needs, which would cancel that dump. Unlike hot_standby_feedback, this
// lasts only as long as the dump.
func (d dumper) withSnapshots(ctx context.Context, wanted []string, use func() error) error {
	var databases []string
	if err := d.query(ctx, &databases, databasesQuery, wanted); err != nil {
		return fmt.Errorf("could not list the databases: %w", err)
	}
	for i, database := range databases {
		conn, err := d.host.Connect(ctx, database)
		if err != nil {
			return fmt.Errorf("could not connect to database %q: %w", database, err)
		}
		defer func() { _ = conn.Close(ctx) }()
		switch unlogged, err := takeSnapshot(ctx, conn); {
		case err != nil:
			return fmt.Errorf("could not take a snapshot of database %q: %w", database, err)
		case unlogged: // on a standby, pg_dump omits their rows without a warning
			return fmt.Errorf("%w: database %q has unlogged tables or sequences", standby.ErrUnsuitable, database)
		case i >= maxSnapshots:
			_ = conn.Close(ctx)
		}
	}
	return use()
}

func takeSnapshot(ctx context.Context, conn *pgx.Conn) (hasUnlogged bool, _ error) {
	for _, statement := range []string{noTimeouts, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"} {
		if _, err := conn.Exec(ctx, statement); err != nil {
			return false, err
		}
	}
	err := conn.QueryRow(ctx, unloggedQuery).Scan(&hasUnlogged)
	return hasUnlogged, err
}

// dumpStandby is the standby's side of a dump.
func (d dumper) dumpStandby(ctx context.Context, _ json.RawMessage, report func(feature.Progress)) (any, error) {
	if _, err := d.client.Find(); err != nil {
		return nil, fmt.Errorf("%w: %w", standby.ErrUnsuitable, err)
	}
	if err := d.backups.CheckMarker(ctx, d.directory()); err != nil {
		return nil, fmt.Errorf("%w: %w", standby.ErrUnsuitable, err)
	}
	var unlimited bool
	if err := d.query(ctx, &unlimited, replayCriticalQuery); err != nil {
		return nil, fmt.Errorf("could not read max_standby_streaming_delay: %w", err)
	}
	if unlimited && d.backups.Server().MayLead {
		return nil, fmt.Errorf("%w: max_standby_streaming_delay is -1, so a dump could stop its replay",
			standby.ErrUnsuitable)
	}
	if d.host.Settings().Effective.Parameters["synchronous_commit"] == "remote_apply" {
		return nil, fmt.Errorf("%w: synchronous_commit is remote_apply, so a dump could delay commits",
			standby.ErrUnsuitable)
	}
	return d.dumpLocal(ctx, report)
}

// query scans the only value of a query in the agent's database.
func (d dumper) query(ctx context.Context, value any, query string, args ...any) error {
	conn, err := d.host.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return conn.QueryRow(ctx, query, args...).Scan(value)
}
