package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/lockstep"
)

// MigrationCommand is the argument with which the agent's program runs ServeMigration.
const MigrationCommand = "migration"

const (
	// barrierInterval is how often a host queries the hosts for which it waits. It adds to the duration of each step.
	barrierInterval = 40 * time.Millisecond
	// lingerTimeout is how long a host that has completed its last step waits for one that is up and refuses connections.
	// That one has either ended, or is about to start its unit after a reboot.
	lingerTimeout = time.Minute
)

// migrationStep is a step that all hosts complete before any begins the next. It must be safe to repeat, also after a
// reboot.
type migrationStep struct {
	text string // reports it, in the past tense
	run  func(context.Context) error
	// skip is set on the hosts that have no part in it.
	skip bool
	// covered is set if no manager runs before this step, so that the health checks need the stand-in.
	covered bool
}

// migrator runs the steps of this host.
type migrator struct {
	*migration
	log       io.Writer
	peers     *lockstep.Peers[migrationStatus]
	seen      map[string]lockstep.Progress
	published atomic.Pointer[migrationStatus]
	standIn   func() // stops the stand-in; nil unless it runs
}

func (r *migrator) steps() []migrationStep {
	switch r.Goal {
	case lockstep.Migrate:
		return r.forwardSteps()
	case lockstep.Finish:
		return r.finishSteps()
	case lockstep.Back:
		return r.rollbackSteps()
	case lockstep.Rehearse, lockstep.Cancel:
	}
	return nil
}

// ServeMigration runs the migration of this host until it is finished or rolled back.
func ServeMigration(ctx context.Context, log io.Writer) error {
	m, err := loadMigration()
	if m == nil {
		return err
	}
	r := &migrator{migration: m, log: log, seen: map[string]lockstep.Progress{}}
	if r.peers, err = migrationPeers(m.Host); err != nil {
		return err
	}
	r.published.Store(new(r.status()))
	stop, err := r.peers.Serve(ctx, m.Host.EtcdListen, func() migrationStatus { return *r.published.Load() })
	if err != nil {
		return err
	}
	defer stop()
	if steps := r.steps(); r.Done < len(steps) && steps[r.Done].covered {
		r.startStandIn(ctx)
	}
	for r.Goal == lockstep.Migrate || r.Done < len(r.steps()) {
		delay, err := r.advance(ctx)
		if err == nil {
			err = wait.For(ctx, delay)
		}
		if err != nil {
			return err
		}
	}
	r.linger(ctx)
	return forgetMigration(ctx)
}

// advance attempts the next step if all hosts have completed the previous one. It returns the time until the next call.
func (r *migrator) advance(ctx context.Context) (time.Duration, error) {
	if err := r.followPeers(ctx); err != nil {
		return 0, err
	}
	steps := r.steps()
	if r.Done >= len(steps) {
		return time.Second, nil // for the operator to finish or roll back
	}
	if len(r.Behind(r.others(), r.seen)) > 0 {
		return barrierInterval, nil
	}
	if r.Goal == lockstep.Migrate && r.Reached <= r.Done {
		r.Reached = r.Done + 1
		if err := r.store(); err != nil {
			return 0, err
		}
	}
	var err error
	step := steps[r.Done]
	if !step.skip {
		err = step.run(ctx)
	}
	switch {
	case errors.Is(err, errRoleChanged):
		fmt.Fprintf(r.log, "rolling back the migration: %v\n", err)
		r.follow(lockstep.Progress{Goal: lockstep.Back})
	case err != nil:
		status := r.status()
		status.Error = errhint.Text(err)
		if r.published.Swap(&status).Error != status.Error {
			fmt.Fprintf(r.log, "could not complete step %d of the migration, retrying: %s\n", r.Done+1, status.Error)
		}
		return time.Second, nil
	default:
		r.Done++
		fmt.Fprintf(r.log, "completed step %d of %d. %s\n", r.Done, len(steps), step.text)
	}
	return 0, r.store()
}

// store saves the progress before the other hosts can act on it.
func (r *migrator) store() error {
	if err := r.save(); err != nil {
		return err
	}
	r.published.Store(new(r.status()))
	return nil
}

// followPeers queries the other hosts, and adopts a goal that the operator has set on one of them.
func (r *migrator) followPeers(ctx context.Context) error {
	before := r.Progress
	others := r.others()
	for i, peer := range parallel.Map(others, func(address string) *lockstep.Progress {
		if status, err := r.peers.Get(ctx, address); err == nil {
			return &status.Progress
		}
		return nil // its last progress still holds
	}) {
		if peer != nil {
			r.seen[others[i]] = *peer
			r.follow(*peer)
		}
	}
	if reflect.DeepEqual(before, r.Progress) {
		return nil
	}
	return r.store()
}

// linger serves the status until the other hosts no longer need it.
func (r *migrator) linger(ctx context.Context) {
	waiting := r.others()
	since := map[string]time.Time{}
	_ = poll(ctx, func() bool { // forgetMigration then fails
		waiting = slices.DeleteFunc(waiting, func(address string) bool {
			status, err := r.peers.Get(ctx, address)
			if !errors.Is(err, syscall.ECONNREFUSED) || since[address].IsZero() {
				since[address] = time.Now()
			}
			return status.Goal == r.Goal && status.Done >= r.Done || time.Since(since[address]) > lingerTimeout
		})
		return len(waiting) == 0
	})
	wait.Sleep(ctx, 5*pollInterval) // the others need to see the end too, or they linger for the whole timeout
}

// forgetMigration disables the unit before it removes the file, without which nothing would.
func forgetMigration(ctx context.Context) error {
	if err := setBoot(ctx, "disable", ownUnits(migrationUnit)); err != nil {
		return err
	}
	_ = systemctl(ctx, "daemon-reload") // otherwise systemctl only warns of the changes of setBoot
	return fsutil.Remove(migrationFile)
}
