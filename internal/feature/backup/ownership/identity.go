// Package ownership ensures that only one cluster writes to a backup repository.
//
// A cluster has a random ID in the consensus store. Each member copies it to its state directory, which backups omit,
// and to its data directory, which they include. Backups also carry it as an annotation. A cluster stops archiving if
// its data came from another cluster, or if the newest backup in its repository was taken by another cluster.
// After a start, a member uses the repository only when it has checked that itself.
package ownership

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// Key holds the cluster's Identity. It is created when the cluster first uses pgBackRest or WAL-G.
const Key storekey.Key[Identity] = "pgha/archive/identity"

// Identity is a cluster's ID and its relation to its repository.
type Identity struct {
	ID string `json:"id"`
	// CopyOf is the ID of the cluster that the data came from, or datadir.UnknownOrigin. It is cleared when the cluster
	// has an unused repository or adopts one.
	CopyOf string `json:"copy_of,omitempty"`
	// Owner is the ID of another cluster that took the newest backup in the repository.
	Owner string `json:"owner,omitempty"`
	// Superseded is the name of the previous owner's last backup in an adopted repository, unless the
	// adoption was recorded there.
	Superseded string `json:"superseded,omitempty"`
}

// Withheld reports whether the cluster must not write to its repository.
func (i Identity) Withheld() bool { return i.CopyOf != "" || i.Owner != "" }

// Displaced reports whether a listing shows that another cluster has taken the repository over. The leader stores that
// only at its next inspection, and the other cluster's timelines can have the same numbers as this one's.
func (i Identity) Displaced(c repo.Catalog) bool {
	o := c.Owner()
	return i.ID != "" && i.reconciled(Contents{Used: true, Owner: o.ID, OwnerBackup: o.Backup}, false).Owner != ""
}

// saved is a member's copy of the identity, with the circumstances in which it applied.
type saved struct {
	Identity Identity `json:"identity"`
	Scope    string   `json:"scope"`
	Store    uint64   `json:"etcd_cluster_id"`
	DataID   string   `json:"data_id"`
}

// evidence is what a member has when the store holds no identity.
type evidence struct {
	origin  string // from the data directory
	saved   saved
	scope   string
	store   uint64
	dataID  string
	standby bool // the cluster is a standby cluster
}

// identity derives the identity of the cluster. The ID is empty if a new one is needed.
func (e evidence) identity() Identity {
	s := e.saved
	// In the same store, the keys were removed, so the original cannot still be running. With the same data, the store
	// was replaced. A copy of a whole machine has neither.
	same := s.Store != 0 && s.Store == e.store || s.DataID != "" && s.DataID == e.dataID
	switch {
	case e.origin == "": // a new cluster, or one that Patroni or an operator has run so far
		return Identity{}
	case e.origin == s.Identity.ID && e.scope == s.Scope && same:
		return s.Identity
	case e.standby && e.origin == datadir.UnknownOrigin:
		return Identity{}
	case e.standby: // two sites of one cluster
		return Identity{ID: e.origin}
	}
	return Identity{CopyOf: e.origin}
}

// reconciled returns the identity after an inspection of the repository.
func (i Identity) reconciled(c Contents, standby bool) Identity {
	switch {
	case standby && c.Owner != "": // it replays the owner's WAL, and continues that archive when it is promoted
		return Identity{ID: c.Owner}
	case standby:
		return Identity{ID: i.ID}
	case c.Initialized && !c.Used:
		return Identity{ID: i.ID}
	case c.Owner != "" && c.Owner != i.ID && c.OwnerBackup != i.Superseded:
		i.Owner = c.Owner
	case c.Initialized: // otherwise the repository may merely be unmounted
		i.Owner = ""
	}
	return i
}

// AdoptKind is the kind of the operation that makes the cluster the owner of its repository.
const AdoptKind = "adoption"

// AdoptResult is the result of an adoption. Its JSON form is documented output of pghactl.
type AdoptResult struct {
	ClusterID string `json:"cluster_id"`
	// Changed is false if the cluster was already allowed to write to the repository, and has backups there.
	Changed bool `json:"changed"`
	// Marked is true if a directory lacked the cluster's marker, and has it again.
	Marked bool `json:"marked"`
	// Recorded is true if the repository now names this cluster, so that the previous owner stops archiving.
	Recorded bool `json:"recorded"`
	// BackupRequested is true if pgha will take a full backup.
	BackupRequested bool `json:"backup_requested"`
}

