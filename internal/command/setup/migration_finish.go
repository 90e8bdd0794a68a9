package setup

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// finishSteps restart one server after the other, the first host's last, with its configuration in the data directory.
func (r *migrator) finishSteps() (steps []migrationStep) {
	for _, address := range slices.Backward(r.Host.Hosts) {
		step := migrationStep{run: r.finishHost, skip: address != r.Host.Address || r.Host.IsWitness()}
		if address != r.Host.WitnessHost && !slices.Contains(r.Without, address) {
			step.text = "Restarted the server on " + address + "."
		}
		steps = append(steps, step)
	}
	return steps
}

func (r *migrator) finishHost(ctx context.Context) error {
	c := command{console: Console{Out: io.Discard, Err: io.Discard}, dir: hostdir.Of(r.Host.ConfigFile)}
	h, err := c.dir.LoadServer("")
	if err != nil {
		return err
	}
	if h.Layout != nil {
		if err := r.moveConfiguration(ctx, c, h); err != nil {
			return err
		}
	}
	if err := enableUnits(ctx, ownUnits("pgha-agent")); err != nil {
		return err
	}
	return withCluster(h, func(client *admin.Client, _ dcs.Store) error {
		if err := r.awaitCluster(ctx, func(state *cluster.State) error { return requireRunning(state, h.Name) }); err != nil {
			return err
		}
		return client.WaitCaughtUp(ctx, h.Name, false, reportAfter)
	})
}

// moveConfiguration stops the agent and its server. The agent stays disabled until all files have changed.
func (r *migrator) moveConfiguration(ctx context.Context, c command, old *hostfile.Host) error {
	h := old.Clone()
	h.Layout = nil
	d := delta{cmd: c, old: old, next: h}
	changes, _, err := d.fileChanges() // it refuses an edited file, while the server still runs
	if err != nil {
		return err
	}
	if unitIs(ctx, "pgha-agent", "enabled") {
		if err := withCluster(old, func(client *admin.Client, _ dcs.Store) error { return r.stepAside(ctx, client) }); err != nil {
			return err
		}
	}
	if err := disableUnits(ctx, startTimeout, ownUnits("pgha-agent")); err != nil {
		return err
	}
	if err := release(ctx, hostfile.Adoption{DataDir: old.DataDir, ConfigDir: old.Layout.ConfigDir}); err != nil {
		return err
	}
	return c.commit(ctx, append(changes, d.saveChanges()...))
}

// stepAside returns nil once the cluster can spare this server: all others run, and another one leads if any can.
func (r *migrator) stepAside(ctx context.Context, c *admin.Client) error {
	state, err := c.Load(ctx)
	if err != nil {
		return err
	}
	errs := []error{
		require(state.Leader.Present && !state.Config.Pause, "the cluster is paused, or has no leader"),
		require(len(state.Members) >= r.Host.Servers()-len(r.Without), "a member is missing; see pghactl list"),
	}
	successor := false
	for _, m := range state.Members {
		errs = append(errs, requireRunning(state, m.Name))
		successor = successor || m.Name != r.Host.Name && !m.Member.Tags.NoFailover
	}
	if err := errors.Join(errs...); err != nil || state.Leader.Name != r.Host.Name || !successor {
		return err
	}
	return switchOver(ctx, c, state, "")
}
