package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// The steps of lockstep.Migrate. migration.json stores these numbers, so a new step needs a new stored format.
const (
	stepRoles = iota
	stepPause
	stepStopManager
	stepStopEtcd
	stepStartEtcd
	stepPrimary
	stepStandbys
	stepFailover
	stepReleaseVIP
	stepClients
	stepShareVIP
	forwardStepCount
)

// errRoleChanged makes all hosts roll back, because the plan was made for another primary.
var errRoleChanged = errors.New("the server's role has changed since the rehearsal")

func (r *migrator) forwardSteps() []migrationStep {
	h := r.Host
	first, witness := h.IsFirst(), h.IsWitness()
	clients := r.clientSteps(r.formerPath(), r.ownPath(), "Moved the clients to pgha.")
	return []migrationStep{
		stepRoles:       {text: "Created pgha's roles.", run: r.createRoles, skip: !first},
		stepPause:       {text: "Paused the cluster. There is no automatic failover now.", run: r.pause, skip: !first},
		stepStopManager: {text: "Stopped " + r.Manager.title() + ". PostgreSQL keeps running.", run: r.stopManager, skip: witness},
		stepStopEtcd:    {run: r.makeRoom, covered: true},
		stepStartEtcd:   {text: "Stored the cluster's settings in etcd.", run: r.startStore, covered: true},
		stepPrimary:     {text: "pgha manages the primary.", run: r.takeOverPrimary, skip: !first, covered: true},
		stepStandbys:    {text: "pgha manages the standbys.", run: r.takeOverStandby, skip: first || witness, covered: !first},
		stepFailover:    {text: "Automatic failover is on.", run: r.awaitFailover, skip: !first},
		stepReleaseVIP:  clients[0],
		stepClients:     clients[1],
		stepShareVIP:    clients[2],
	}
}

// checkRole fails unless the first host has the only primary.
func (m *migration) checkRole() error {
	if m.isStandby() == m.Host.IsFirst() {
		return errRoleChanged
	}
	return nil
}

func (r *migrator) createRoles(ctx context.Context) error {
	if err := r.checkRole(); err != nil {
		return err
	}
	running, err := r.postmaster()
	if err != nil {
		return err
	}
	return createRoles(ctx, r.Host, &server{postmaster: running})
}

func (r *migrator) pause(ctx context.Context) error {
	if r.PausedAt.IsZero() {
		r.PausedAt = time.Now()
	}
	if err := r.Manager.setPause(ctx, true); err != nil {
		return err
	}
	r.Keys = map[string][]byte{}
	if r.Manager.isPgha() {
		snapshot, err := r.Manager.snapshot(ctx)
		for _, kv := range snapshot.KVs {
			if survivesRecovery(kv.Key) && kv.Key != dcs.KeyConfig {
				r.Keys[kv.Key] = kv.Value
			}
		}
		return err
	}
	// pgha has run this cluster before. Without its former ID, it would count as a copy that must not archive.
	origin, _ := hostdir.ReadPostgresFile(filepath.Join(r.Host.DataDir, datadir.OriginFile))
	if id := strings.TrimSpace(string(origin)); id != "" && id != datadir.UnknownOrigin {
		r.Keys[string(ownership.Key)], _ = json.Marshal(ownership.Identity{ID: id}) //nolint:errchkjson // strings always encode
	}
	return nil
}

// stopManager stops the manager for good. Once all hosts have, nothing can change a server's role, so the check of the
// roles holds until the agents start.
func (r *migrator) stopManager(ctx context.Context) error {
	units := []unit{r.Manager.unit}
	grace := commandTimeout
	if !r.Manager.isPgha() {
		if err := r.preparePatroni(ctx); err != nil {
			return err
		}
		// Patroni closes its REST API first, and may then wait for a store that has lost its quorum.
		grace = poolerGrace
	}
	if err := disableUnits(ctx, grace, units); err != nil {
		return err
	}
	r.startStandIn(ctx)
	if err := r.checkRole(); err != nil {
		return err
	}
	if err := r.awaitFencers(ctx); err != nil {
		return err
	}
	if r.Saved == nil {
		saved, err := r.readServerFiles()
		if err != nil {
			return err
		}
		r.Saved = saved
		if err := r.save(); err != nil {
			return err
		}
	}
	// The cluster's settings have the content of both files, which would override them.
	const script = `cd "$1" && : >postgresql.auto.conf && rm -f ` + patroniDynamicFile + ` && sync . postgresql.auto.conf`
	if _, err := runAsPostgres(ctx, "sh", "-c", script, "sh", r.Host.DataDir); err != nil {
		return err
	}
	return r.setComments(true)
}

