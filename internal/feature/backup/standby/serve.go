package standby

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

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
		restapi.WriteFailure(w, http.StatusBadRequest, "bad_request", errors.New("could not decode the request"))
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
