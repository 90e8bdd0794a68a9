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
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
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
	d.host.REST.Mount(api.Route{Path: Path, Change: api.Member, Handler: d})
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
	body, err := d.host.Agents.Stream(ctx, client.To(m), Path, r)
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

const catchUpInterval = 100 * time.Millisecond

// Work runs on a standby, with the params of Send. It may return ErrUnsuitable before it has changed anything.
type Work func(ctx context.Context, params json.RawMessage, report func(feature.Progress)) (result any, err error)

type handler struct {
	work Work
	// busy makes the request of a restarted leader wait for the end of its previous one.
	busy chan struct{}
}

// Handle sets the work for a kind of operation. It must be called before the host runs.
func (d *Dispatcher) Handle(kind string, work Work) {
	d.handlers[kind] = &handler{work, make(chan struct{}, 1)}
}

// ServeHTTP runs the requested work until it ends or the leader disconnects. It does not check the access level.
func (d *Dispatcher) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var asked request
	// The server detects a disconnection only after the whole body has been read.
	if body, err := io.ReadAll(r.Body); err != nil || json.Unmarshal(body, &asked) != nil {
		api.WriteFailure(w, http.StatusBadRequest, "bad_request", errors.New("could not decode the request"))
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Time{}) // the server supports deadlines
	write := func(next report) {
		_ = control.SetWriteDeadline(time.Now().Add(reportTimeout))
		if json.NewEncoder(w).Encode(next) != nil || control.Flush() != nil {
			cancel()
		}
	}
	var progress atomic.Pointer[feature.Progress]
	progress.Store(&feature.Progress{Message: "preparing"})
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for more := true; more; more = wait.Sleep(ctx, reportInterval) {
			write(report{Progress: *progress.Load()})
		}
	})
	stop := func() {
		cancel()
		reporter.Wait()
	}
	defer stop() // also after a panic, from which the server recovers
	result, err := d.perform(ctx, asked, func(p feature.Progress) { progress.Store(&p) })
	stop()
	if err != nil {
		write(report{Error: err.Error(), Unsuitable: errors.Is(err, ErrUnsuitable)})
		return
	}
	write(report{Finished: true, Result: result})
}

func (d *Dispatcher) perform(ctx context.Context, r request, progress func(feature.Progress)) (any, error) {
	operation, err := feature.NewRecords(d.host.Store).Get(ctx, r.Operation)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnsuitable, err)
	}
	h := d.handlers[operation.Kind]
	if h == nil || operation.Status != feature.Running {
		return nil, fmt.Errorf("%w: operation %d is not a running backup", ErrUnsuitable, r.Operation)
	}
	select {
	case h.busy <- struct{}{}:
		defer func() { <-h.busy }()
	case <-time.After(catchUpTimeout):
		return nil, fmt.Errorf("%w: its previous %s has not ended", ErrUnsuitable, operation.Kind)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if err := d.catchUp(ctx, r, operation.Member); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnsuitable, err)
	}
	// A lost leader does not close its connection, and a dump can block the replay that a failover waits for.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		d.host.Await(ctx, func() bool { return !d.follows(operation.Member) })
		cancel(errors.New("PostgreSQL has stopped, or no longer follows the leader"))
	}()
	progress(feature.Progress{Message: "starting " + operation.Kind})
	result, err := h.work(ctx, r.Params, progress)
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return result, nil
}

// follows reports whether the local server is a running standby of leader, and takes no part in a failover.
func (d *Dispatcher) follows(leader string) bool {
	s := d.host.Status()
	return s.View.Leader == leader && s.Server.State == election.StateRunning && s.Server.Writable != pgstate.Yes &&
		s.Server.Frozen == nil
}

// catchUp waits until a backup of this member would equal one of the primary.
func (d *Dispatcher) catchUp(ctx context.Context, r request, leader string) error {
	const query = `SELECT coalesce(pg_last_wal_replay_lsn() >= $1::text::pg_lsn, false),
		current_setting('recovery_min_apply_delay') <> '0' OR pg_is_wal_replay_paused()`
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	conn, err := d.host.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	for {
		var replayed, delayed bool
		switch err := conn.QueryRow(ctx, query, r.LSN).Scan(&replayed, &delayed); {
		case err != nil:
			return fmt.Errorf("could not read its replay position: %w", err)
		case delayed:
			return errors.New("its replay is delayed or paused")
		case replayed && d.fingerprint() == r.Settings && d.follows(leader):
			return nil
		case !wait.Sleep(ctx, catchUpInterval):
			return fmt.Errorf("it did not catch up with the leader's WAL and settings within %s", catchUpTimeout)
		}
	}
}

// BackupStandbyFailed is the code of the problem that this package reports.
const BackupStandbyFailed problem.Code = "backup_standby_failed"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: BackupStandbyFailed, Severity: problem.Warning, Title: "backup fell back to the primary",
		Explanation: "The last backup or dump failed on a standby. The leader repeated it successfully, with load on the primary.",
		Action: "Check that the standby can reach the repository and the leader's `pgha.backup_port`, and that both have the " +
			"same version of pgBackRest. The problem clears with the next backup or dump.",
	}}
}
