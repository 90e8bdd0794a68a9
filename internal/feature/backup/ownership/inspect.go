package ownership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres"
)

// Every member inspects the repository when its agent starts, because the cluster may have been replaced meanwhile. The
// leader also records the result in the store, and inspects the repository before each backup.

const (
	inspectInterval  = 5 * time.Minute
	withheldInterval = 15 * time.Second
	// retryInterval applies while the gate is closed because the repository could not be inspected.
	retryInterval  = 2 * time.Second
	inspectTimeout = 2 * time.Minute
)

// circumstances are the inputs of an inspection. A change starts another one.
type circumstances struct {
	tool            repo.Tool
	command         string // only without a tool
	identity        Identity
	markers         int64 // revision
	standby, leader bool
	// failing is true while archiving fails, perhaps because the files of the gate were removed.
	failing bool
}

func (g *Guard) circumstances() circumstances {
	snapshot := g.opt.Env.Snapshot()
	markers, _ := snapshot.Get(string(backup.MarkersKey))
	c := circumstances{tool: g.opt.Tool(), markers: markers.ModRevision, standby: g.standby(), leader: g.leads()}
	c.identity, _ = Key.In(snapshot)
	c.failing = g.opt.Server().ArchivingFails
	if c.tool == nil {
		c.command = g.applied.Load().command
	}
	return c
}

func (g *Guard) leads() bool {
	return g.opt.Env.Member.LeaderFor() > 0 && g.opt.Env.Member.State().Running
}

func (g *Guard) hasRepository() bool { return g.opt.Settings().Archives() || g.protected() }

// watchOwner inspects the repository at once, whenever the circumstances change, and periodically.
func (g *Guard) watchOwner(ctx context.Context, env feature.Env) error {
	var last circumstances
	var due time.Time
	for env.Await(ctx, g.hasRepository) {
		changed := env.Changed()
		if now := g.circumstances(); now != last || time.Now().After(due) {
			v := g.inspect(ctx)
			if v.err != nil && !errors.Is(v.err, ErrOpaque) {
				env.Log.Debug("could not check the owner of the repository", zap.Error(v.err))
			}
			last, due = now, time.Now().Add(v.interval())
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-env.NextTick(pollInterval):
		}
	}
	return nil
}

// verdict is the result of an inspection.
type verdict struct {
	// identity is the cluster's, as it follows from the contents. After an error it is the previous one.
	identity Identity
	// checked is true if the owner is known in at least one repository, or is irrelevant.
	checked bool
	// exists is true if the repository was found, and owner is the cluster ID in it.
	exists bool
	owner  string
	// closed is true if the gate refuses the current settings, or the check of a hand-written command has to be repeated.
	closed bool
	err    error
}

func (v verdict) interval() time.Duration {
	switch {
	case v.closed && !v.identity.Withheld():
		return retryInterval
	case v.identity.Withheld() || v.err != nil:
		return withheldInterval
	}
	return inspectInterval
}

// inspect checks the owner of the repository, and applies the result to this member.
func (g *Guard) inspect(ctx context.Context) verdict {
	g.inspecting.Lock()
	defer g.inspecting.Unlock()
	key, tool, command := g.opt.Settings().GateKey(), g.opt.Tool(), g.applied.Load().command
	ctx, cancel := g.opt.WhileTool(ctx, tool)
	defer cancel()
	v := verdict{identity: g.identity(), checked: g.standby()} // a standby cluster reads the owner's WAL by design
	if v.checked {
		v.identity = v.identity.reconciled(Contents{}, true)
		_ = g.admit(key, tool, v) // the call below reports a failure
	}
	if g.leads() || !v.checked && !v.identity.Withheld() {
		v = g.decide(ctx, tool, v.identity)
	}
	if ctx.Err() != nil {
		v.err = cmp.Or(v.err, ctx.Err())
		return v
	}
	if g.admitCommand(command, v) {
		g.opt.Reconfigure()
	}
	if err := g.admit(key, tool, v); err != nil {
		g.opt.Env.Log.Warn("could not store the result of the check of the repository's owner", zap.Error(err))
	}
	h := g.held.Load()
	v.closed = tool != nil && g.gate.open != key || h != nil && h.obstacle != ""
	return v
}

// admit applies a verdict to the gate. A repository that cannot be inspected keeps the permission that it has.
func (g *Guard) admit(key string, tool repo.Tool, v verdict) error {
	if tool == nil {
		return nil
	}
	var markers []string
	for _, name := range tool.Repos() {
		if dir := tool.Directory(name); dir != "" {
			path, _ := g.opt.Marker(dir)
			markers = append(markers, path)
		}
	}
	refusal := ""
	if v.identity.Withheld() {
		refusal = "the repository may belong to another cluster"
	} else if !v.checked && g.gate.open != key {
		refusal = fmt.Sprint("could not check the owner of the repository: ", v.err)
	}
	return g.gate.set(key, refusal, markers)
}