// awaitFencers waits until the fencers of a stopped agent have exited. Until then, they lock the data directory.
func (m *migration) awaitFencers(ctx context.Context) error {
	return await(ctx, func(context.Context) error {
		pids, err := procfs.PIDs()
		return errors.Join(err, require(!slices.ContainsFunc(pids, func(pid int) bool {
			args := splitAtZeros(procfs.CommandLine(pid))
			return slices.Contains(args, m.Host.DataDir) && filepath.Base(args[0]) == "pgha-fencer"
		}), "the fencer of the stopped agent is still running"))
	})
}

// preparePatroni waits until this Patroni has seen the pause, and so has closed its watchdog. It also keeps that unit
// from starting beside the agent.
func (r *migrator) preparePatroni(ctx context.Context) error {
	err := await(ctx, func(ctx context.Context) error {
		var settings struct{ Pause bool }
		text, _ := hostdir.ReadPostgresFile(filepath.Join(r.Host.DataDir, patroniDynamicFile))
		_ = json.Unmarshal(text, &settings) // Patroni may be writing it
		return require(settings.Pause || !unitIs(ctx, r.Manager.Name, "active"), "Patroni has not applied the pause")
	})
	const packaged = "/usr/lib/systemd/system/patroni.service.d/pgha-patroni.conf"
	if err != nil || r.Manager.Name == "patroni.service" {
		return err
	}
	text, err := os.ReadFile(packaged)
	if err != nil {
		return err
	}
	path := filepath.Join("/etc/systemd/system", r.Manager.Name+".d", filepath.Base(packaged))
	if err := hostdir.Write(hostfile.File{Path: path, Text: string(text), Public: true}); err != nil {
		return err
	}
	return systemctl(ctx, "daemon-reload")
}

// makeRoom frees the ports and the paths of pgha.
func (r *migrator) makeRoom(ctx context.Context) error {
	if err := stopEtcd(ctx, r.Etcd); err != nil {
		return err
	}
	for _, path := range r.occupiedPaths() {
		if err := move(ctx, path, path+asideSuffix); err != nil {
			return err
		}
	}
	return nil
}

