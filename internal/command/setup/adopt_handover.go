package setup

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	pollInterval = 200 * time.Millisecond
	// startTimeout limits the wait for the first start under the agent, which continues regardless.
	startTimeout = 5 * time.Minute
)

// handover is the second phase of an adoption.
type handover struct {
	t      *transition
	server *server // nil if it no longer runs under its former manager
}

// run implements transition.handover.
func (o handover) run(ctx context.Context, c command) ([]change, error) {
	if c.flags.Format == "text" {
		fmt.Fprint(c.console.Out, otherHostsStep(o.t.host, o.server))
	}
	if c.flags.NoStart {
		return nil, nil
	}
	changes, err := o.changes(ctx, c)
	if err != nil {
		return nil, err
	}
	return changes, c.perform(ctx, changes)
}

func (o handover) changes(ctx context.Context, c command) ([]change, error) {
	h := o.t.host
	starts, err := startChanges(ctx, h, o.t.config, c.flags)
	if err != nil {
		return nil, err
	}
	var restart []change
	if !unitIs(ctx, "pgha-agent", "enabled") {
		restart = restartUnderAgent(h, c.console)
	}
	finish := change{"PostgreSQL is running under pgha.", func(ctx context.Context) error {
		if err := awaitServer(ctx, *h.Adoption); err != nil {
			return err
		}
		h.Adoption = nil
		return c.commit(ctx, []change{{apply: func(context.Context) error { return c.dir.Save(h) }}})
	}}
	return slices.Concat(restart, starts, []change{finish}), nil
}

// restartUnderAgent returns the changes that wait for the cluster, stop the server and start the agent.
func restartUnderAgent(h *hostfile.Host, console Console) (changes []change) {
	if h.Voter {
		changes = append(changes, systemctlChange("", "enable", "--now", "pgha-etcd"))
	}
	a := *h.Adoption
	await := func(ctx context.Context) error { return awaitStore(ctx, h, console.Err) }
	// From the stop to the start, the database is down, so neither Ctrl-C nor a lost terminal may end the command.
	signals := make(chan os.Signal, 1)
	stop := func(ctx context.Context) error {
		signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
		signal.Stop(console.interrupts)
		return release(context.WithoutCancel(ctx), a)
	}
	start := func(ctx context.Context) error {
		defer signal.Stop(signals)
		defer console.acceptInterrupts()
		return systemctl(context.WithoutCancel(ctx), "enable", "--now", "pgha-agent")
	}
	return append(changes,
		change{"All hosts are set up.", await},
		change{"Stopped PostgreSQL, and moved its configuration files to " + retiredFilesDir(a) + ".", stop},
		change{apply: start})
}

// awaitStore waits until the agent could start the server without delay: a primary needs etcd, and a standby, which its
// former primary's commits may wait for, needs the cluster's leader.
func awaitStore(ctx context.Context, h *hostfile.Host, progress io.Writer) error {
	c, err := config.Load(h.ConfigFile, nil)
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
	if h.Strict() {
		waiver = election.WaiverBootstrap
	}
	fmt.Fprintln(progress, "Waiting for the other hosts. PostgreSQL keeps running. To continue later, press Ctrl-C.")
	return poll(ctx, func() bool {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		if h.Adoption.Standby {
			snapshot, err := store.Load(ctx)
			return err == nil && dcs.Decode(snapshot).Leader.Present
		}
		_, err := store.Apply(ctx, dcs.PrepareAdoption(h.Name, settings, waiver))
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

func retiredFilesDir(a hostfile.Adoption) string {
	return filepath.Join(a.DataDir+".pgha", "before-adoption")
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
func release(ctx context.Context, a hostfile.Adoption) error {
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
		pgCtl := filepath.Join(m.binDir, "pg_ctl")
		_, err = runAsPostgres(ctx, pgCtl, "stop", "--no-wait", "--mode=fast", "--pgdata", a.DataDir)
	}
	if err != nil {
		return fmt.Errorf("could not stop PostgreSQL: %w", err)
	}
	stopped := func() bool {
		_, running := findPostmaster(a.DataDir, owner)
		return !running
	}
	if err := poll(ctx, stopped); err != nil {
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
	if _, err := runAsPostgres(ctx, "sh", "-c", retireScript, "sh", a.DataDir, retiredFilesDir(a), debianFile); err != nil {
		return fmt.Errorf("PostgreSQL is stopped: could not move its configuration files: %w", err)
	}
	return nil
}

// awaitServer waits until the server accepts connections in its role.
func awaitServer(ctx context.Context, a hostfile.Adoption) error {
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
