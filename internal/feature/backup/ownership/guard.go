package ownership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	savedFile = "cluster_identity.json" // in the state directory

	pollInterval = feature.TickInterval
	idleInterval = 5 * time.Second
)

// Options are the dependencies of a Guard. The functions without a context must not block.
type Options struct {
	Scope string
	// Dir is the member's config.BackupDir.
	Dir    string
	Data   *datadir.Dir
	Runner proc.Runner
	Env    feature.Env
	// Settings returns pgha.backup.
	Settings func() config.Backup
	// Tool returns the tool of pgha.backup, or nil.
	Tool func() repo.Tool
	// Reconfigure makes the agent write PostgreSQL's configuration again, which calls MayArchive.
	Reconfigure func()
	// Adopted is called after the cluster has adopted a repository.
	Adopted func(ctx context.Context) error
	// The remaining functions are the methods of backup.Manager with these names.
	Server      func() backup.Server
	WhileTool   func(context.Context, repo.Tool) (context.Context, context.CancelFunc)
	Marker      func(dir string) (path string, known bool)
	CheckMarker func(ctx context.Context, dir string) error
	Remark      func(context.Context) (changed bool, _ error)
	Claim       func(ctx context.Context, id string) error
}

// Guard keeps the server away from the WAL archive while the repository may belong to another cluster.
type Guard struct {
	opt Options
	// applied is the last call of MayArchive.
	applied atomic.Pointer[decision]
	// inspecting serializes the inspections, so that an older result cannot replace a newer one.
	inspecting sync.Mutex
	gate       gate // guarded by inspecting
	// held is set while this member's own check keeps a hand-written command from running.
	held       atomic.Pointer[hold]
	firstCheck sync.Once
	// obstacle is the error of the last inspection.
	obstacle atomic.Pointer[string]
	written  saved // last content of savedFile; used only by Run
}

type decision struct {
	command string
	allowed bool
}

// New returns a Guard.
func New(o Options) *Guard {
	g := &Guard{opt: o, gate: gate{dir: o.Dir}}
	g.applied.Store(&decision{allowed: true})
	g.obstacle.Store(new(string))
	return g
}

// Agent writes PostgreSQL's configuration.
type Agent interface {
	// SetMayArchive installs the function that is called whenever the configuration is written.
	SetMayArchive(func(command string) bool)
	// Reconfigure schedules a rewrite of the configuration.
	Reconfigure()
}

// Register adds a Guard, with its services and its operation, and makes archiving and backups depend on it.
func Register(host *feature.Host, backups *backup.Manager, agent Agent) {
	addBackupReminder(host, backups)
	g := New(Options{
		Scope: host.Settings().Config.Scope, Data: host.Postgres.Data,
		Runner: proc.Runner{Log: host.Log.Named("backup")},
		Env:    host.Env, Settings: backups.Settings, Tool: backups.Tool,
		Reconfigure: agent.Reconfigure, Adopted: backups.Adopt,
		Dir: config.BackupDir(host.Settings().Config.Pgha.StateDir), Server: backups.Server, WhileTool: backups.WhileTool,
		Marker: backups.Marker, CheckMarker: backups.CheckMarker, Remark: backups.Remark, Claim: backups.Claim,
	})
	if err := g.gate.reset(); err != nil {
		host.Log.Warn("could not prepare the check of the repository's owner", zap.Error(err))
	}
	agent.SetMayArchive(g.MayArchive)
	backups.AddPrecondition(g.MayBackUp)
	backups.Annotations = g.Annotations
	host.AddService(feature.Service{Name: "cluster identity", Run: g.run})
	host.AddService(feature.Service{Name: "repository owner", Run: g.watchOwner})
	host.AddService(feature.Service{Name: "archive gaps", LeaderOnly: true, Run: g.watchGaps})
	host.AddOperation(feature.Operation{Kind: AdoptKind, LeaderOnly: true, Resumable: true, Run: g.adopt})
}

// MayArchive reports whether the server may run command. The agent calls it whenever it writes PostgreSQL's
// configuration, including before the first start of restored data. Except for checkBeforeStart, it reads only local
// files.
func (g *Guard) MayArchive(command string) bool {
	g.firstCheck.Do(func() { g.checkBeforeStart(command) })
	d := &decision{command, g.allows(command)}
	g.applied.Store(d)
	return d.allowed
}

func (g *Guard) allows(command string) bool {
	return !Protected(command) || !g.identity().Withheld() && g.held.Load() == nil
}

func (g *Guard) standby() bool { return g.opt.Env.Settings().Dynamic.StandbyCluster != nil }

func (g *Guard) protected() bool { return Protected(g.applied.Load().command) }

// identity returns the identity in the store, or else the one that this member would store.
func (g *Guard) identity() Identity {
	snapshot := g.opt.Env.Snapshot()
	if id, ok := Key.In(snapshot); ok {
		return id
	}
	e := evidence{origin: g.opt.Data.Origin(), scope: g.opt.Scope, store: snapshot.ClusterID, standby: g.standby()}
	if e.origin != "" && g.opt.Data.LoadJSON(savedFile, &e.saved) == nil {
		e.dataID, _ = g.opt.Data.ID() // without an ID, the data counts as different
	}
	return e.identity()
}