// decide derives the identity from the contents of the repository. The leader stores it.
func (g *Guard) decide(ctx context.Context, tool repo.Tool, id Identity) verdict {
	standby, leads := g.standby(), g.leads()
	c, err := g.contents(ctx, tool, g.walMatters(id))
	obstacle := ""
	if err != nil {
		obstacle = err.Error()
	}
	g.obstacle.Store(&obstacle)
	v := verdict{identity: id, checked: err == nil || c.Partial || standby, err: err}
	if !v.checked {
		return v
	}
	v.exists, v.owner = c.Initialized || c.Owner != "", c.Owner
	if !id.Withheld() { // only the stored identity can release a copy
		v.identity = id.reconciled(c, standby)
	}
	if !leads {
		return v
	}
	if err == nil && !standby && g.replacesOwner(c) {
		if _, err := g.takeOwnership(ctx, g.opt.Env, c); err != nil {
			v.err = err
			return v
		}
		c.Owner, c.OwnerBackup = "", ""
	}
	id, err = g.update(ctx, func(i Identity) Identity { return i.reconciled(c, standby) })
	if err != nil {
		v.err = err
		return v
	}
	v.identity = id
	// pgha annotates its own backups as it takes them. With a hand-written command, it annotates an existing one.
	if tool == nil && !standby && !id.Withheld() && c.Owner == "" && !c.Busy && g.sameSystem(c) == nil {
		if err := g.commandRepository().claim(ctx, c.Newest, id.ID); err != nil {
			g.opt.Runner.Log.Debug("could not record the cluster ID in the repository", zap.Error(err))
		} else if c.Newest != "" {
			v.owner = id.ID
		}
	}
	return v
}

// walMatters returns a function that reports whether the WAL of a repository must be listed in addition to its backups.
// Only a copy needs that, to take a repository over or to find it unused.
func (g *Guard) walMatters(id Identity) func(repo.Catalog) bool {
	return func(c repo.Catalog) bool { return id.CopyOf != "" && (len(c.Backups) == 0 || g.takeOverAt() != "") }
}

// contents inspects the repository that the cluster archives to. The error is fit for the agent's public status.
func (g *Guard) contents(ctx context.Context, tool repo.Tool, listWAL func(repo.Catalog) bool) (c Contents, err error) {
	if tool != nil {
		c, err = inspectTool(ctx, tool, g.opt.CheckMarker, listWAL)
	} else {
		ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
		defer cancel()
		c, err = g.commandRepository().inspect(ctx)
	}
	if err != nil && !errors.Is(err, ErrOpaque) {
		err = errors.New(postgres.SummarizeOutput(err.Error()))
	}
	if err != nil && !c.Partial {
		return Contents{}, err
	}
	if control, err := g.opt.Data.Control(); err == nil {
		c.ignoreOtherSystem(control.SystemID)
	}
	return c, err
}

// inspectTool inspects the repositories of pgha.backup. pgha initializes them, so a missing one counts as unused. The
// error is that of the first one that could not be inspected.
func inspectTool(
	ctx context.Context, tool repo.Tool, checkMarker func(context.Context, string) error, listWAL func(repo.Catalog) bool,
) (c Contents, failure error) {
	c.ChecksSystem = tool.Name() == "pgbackrest"
	var newest backupapi.Backup
	for _, name := range tool.Repos() {
		catalog, err := listBackups(ctx, tool, name, checkMarker)
		if err == nil && listWAL(catalog) {
			catalog, err = tool.Catalog(ctx, name)
		}
		if repo.IgnoreUnlistedWAL(err) != nil {
			failure = cmp.Or(failure, err)
			continue
		}
		c.Partial = true
		c.LacksBackup = c.LacksBackup || len(catalog.Backups) == 0
		if err == nil && len(catalog.Backups) == 0 && len(catalog.Segments) == 0 {
			continue
		}
		c.Used = true
		c.SystemID = catalog.SystemID
		c.Major = catalog.Major
		c.Timeline = max(c.Timeline, catalog.OwnerTimeline())
		c.LastSegment = max(c.LastSegment, catalog.LastSegment())
		for _, b := range catalog.Backups {
			if b.SystemID == catalog.SystemID && !b.Stop.Before(newest.Stop) {
				newest = b
				c.addBackup(b.Name, b.Annotations)
			}
		}
	}
	c.Initialized, c.Partial = failure == nil, c.Partial && failure != nil
	return c, failure
}

// listBackups lists the backups of a repository. An unmounted directory must not pass for one without an owner, so a
// directory needs its marker, or, until a leader has written one, a backup.
func listBackups(
	ctx context.Context, tool repo.Tool, name string, checkMarker func(context.Context, string) error,
) (repo.Catalog, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	unmarked := checkMarker(ctx, tool.Directory(name))
	if unmarked != nil && !errors.Is(unmarked, backup.ErrUnmarked) {
		return repo.Catalog{}, unmarked
	}
	c, err := tool.Backups(ctx, name)
	if len(c.Backups) == 0 {
		err = cmp.Or(err, unmarked)
	}
	return c, err
}
