// Package standby moves the work of a backup or dump to a standby. The operation remains the leader's, so it ends with
// the leader lease. The work lasts as long as one request of the leader, whose response is a stream of progress
// reports.
package standby

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// Path is the route at which a standby accepts work.
const Path = "/pgha/backup/standby"

const (
	// catchUpTimeout is how long a standby may take to replay the WAL that was written before the request.
	catchUpTimeout = 30 * time.Second
	// reportTimeout is how long the leader waits for a report, which is due every reportInterval.
	reportTimeout  = 30 * time.Second
	reportInterval = time.Second
)

// ErrUnsuitable is wrapped by the reason for which work was not started on a standby. That is not a problem.
var ErrUnsuitable = errors.New("the standby is not suitable")

type request struct {
	Operation uint64 `json:"operation"`
	// The standby must have replayed LSN, and must have the settings with the fingerprint Settings.
	LSN      string          `json:"lsn"`
	Settings string          `json:"settings"`
	Params   json.RawMessage `json:"params"`
}

// report is one line of the response.
type report struct {
	Progress   feature.Progress `json:"progress,omitzero"`
	Finished   bool             `json:"finished,omitempty"`
	Result     any              `json:"result,omitempty"`
	Error      string           `json:"error,omitempty"`
	Unsuitable bool             `json:"unsuitable,omitempty"`
}

// Dispatcher sends work to standbys while its member is the leader, and otherwise accepts it.
type Dispatcher struct {
	host     *feature.Host
	handlers map[string]*handler
}

// New returns a Dispatcher. It accepts work only after Mount.
func New(host *feature.Host) *Dispatcher {
	d := &Dispatcher{host: host, handlers: map[string]*handler{}}
	// A former leader takes no backup that would clear its problems.
	host.AddService(feature.Service{
		Name:       "backup fallback",
		LeaderOnly: true,
		Run: func(ctx context.Context, _ feature.Env) error {
			<-ctx.Done()
			for kind := range d.handlers {
				host.Problems.Clear(problemSource(kind))
			}
			return nil
		},
	})
	return d
}

// Mount adds the route Path.
func (d *Dispatcher) Mount() {
	d.host.REST.Mount(restapi.Route{Path: Path, Change: restapi.Member, Handler: d})
}

func problemSource(kind string) string { return kind + " on a standby" }

// Send runs the Work of a standby with params, and decodes its result into result, unless that is nil.
type Send func(ctx context.Context, params, result any) error

// Task is the leader's side of a Work. If unconfirmed is true, another standby may still be doing that work.
type Task struct {
	Kind string
	// Resumable means that a repetition reuses the work so far, so the other standbys are tried after a failure.
	Resumable bool
	// OnStandby provides what the member needs from the primary, and calls send.
	OnStandby func(ctx context.Context, member string, unconfirmed bool, send Send) error
	// OnPrimary does the work locally.
	OnPrimary func(unconfirmed bool) error
}

// Run runs a task on the first suitable standby. If there is none, or the task fails there, it runs on the primary.
func (d *Dispatcher) Run(ctx context.Context, run *feature.Execution, t Task) error {
	var members []election.Member
	if d.host.Settings().Dynamic.Backup.From != config.BackupFromPrimary {
		members = candidates(dcs.Decode(d.host.Snapshot()))
	}
	var unconfirmed bool
	var problems []problem.Problem
	for _, m := range members {
		failure := t.OnStandby(ctx, m.Name, unconfirmed, func(ctx context.Context, params, result any) error {
			err := d.send(ctx, run, m, params, result)
			// After a restart of the leader's agent, a standby that refuses may still be busy with the previous
			// attempt.
			ended := errors.As(err, new(*feature.RemoteError)) || errors.Is(err, ErrUnsuitable) && run.Attempt == 1
			unconfirmed = unconfirmed || !ended
			return err
		})
		fields := []zap.Field{zap.String("kind", t.Kind), zap.String("standby", m.Name), zap.Error(failure)}
		switch {
		case failure == nil:
			d.host.Problems.Clear(problemSource(t.Kind))
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(failure, ErrUnsuitable):
			d.host.Log.Info("not using a standby for a backup", fields...)
			continue
		}
		d.host.Log.Warn("backup failed on a standby", fields...)
		problems = []problem.Problem{Codes().New(BackupStandbyFailed,
			"the last %s ran on the primary, because it failed on %s: %v", t.Kind, m.Name, failure).
			WithRemedy("fix the cause, or set pgha.backup.from to primary")}
		if unconfirmed || !t.Resumable {
			break
		}
	}
	if err := t.OnPrimary(unconfirmed); err != nil {
		return err
	}
	d.host.Problems.Set(problemSource(t.Kind), problems...)
	return nil
}

// candidates returns the streaming standbys, first those that no commit waits for.
func candidates(c election.Cluster) []election.Member {
	members := slices.DeleteFunc(slices.Clone(c.Members), func(m election.Member) bool {
		return m.Name == c.Leader.Name || m.PghaVersion == "" || m.State != election.StateRunning ||
			m.ReplicationState != "streaming" || m.Unverified() || m.Damaged()
	})
	rank := func(m election.Member) int {
		if slices.Contains(c.Sync.Standbys, m.Name) {
			return 1
		}
		return 0
	}
	slices.SortFunc(members, func(a, b election.Member) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Name, b.Name))
	})
	return members
}

func (d *Dispatcher) fingerprint() string {
	text, _ := json.Marshal(d.host.Settings().Dynamic.Backup) // it was decoded from JSON
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

func (d *Dispatcher) send(
	ctx context.Context, run *feature.Execution, m election.Member, params, result any,
) (err error) {
	r := request{Operation: run.ID, Settings: d.fingerprint()}
	if r.Params, err = json.Marshal(params); err != nil {
		return err
	}
	if r.LSN, err = d.position(ctx); err != nil {
		return fmt.Errorf("could not read the WAL position of the primary: %w", err)
	}
	var received atomic.Int64
	ctx, cancel := wait.WithStallTimeout(ctx, reportTimeout, received.Load)
	defer cancel()
	body, err := d.host.Agents.Stream(ctx, m.APIURL, Path, r)
	if err != nil {
		return cmp.Or(context.Cause(ctx), fmt.Errorf("%w: %w", ErrUnsuitable, err))
	}
	defer body.Close() //nolint:errcheck // read-only
	for reports := json.NewDecoder(body); ; received.Add(1) {
		next := report{Result: result}
		switch err := reports.Decode(&next); {
		case err != nil:
			return cmp.Or(context.Cause(ctx), fmt.Errorf("lost the connection to its agent: %w", err))
		case next.Unsuitable:
			return unsuitableError(next.Error)
		case next.Error != "":
			return &feature.RemoteError{Message: next.Error}
		case next.Finished:
			return nil
		}
		next.Progress.Message += " on " + m.Name
		run.Report(next.Progress)
	}
}

// unsuitableError is an ErrUnsuitable of another member.
type unsuitableError string

func (e unsuitableError) Error() string { return string(e) }
func (e unsuitableError) Unwrap() error { return ErrUnsuitable }

// position returns an LSN after all commits so far, including asynchronous ones. It commits a record of its own,
// because the insert position can lie after a page header that no standby reaches while the primary is idle.
func (d *Dispatcher) position(ctx context.Context) (lsn string, _ error) {
	conn, err := d.host.Connect(ctx, "")
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close(ctx) }()
	err = conn.QueryRow(ctx, "SELECT pg_current_wal_insert_lsn()::text FROM pg_current_xact_id()").Scan(&lsn)
	return lsn, err
}
