package setup

import (
	"context"
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/command/hostdir"
)

// Run validates the options, prompts for missing ones on a terminal, sets up what this host lacks and prints the token
// and the connection strings. Without flags, it only repairs the generated files of a configured host, and prints.
func Run(ctx context.Context, o Options, console Console) error {
	if err := o.validate(); err != nil {
		return err
	}
	if handled, err := runMigration(ctx, &o, console); handled || err != nil {
		return err
	}
	if !o.DryRun {
		if err := prepareHostFile(ctx, &o, console); err != nil {
			return err
		}
	}
	dir := hostdir.Of(o.Config)
	old, err := dir.Load()
	if err != nil {
		return err
	}
	f, err := observe(ctx, old, &o, console)
	if err != nil {
		return err
	}
	t, err := plan(ctx, old, o, f)
	if err != nil {
		return err
	}
	if o.DryRun {
		text, err := t.host.Render("pgha.yml")
		fmt.Fprint(console.Out, text)
		return err
	}
	changes, err := command{flags: o, console: console, dir: dir}.apply(ctx, old, t)
	// After a failed repair, the token is still printed, because it may be needed in an incident.
	if err != nil && t.extent != filesOnly {
		return err
	}
	return errors.Join(newReport(old, t, o).print(ctx, console.Out, changes), err)
}

// prepareHostFile writes host.json on a configured host that lacks it. It may read the token into o.
func prepareHostFile(ctx context.Context, o *Options, console Console) error {
	if err := checkAgentRestarted(ctx, o.Config); err != nil {
		return err
	}
	if err := convertHost(o.Config, console.Err); err != nil {
		return err
	}
	return rebuildIfLost(ctx, o, console)
}
