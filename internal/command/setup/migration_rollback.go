package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// rollbackSteps undo the steps that this host has begun. migration.json stores their numbers.
func (r *migrator) rollbackSteps() []migrationStep {
	h := r.Host
	before := func(step int) bool { return r.Reached <= step }
	first, witness, leads := h.IsFirst(), h.IsWitness(), r.leadsRollback()
	after := func(step int, text string) string { // the text of a step that no host skips
		if before(step) {
			return ""
		}
		return text
	}
	clients := r.clientSteps(r.ownPath(), r.formerPath(), after(stepReleaseVIP, "Moved the clients back."))
	for i := range clients {
		clients[i].skip = before(stepReleaseVIP)
	}
	unmanaged := !witness && !before(stepStopManager)
	return []migrationStep{
		{
			text: after(stepPrimary, "Paused the cluster. There is no automatic failover now."),
			run:  r.pauseOnFirst, skip: !leads || before(stepPrimary),
		},
		clients[0], clients[1], clients[2],
		{text: after(stepPrimary, "Stopped pgha. PostgreSQL keeps running."), run: r.stopAgent, skip: !unmanaged},
		{run: r.discardHost, skip: before(stepStartEtcd), covered: unmanaged},
		{run: r.restorePaths, skip: before(stepStopManager), covered: unmanaged},
		// A standby can log in with the former role only after the primary has the former rules.
		{run: r.restoreServerFiles, skip: !unmanaged || !first, covered: unmanaged},
		{run: r.restoreServerFiles, skip: !unmanaged || first, covered: unmanaged},
		{text: after(stepStopManager, "Started "+r.Manager.title()+"."), run: r.startManager, skip: !unmanaged, covered: unmanaged},
		{text: "Resumed the cluster. Automatic failover is on.", run: r.resume, skip: !leads || before(stepRoles)},
	}
}

// leadsRollback reports whether this host runs the steps that concern the whole cluster.
func (m *migration) leadsRollback() bool {
	i := slices.IndexFunc(m.Host.Hosts, func(address string) bool {
		return !slices.Contains(m.Without, address) && address != m.Host.WitnessHost
	})
	return i >= 0 && m.Host.Hosts[i] == m.Host.Address
}

// isAlone reports whether all other hosts count as lost. They may instead have rolled back without this one.
func (m *migration) isAlone() bool { return len(m.Without) > 0 && len(m.others()) == 0 }

// pauseOnFirst pauses pgha with the first host as the leader, because the saved files and the former store describe that
// state. Before the standbys' agents have started, no other member can have led, and pgha may be too broken to pause.
func (r *migrator) pauseOnFirst(ctx context.Context) error {
	if r.Reached > stepStandbys && !r.isAlone() {
		return withCluster(r.Host, func(c *admin.Client, _ dcs.Store) error { return r.pauseWithLeader(ctx, c) })
	}
	err := withCluster(r.Host, func(c *admin.Client, _ dcs.Store) error {
		state, err := c.Load(ctx)
		if err != nil || state.Config.Pause {
			return err
		}
		_, err = c.SetPause(ctx, state, admin.PauseRequest{Pause: true, Wait: true})
		return err
	})
	if r.Host.HasExternalEtcd() && !r.isAlone() && !errors.Is(err, admin.ErrTimeout) { // a lost host must find the pause
		return err
	}
	return nil
}

func (r *migrator) pauseWithLeader(ctx context.Context, c *admin.Client) error {
	state, err := c.Load(ctx)
	if err != nil {
		return err
	}
	leader := state.Leader.Name
	if r.Host.IsFirst() && leader != r.Host.Name {
		leader = r.Host.Name
		if err := switchOver(ctx, c, state, leader); err != nil {
			return err
		}
		if state, err = c.Load(ctx); err != nil {
			return err
		}
	}
	if !state.Leader.Present {
		return errors.New("the cluster has no leader; see pghactl list")
	}
	if !state.Config.Pause {
		if _, err := c.SetPause(ctx, state, admin.PauseRequest{Pause: true}); err != nil {
			return err
		}
	}
	return r.awaitCluster(ctx, func(now *cluster.State) error {
		paused := !slices.ContainsFunc(now.Members, func(m cluster.Member) bool { return !m.Pause })
		return errors.Join(require(paused, "not all members have applied the pause"), requireRunning(now, leader),
			require(now.Leader.Name == leader, "the leader has changed"))
	})
}

// switchOver moves the leader if all checks of pghactl switchover pass. An empty candidate selects the best one.
func switchOver(ctx context.Context, c *admin.Client, state *cluster.State, candidate string) error {
	move := cluster.Move{Leader: state.Leader.Name, Candidate: candidate, Requester: "pgha-agent init"}
	if err := checkSwitchover(ctx, c, state, move); err != nil {
		return err
	}
	_, err := c.Switchover(ctx, state, move, commandTimeout)
	return err
}

func checkSwitchover(ctx context.Context, c *admin.Client, state *cluster.State, move cluster.Move) error {
	for _, check := range c.Preflight(ctx, state, move) {
		if check.Severity == problem.Critical {
			return errhint.With(fmt.Errorf("could not switch over: %s", check.Summary), "%s", check.Remedy)
		}
	}
	return nil
}

func (r *migrator) stopAgent(ctx context.Context) error {
	if r.Reached > stepPrimary {
		if err := disableUnits(ctx, startTimeout, ownUnits("pgha-agent")); err != nil {
			return err
		}
	}
	r.startStandIn(ctx)
	return r.awaitFencers(ctx)
}

// discardHost removes the generated files. It keeps pgha's data, which may include preserved WAL.
func (r *migrator) discardHost(ctx context.Context) error {
	h := r.Host
	if h.Voter {
		if err := stopEtcd(ctx, ownUnits("pgha-etcd")); err != nil {
			return err
		}
	}
	if h.HasExternalEtcd() && r.leadsRollback() && len(r.Without) == 0 { // a lost host must find the pause
		if err := deleteKeys(ctx, h); err != nil {
			return err
		}
	}
	paths := append(r.occupiedPaths(), h.Path(hostfile.Name))
	if len(h.BackupOptions) > 0 {
		paths = append(paths, hostfile.BackupOptionsFile)
	}
	for _, path := range paths {
		var err error
		if slices.Contains(r.dataPaths(), path) || path == config.LocalFile(h.ConfigFile) {
			err = move(ctx, path, path+discardedSuffix)
		} else {
			err = os.RemoveAll(path)
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(fsutil.Sync(h.Path("")), r.reloadServer(ctx)) // the sessions must not load pgha's module
}

func deleteKeys(ctx context.Context, h *hostfile.Host) error {
	return withCluster(h, func(_ *admin.Client, store dcs.Store) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		snapshot, err := store.Load(ctx)
		for _, kv := range snapshot.KVs {
			if err == nil {
				_, err = store.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: kv.Key, Delete: true}}})
			}
		}
		return err
	})
}

func (r *migrator) restorePaths(ctx context.Context) error {
	for _, path := range r.occupiedPaths() {
		if err := move(ctx, path+asideSuffix, path); err != nil {
			return err
		}
	}
	if err := r.setComments(false); err != nil {
		return err
	}
	return enableUnits(ctx, r.Etcd)
}

func (r *migrator) startManager(ctx context.Context) error {
	units := []unit{r.Manager.unit}
	if err := setBoot(ctx, "enable", units); err != nil {
		return err
	}
	r.stopStandIn()
	return startUnits(ctx, units)
}
