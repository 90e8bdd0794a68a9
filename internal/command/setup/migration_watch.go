package setup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/lockstep"
)

// watchTimeout ends the command, but not the migration, if no step completes.
const watchTimeout = 5 * time.Minute

// watcher prints the progress of a migration.
type watcher struct {
	command
	migration *migration
	peers     *lockstep.Peers[migrationStatus]
}

// hostStatus is the status of a host, or why it is unknown.
type hostStatus struct {
	migrationStatus
	address string
	err     error
}

// continueMigration applies --rollback or --finish, and watches the migration until its goal is reached.
func (c command) continueMigration(ctx context.Context, m *migration) (err error) {
	w := watcher{command: c, migration: m}
	if w.peers, err = migrationPeers(m.Host); err != nil {
		return err
	}
	if c.flags.Check {
		return checkNoMigration()
	}
	if c.flags.Rollback || c.flags.Finish || len(c.flags.Without) > 0 {
		if abandoned, err := w.changeGoal(ctx); abandoned || err != nil {
			return err
		}
	}
	if err := enableUnits(ctx, ownUnits(migrationUnit)); err != nil {
		return err
	}
	return w.watch(ctx)
}

// query returns the status of each host that takes part.
func (w watcher) query(ctx context.Context, m *migration) []hostStatus {
	return parallel.Map(m.others(), func(address string) hostStatus {
		status, err := w.peers.Get(ctx, address)
		return hostStatus{status, address, err}
	})
}

func (w watcher) watch(ctx context.Context) error {
	m := w.migration
	printed, reported := m.Progress, ""
	advanced := time.Now()
	var unprotected time.Duration
	for {
		current, err := loadMigration()
		if err != nil {
			return err
		}
		hosts := w.query(ctx, m)
		if current != nil {
			m = current
			own, _ := w.peers.Get(ctx, m.Host.Address) // only for its error, because the file has the progress
			own.Progress, own.Unprotected = m.Progress, m.Unprotected
			hosts = append(hosts, hostStatus{own, m.Host.Address, nil})
		}
		steps := (&migrator{migration: m}).steps()
		done, reason := commonProgress(m.Goal, hosts)
		if m.Goal != printed.Goal {
			printed = lockstep.Progress{Goal: m.Goal}
		}
		if current == nil {
			done = len(steps)
		}
		for _, host := range hosts {
			unprotected = max(unprotected, host.Unprotected)
		}
		for ; printed.Done < done; printed.Done++ {
			advanced = time.Now()
			if text := steps[printed.Done].text; text != "" {
				fmt.Fprintln(w.instructions(), text)
			}
		}
		switch waited := time.Since(advanced); {
		case current == nil || m.Goal == lockstep.Migrate && done == len(steps):
			return w.printResult(m, unprotected)
		case waited > watchTimeout:
			return errhint.With(fmt.Errorf("the migration does not advance: %s", reason),
				"it continues when that is fixed; to watch it, repeat the command; to go back, run pgha-agent init --rollback")
		case waited > reportAfter && reason != reported:
			reported = reason
			fmt.Fprintf(w.console.Err, "Waiting for %s\n", reason)
		}
		if err := wait.For(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// commonProgress returns the number of steps that all hosts have completed, and the slowest host with its error.
func commonProgress(goal lockstep.Goal, hosts []hostStatus) (done int, reason string) {
	for i, host := range hosts {
		if host.Goal != goal {
			host.Done = 0
		}
		if i == 0 || host.Done < done || host.Done == done && (host.err != nil || host.Error != "") {
			done, reason = host.Done, host.address
			if host.err != nil {
				reason += ", whose unit " + migrationUnit + " does not respond"
			} else if host.Error != "" {
				reason += ": " + host.Error
			}
		}
	}
	return done, reason
}

func (w watcher) printResult(m *migration, unprotected time.Duration) error {
	state := map[lockstep.Goal]string{lockstep.Migrate: "migrated", lockstep.Finish: "finished", lockstep.Back: "rolled_back"}[m.Goal]
	if m.Goal == lockstep.Back && !w.flags.Rollback {
		return errhint.With(errors.New("the migration was rolled back, by an operator or because the primary has changed"),
			"see journalctl -u %s on the hosts, and begin again on the leader", migrationUnit)
	}
	if w.flags.Format == "json" {
		return printJSON(w.console.Out, map[string]any{
			"cluster": m.Host.Cluster, "state": state, "no_failover": unprotected.Round(100 * time.Millisecond).Seconds(),
		})
	}
	text := map[lockstep.Goal]string{
		lockstep.Migrate: fmt.Sprintf("\nCluster %s runs under pgha. There was no automatic failover for %.0f s.\n",
			m.Host.Cluster, unprotected.Seconds()) +
			step("Check it, and keep the token that the second command prints outside the cluster:", "pghactl list", "pgha-agent init") +
			step("Then run one of these on any host:", "pgha-agent init --finish      # restarts each server, with one switchover",
				"pgha-agent init --rollback    # goes back to "+m.Manager.title()),
		lockstep.Finish: "\nThe migration is finished.\n",
		lockstep.Back:   "\nThe migration is rolled back. The token is no longer valid.\n",
	}[m.Goal]
	_, err := fmt.Fprint(w.console.Out, text)
	return err
}