// writeHost writes the files of a new host.
func (m *migration) writeHost(ctx context.Context) error {
	h := m.Host.Clone()
	c := command{flags: Options{Force: true}, console: Console{Out: io.Discard, Err: io.Discard}, dir: hostdir.Of(h.ConfigFile)}
	d := delta{cmd: c, next: h, t: &transition{host: h, config: config.Default()}}
	files, _, err := d.fileChanges()
	if err != nil {
		return err
	}
	directories, err := m.delta(d.t).directoryChanges(ctx)
	if err != nil {
		return err
	}
	if m.Local != "" {
		local := hostfile.File{Path: config.LocalFile(h.ConfigFile), Group: "postgres", Text: m.Local}
		files = append(files, writeChange(hostdir.Update{File: local}))
	}
	for _, next := range slices.Concat(d.firstChanges(), files, directories) {
		if err := next.apply(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *migrator) startStore(ctx context.Context) error {
	h := r.Host
	if err := r.writeHost(ctx); err != nil {
		return err
	}
	if h.Voter {
		if err := enableUnits(ctx, ownUnits("pgha-etcd")); err != nil {
			return err
		}
	}
	if !h.IsFirst() {
		return nil
	}
	var waiver election.Waiver
	if h.Strict() && !r.Synchronous { // commits must not wait for the standbys' agents
		waiver = election.WaiverBootstrap
	}
	prepare := dcs.PrepareAdoption(h.Name, h.Settings, waiver)
	for key, value := range r.Keys {
		prepare.Then = append(prepare.Then, dcs.Op{Key: key, Value: value})
	}
	return withCluster(h, func(_ *admin.Client, store dcs.Store) error {
		return await(ctx, func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := store.Apply(ctx, prepare)
			return err
		})
	})
}

func (r *migrator) startAgent(ctx context.Context) error {
	agent := ownUnits("pgha-agent")
	if err := setBoot(ctx, "enable", agent); err != nil {
		return err
	}
	r.stopStandIn()
	return startUnits(ctx, agent)
}

// awaitCluster is await for a condition on the new cluster.
func (m *migration) awaitCluster(ctx context.Context, check func(*cluster.State) error) error {
	return withCluster(m.Host, func(c *admin.Client, _ dcs.Store) error {
		return await(ctx, func(ctx context.Context) error {
			state, err := c.Load(ctx)
			if err != nil {
				return err
			}
			return check(state)
		})
	})
}

// requireRunning fails unless the agent of a member reports a running server.
func requireRunning(state *cluster.State, name string) error {
	member, _ := state.Cluster.Member(name)
	return require(member.State == election.StateRunning, "the server of %s is not running under pgha; see pghactl why", name)
}

// takeOverPrimary ends when the standbys can log in. One that fails to would retry only after seconds, without commits.
func (r *migrator) takeOverPrimary(ctx context.Context) error {
	h := r.Host
	if err := r.startAgent(ctx); err != nil {
		return err
	}
	login, err := pgx.ParseConfig("dbname=postgres sslmode=require passfile=/nonexistent")
	if err != nil {
		return err
	}
	identity, err := h.Identity()
	if err != nil {
		return err
	}
	login.Host, login.Port, login.TLSConfig = h.Address, uint16(h.Port), identity.ClientConfig()
	login.User, login.Password = hostfile.AdoptedRewindRole, h.Password("rewind")
	login.ConnectTimeout = quickTimeout
	return r.awaitCluster(ctx, func(state *cluster.State) error {
		if err := require(state.Leader.Name == h.Name, "the agent is not the leader; see pghactl why"); err != nil {
			return err
		}
		conn, err := postgres.Connect(ctx, login)
		if err != nil {
			return fmt.Errorf("the primary does not admit the members yet: %w", err)
		}
		return conn.Close(ctx)
	})
}

func (r *migrator) takeOverStandby(ctx context.Context) error {
	if err := r.startAgent(ctx); err != nil {
		return err
	}
	return r.awaitCluster(ctx, func(state *cluster.State) error { return requireRunning(state, r.Host.Name) })
}

// awaitFailover waits until a standby may replace the primary, and until the poolers can log in.
func (r *migrator) awaitFailover(ctx context.Context) error {
	err := r.awaitCluster(ctx, func(state *cluster.State) error {
		quorum := state.Sync.QuorumConfig
		return require(r.Voters == 0 || quorum != nil && len(quorum.Sets) == 1 && quorum.Sets[0].Wait > 0,
			"no standby confirms commits; see pghactl list")
	})
	if err != nil {
		return err
	}
	if r.Unprotected == 0 {
		r.Unprotected = time.Since(r.PausedAt)
	}
	if !r.Host.Pooler {
		return nil
	}
	return await(ctx, func(ctx context.Context) error {
		server, err := r.postmaster()
		var ready bool
		if err == nil {
			err = server.queryJSON(ctx, "postgres", `SELECT to_json(to_regproc('pgha_pooler_lookup') IS NOT NULL AND
				EXISTS (SELECT FROM pg_roles WHERE rolname = '`+config.DefaultPoolerUser+`' AND rolcanlogin))`, &ready)
		}
		return errors.Join(err, require(ready, "the leader has not created the poolers' role; see pghactl list"))
	})
}
