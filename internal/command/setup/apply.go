package setup

import (
	"context"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/hostfile"
)

// command is one run of init or recover.
type command struct {
	flags   Options
	console Console
	dir     *hostdir.Dir
}

// change is one modification of the host. It can be repeated.
type change struct {
	text  string // reports it, in the past tense
	apply func(context.Context) error
}

// apply checks, confirms and makes all changes that lead from old to the host of t, and returns them. old is nil on a
// new host. It records the checksums of the files, and the interface for the virtual IP address, in t.host.
func (c command) apply(ctx context.Context, old *hostfile.Host, t *transition) (changes []change, err error) {
	d := delta{cmd: c, old: old, next: t.host, t: t}
	switch t.extent {
	case wholeHost:
		changes, err = d.confirmedChanges(ctx)
	case filesOnly:
		changes, err = d.repairChanges(ctx)
	case handoverOnly:
	}
	if err != nil {
		return nil, err
	}
	if err := c.commit(ctx, changes); err != nil || t.handover == nil {
		return changes, err
	}
	handover, err := t.handover(ctx, c)
	return append(changes, handover...), err
}

// delta computes the changes from one host to the next. It does not make them.
type delta struct {
	cmd       command
	old, next *hostfile.Host
	t         *transition
}

// confirmedChanges runs all checks, requests the confirmation, and returns the changes with those of the transition.
func (d delta) confirmedChanges(ctx context.Context) ([]change, error) {
	changes, err := d.changes(ctx)
	if err != nil {
		return nil, err
	}
	t := d.t
	if t.checkRepository != nil && t.backup.PgBackRest != nil {
		fmt.Fprintln(d.cmd.console.Err, "Checking the backup location...")
		if err := t.checkRepository(ctx); err != nil {
			return nil, err
		}
	}
	if t.confirm != nil {
		if err := t.confirm(ctx, d.cmd); err != nil {
			return nil, err
		}
	}
	if t.before != nil {
		changes = append(t.before(d.cmd), changes...)
	}
	if t.after != nil {
		changes = append(changes, t.after(d.cmd)...)
	}
	return changes, nil
}

// changes checks the machine, and returns the changes that the host needs, in order.
//
// A new host stores its description first, so that a second run finds the secret. An existing one stores it last, so
// that a second run still finds the differences, and completes the restarts that follow from them.
func (d delta) changes(ctx context.Context) ([]change, error) {
	if err := d.checkMachine(ctx); err != nil {
		return nil, err
	}
	stops, err := d.releasePorts(ctx)
	if err != nil {
		return nil, err
	}
	files, rewritesConfig, err := d.fileChanges()
	if err != nil {
		return nil, err
	}
	directories, err := d.directoryChanges(ctx)
	if err != nil {
		return nil, err
	}
	starts, err := startChanges(ctx, d.next, d.t.config, d.cmd.flags)
	if err != nil {
		return nil, err
	}
	if d.next.Adoption != nil { // the server still has its former manager, so only the handover may start the units
		starts = nil
	}
	if d.old == nil {
		return slices.Concat(d.firstChanges(), files, directories, stops, starts), nil
	}
	restarts := d.restartChanges(ctx, rewritesConfig)
	return slices.Concat(d.settingChanges(), files, directories, stops, restarts, starts, d.saveChanges()), nil
}

// commit is perform for changes that write the files of the host.
func (c command) commit(ctx context.Context, changes []change) error {
	if len(changes) == 0 {
		return nil
	}
	unlock, err := c.dir.LockUnchanged()
	if err != nil {
		return err
	}
	defer unlock()
	return c.perform(ctx, changes)
}

// perform makes the changes in order, and reports those that have a text.
func (c command) perform(ctx context.Context, changes []change) error {
	for _, next := range changes {
		if err := next.apply(ctx); err != nil {
			return errhint.With(err, "fix the cause and repeat the command as root; it continues with this step")
		}
		if c.flags.Format == "text" && next.text != "" {
			fmt.Fprintln(c.console.Out, next.text)
		}
	}
	return nil
}