func (g *Guard) adopt(ctx context.Context, env feature.Env, _ *feature.Execution) (any, error) {
	g.inspecting.Lock()
	defer g.inspecting.Unlock()
	if g.standby() {
		return nil, errors.New("a standby cluster continues the repository when it is promoted, and need not adopt it")
	}
	marked, err := g.opt.Remark(ctx)
	if err != nil {
		return nil, err
	}
	if !g.hasRepository() {
		if g.opt.Settings().Logical != nil {
			return AdoptResult{Marked: marked}, nil
		}
		return nil, errors.New("this cluster does not archive with pgBackRest or WAL-G: configure pgha.backup first")
	}
	c, err := g.contents(ctx, g.opt.Tool(), func(repo.Catalog) bool { return true })
	if err != nil && !errors.Is(err, ErrOpaque) {
		return nil, fmt.Errorf("could not inspect the repository: %w", err)
	}
	if err := errors.Join(g.sameSystem(c), g.latestTimeline(c)); err != nil {
		return nil, err
	}
	result, err := g.takeOwnership(ctx, env, c)
	result.Marked = marked
	return result, err
}

// takeOverAt returns bootstrap.data_source.take_over_at, or "".
func (g *Guard) takeOverAt() string {
	if b := g.opt.Env.Settings().Config.Bootstrap; b != nil && b.DataSource != nil {
		return b.DataSource.TakeOverAt
	}
	return ""
}

// replacesOwner reports whether the cluster was restored with bootstrap.data_source.take_over_at, has never archived,
// and finds the archive unchanged. A further segment would show that the previous owner is still running.
func (g *Guard) replacesOwner(c Contents) bool {
	return c.LastSegment != "" && g.takeOverAt() == c.LastSegment &&
		g.identity().CopyOf != "" && g.sameSystem(c) == nil && g.latestTimeline(c) == nil
}

// takeOwnership adopts a repository whose contents the caller has checked. It records that in the repository before
// this cluster may archive, so that the previous owner cannot return in between.
func (g *Guard) takeOwnership(ctx context.Context, env feature.Env, c Contents) (result AdoptResult, _ error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	id, err := g.update(ctx, func(i Identity) Identity { return i })
	result.ClusterID = id.ID
	result.Changed = id.Withheld() || id.reconciled(c, false).Withheld() || c.LacksBackup
	if err != nil || !result.Changed {
		return result, err
	}
	id = Identity{ID: id.ID}
	if result.Recorded, err = g.claim(ctx, c, id.ID); err != nil {
		env.Log.Warn("could not record the cluster ID in the repository", zap.Error(err))
	}
	if !result.Recorded {
		id.Superseded = c.OwnerBackup
	}
	if _, err := g.update(ctx, func(Identity) Identity { return id }); err != nil {
		return result, err
	}
	env.Log.Info("adopted the backup repository", zap.String("cluster_id", id.ID),
		zap.String("previous_owner", c.Owner))
	if g.opt.Tool() == nil {
		return result, nil
	}
	result.BackupRequested = true
	return result, g.opt.Adopted(ctx)
}

// claim records id as the owner in the newest backup, if there is one and the tool can do that.
func (g *Guard) claim(ctx context.Context, c Contents, id string) (recorded bool, _ error) {
	if c.Newest == "" {
		return false, nil
	} else if g.opt.Tool() != nil {
		err := g.opt.Claim(ctx, id)
		return err == nil, err
	}
	repository := g.commandRepository()
	_, pgBackRest, _ := repository.split()
	err := repository.claim(ctx, c.Newest, id)
	return pgBackRest && err == nil, err
}

// sameSystem returns an error if the repository holds another database system or major version.
func (g *Guard) sameSystem(c Contents) error {
	control, err := g.opt.Data.Control()
	if err != nil {
		return err
	}
	major, err := g.opt.Data.MajorVersion()
	switch {
	case err != nil:
		return err
	case c.SystemID != 0 && c.SystemID != control.SystemID:
		return fmt.Errorf("the repository holds database system %d, but this cluster is system %d: use another stanza "+
			"or prefix", c.SystemID, control.SystemID)
	case c.Major != 0 && c.Major != major:
		return fmt.Errorf("the repository holds PostgreSQL %d, but this cluster runs %d: use another stanza or prefix",
			c.Major, major)
	}
	return nil
}

// latestTimeline returns an error if a restore to the latest timeline would not reach this cluster's WAL.
func (g *Guard) latestTimeline(c Contents) error {
	control, err := g.opt.Data.Control()
	if own := max(control.Timeline, control.MinRecoveryEndTimeline); err == nil && c.Timeline > own {
		return fmt.Errorf(
			"the repository has timeline %d, but this cluster is on timeline %d, so a restore would follow "+
				"the other cluster: use another stanza or prefix", c.Timeline, own,
		)
	}
	return err
}