// Annotations returns the annotations that mark a backup as this cluster's.
func (g *Guard) Annotations() map[string]string {
	if id := g.identity().ID; id != "" {
		return map[string]string{repo.OwnerAnnotation: id}
	}
	return nil
}

// MayBackUp inspects the repository and returns an error unless the cluster may write to it.
func (g *Guard) MayBackUp(ctx context.Context) error {
	v := g.inspect(ctx)
	id := v.identity
	if id.Withheld() {
		return errors.New(g.withheldProblem(id).String())
	}
	if v.err != nil {
		return nil // the tool fails in the same way, and that error is reported
	}
	// The backup needs archive_command, and its annotation comes from the snapshot.
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	for !g.applied.Load().allowed || g.identity().ID != id.ID {
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("could not enable archive_command: %w", ctx.Err())
		}
	}
	return nil
}

// run keeps the member's copies of the identity and its archive_command up to date.
func (g *Guard) run(ctx context.Context, env feature.Env) error {
	for range env.Every(ctx, pollInterval, func() bool { return g.protected() || g.standby() }) {
		applied := g.applied.Load()
		// A standby cluster inherits its ID even if it starts to archive only after its promotion.
		if Protected(applied.command) || g.standby() && g.opt.Data.Origin() != "" {
			if err := g.synchronize(ctx, env); err != nil {
				return err
			}
		}
		if g.allows(applied.command) != applied.allowed {
			g.opt.Reconfigure()
		}
		var problems []problem.Problem
		if !applied.allowed && env.Member.LeaderFor() > 0 {
			if id := g.identity(); id.Withheld() {
				problems = append(problems, g.withheldProblem(id))
			}
		}
		if h := g.held.Load(); h != nil && h.obstacle != "" && !applied.allowed && len(problems) == 0 {
			problems = append(problems, h.problem(env.Member.LeaderFor() > 0))
		}
		env.Problems.Set("archiving", problems...)
	}
	return nil
}

// synchronize creates the identity on the leader, and copies it to the state directory and the data directory.
func (g *Guard) synchronize(ctx context.Context, env feature.Env) error {
	if state := env.Member.State(); !state.Joined || !state.Running {
		return nil
	}
	snapshot := g.opt.Env.Snapshot()
	id, ok := Key.In(snapshot)
	if !ok {
		if env.Member.LeaderFor() > 0 {
			if _, err := g.update(ctx, func(i Identity) Identity { return i }); err != nil {
				env.Log.Debug("could not store the cluster ID; retrying", zap.Error(err))
			}
		}
		return nil
	}
	dataID, _ := fsutil.ReadSmall(g.opt.Data.Path(datadir.IDFile), fsutil.SmallFileMax) // retried in the next round
	now := saved{Identity: id, Scope: g.opt.Scope, Store: snapshot.ClusterID, DataID: strings.TrimSpace(string(dataID))}
	if now != g.written {
		if err := g.opt.Data.SaveJSON(savedFile, now); err != nil {
			return fmt.Errorf("could not save the cluster ID: %w", err)
		}
		g.written = now
	}
	return g.opt.Data.SetOrigin(id.ID)
}

// update changes the identity in the store, creating it first if necessary.
func (g *Guard) update(ctx context.Context, change func(Identity) Identity) (Identity, error) {
	return Key.Update(ctx, g.opt.Env.Store, func(i *Identity) {
		if i.ID == "" {
			*i = g.identity()
		}
		if i.ID == "" {
			i.ID = strings.ToLower(rand.Text()[:16])
		}
		*i = change(*i)
	})
}

func (g *Guard) commandRepository() commandRepository {
	return commandRepository{g.opt.Runner, g.applied.Load().command}
}

func (g *Guard) withheldProblem(id Identity) problem.Problem {
	reason := "this cluster was restored or copied from another one, whose repository it may be using"
	if id.Owner != "" {
		reason = "the repository belongs to another cluster (ID " + id.Owner + ")"
	}
	if obstacle := *g.obstacle.Load(); obstacle != "" {
		reason += " (could not inspect the repository: " + obstacle + ")"
	}
	return Codes().New(ArchivingWithheld, "WAL archiving and backups are suspended: %s", reason).
		WithRemedy("give this cluster its own stanza or prefix; if no other cluster writes to the repository, run " +
			"pghactl backup adopt")
}

// ArchivingWithheld is the code of the problem that this package reports.
const ArchivingWithheld problem.Code = "archiving_withheld"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: ArchivingWithheld, Severity: problem.Warning, Title: "archiving is suspended to protect another cluster",
		Explanation: "The cluster was restored or copied from another one, or another cluster took the newest " +
			"backup in its repository, or the owner could not be checked after a start. Two clusters in one " +
			"repository corrupt each other's restores, so pgha empties `archive_command` and takes no backups. WAL " +
			"accumulates. By default, only a copy with `pgha.backup` drops it, when less than 10% of the volume is free.",
		Action: "Give a copy its own stanza or prefix, or turn archiving off. If this cluster replaces the other " +
			"one, run `pghactl backup adopt`.",
	}}
}
