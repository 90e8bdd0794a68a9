package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	pollInterval = 200 * time.Millisecond
	// startTimeout limits the wait for the first start under the agent, which continues regardless.
	startTimeout = 5 * time.Minute
)

// handover returns the changes of the second phase of an adoption. Each may be repeated.
func (p *plan) handover(ctx context.Context, a adoption, console Console) ([]change, error) {
	starts, err := p.unitChanges(ctx, false)
	if err != nil {
		return nil, err
	}
	var changes []change
	// From the stop to the start, the database is down, so neither Ctrl-C nor a lost terminal may end the command.
	steady, signals := context.WithoutCancel(ctx), make(chan os.Signal, 1)
	if !unitIs(ctx, "pgha-agent", "enabled") {
		if p.runsEtcd() {
			changes = append(changes, systemctl(ctx, "", "enable", "--now", "pgha-etcd"))
		}
		changes = append(changes, change{"All hosts are set up.", func() error { return p.awaitStore(ctx, a, console.Err) }},
			change{"Stopped PostgreSQL, and moved its configuration files to " + a.backupDir() + ".", func() error {
				signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
				signal.Stop(console.interrupts)
				return a.release(steady)
			}},
			change{apply: func() error {
				defer signal.Stop(signals)
				defer console.acceptInterrupts()
				return systemctl(steady, "", "enable", "--now", "pgha-agent").apply()
			}})
	}
	return append(append(changes, starts...), change{"PostgreSQL is running under pgha.", func() error {
		if err := a.awaitServer(ctx); err != nil {
			return err
		}
		return os.Remove(adoptionFile(p.Config))
	}}), nil
}

// awaitStore waits until the agent could start the server without delay: a primary needs etcd, and a standby, which its
// former primary's commits may wait for, needs the cluster's leader.
func (p *plan) awaitStore(ctx context.Context, a adoption, progress io.Writer) error {
	c, err := config.Parse(p.Config, p.configuration(), nil)
	if err != nil {
		return err
	}
	identity, err := c.Identity()
	if err != nil {
		return err
	}
	settings, err := c.InitialDynamic()
	if err != nil {
		return err
	}
	store, err := consensus.Open(c.Store(), c.Namespace, c.Scope, consensus.Options{Identity: identity})
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }()
	var waiver election.Waiver
	if p.strict() {
		waiver = election.WaiverBootstrap
	}
	fmt.Fprintln(progress, "Waiting for the other hosts. PostgreSQL keeps running. To continue later, press Ctrl-C.")
	return poll(ctx, func() bool {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		if a.Standby {
			snapshot, err := store.Load(ctx)
			return err == nil && dcs.Decode(snapshot).Leader.Present
		}
		_, err := store.Apply(ctx, dcs.PrepareAdoption(p.Name, settings, waiver))
		return err == nil
	})
}

// poll waits until done returns true or ctx ends.
func poll(ctx context.Context, done func() bool) error {
	for !done() {
		if err := wait.For(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

func (a adoption) backupDir() string { return filepath.Join(a.DataDir+".pgha", "before-adoption") }

// isDebianConfig reports whether dir is the configuration directory of a cluster of postgresql-common.
func isDebianConfig(dir string) bool {
	ok, _ := filepath.Match("/etc/postgresql/*/*", dir) // fails only for a malformed pattern
	return ok
}

// retireScript moves the configuration files from the data directory $1, and the further ones $3, to $2. They would
// override the cluster's settings, or refer to files that a clone lacks.
const retireScript = `set -e; umask 077; cd "$1"; mkdir -p "$2"
if [ ! -e "$2/complete" ]; then
	for f in postgresql.conf postgresql.base.conf postgresql.auto.conf pg_hba.conf pg_ident.conf ` +
	patroniDynamicFile + ` "$3"; do
		[ ! -e "$f" ] || mv --backup=numbered "$f" "$2"
	done
	sync . "$2"; touch "$2/complete"
fi
touch postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf; sync . "$2" ${3:+"${3%/*}"}`

// release stops the server and takes it from its former manager.
//
// Debian's tools recognize a cluster by its postgresql.conf, and purging the server package deletes the data of each.
// The other files in that directory must stay: without pg_hba.conf, a new installation would register the data again.
func (a adoption) release(ctx context.Context) error {
	owner, err := proc.Unprivileged()
	if err != nil {
		return err
	}
	m, running := findPostmaster(a.DataDir, owner)
	if running {
		_, _ = m.psql(ctx, "postgres", "CHECKPOINT") // it only shortens the shutdown
	}
	switch {
	case a.Unit != "":
		_, err = run(ctx, "systemctl", "stop", "--no-block", "--", a.Unit)
	case running:
		_, err = run(ctx, "runuser", "-u", "postgres", "--", filepath.Join(m.binDir, "pg_ctl"), "stop", "--no-wait",
			"--mode=fast", "--pgdata", a.DataDir)
	}
	if err != nil {
		return fmt.Errorf("could not stop PostgreSQL: %w", err)
	}
	if err := poll(ctx, func() bool { _, running := findPostmaster(a.DataDir, owner); return !running }); err != nil {
		return err
	}
	if a.Unit != "" {
		if _, err := run(ctx, "systemctl", "disable", "--now", "--no-reload", "--", a.Unit); err != nil {
			return fmt.Errorf("could not disable %s: %w", a.Unit, err)
		}
	}
	debianFile := ""
	if isDebianConfig(a.ConfigDir) {
		debianFile = filepath.Join(a.ConfigDir, "postgresql.conf")
	}
	if _, err := run(ctx, "runuser", "-u", "postgres", "--", "sh", "-c", retireScript, "sh", a.DataDir, a.backupDir(),
		debianFile); err != nil {
		return fmt.Errorf("PostgreSQL is stopped: could not move its configuration files: %w", err)
	}
	return nil
}

// checkRelease fails if release could not move Debian's configuration file.
func (a adoption) checkRelease(ctx context.Context) error {
	if _, err := run(ctx, "runuser", "-u", "postgres", "--", "test", "-w", a.ConfigDir); err != nil &&
		isDebianConfig(a.ConfigDir) {
		return errhint.With(errors.New("the user postgres cannot write to "+a.ConfigDir),
			"run: chown postgres: %s", a.ConfigDir)
	}
	return nil
}

// awaitServer waits until the server accepts connections in its role.
func (a adoption) awaitServer(ctx context.Context) error {
	owner, err := proc.Unprivileged()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err = poll(ctx, func() bool {
		m, running := findPostmaster(a.DataDir, owner)
		var standby bool
		return running && m.queryJSON(ctx, "postgres", "SELECT to_json(pg_is_in_recovery())", &standby) == nil &&
			(a.Standby || !standby)
	})
	if err != nil {
		return errhint.With(fmt.Errorf("the agent has not started PostgreSQL yet: %w", err),
			"see pghactl why and journalctl -u pgha-agent")
	}
	return nil
}
