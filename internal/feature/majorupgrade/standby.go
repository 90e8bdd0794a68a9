package majorupgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/majorupgrade/reuse"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// This file gives a standby the new version without a clone. verification.go checks the result.

// imageRetention is how long the leader keeps its image for a standby that is missing or does not stream.
const imageRetention = 24 * time.Hour

// prepareImage must be called after the shutdown and before pg_upgrade. The function that it returns writes the image
// for the standbys, and returns the checkpoint that they need. A failure does not end the upgrade: the result is then
// zero, and the standbys are cloned.
func (w workspace) prepareImage(ctx context.Context, p plan) func(converted wal.ControlData) pgstate.LSN {
	if !p.Image {
		return func(wal.ControlData) pgstate.LSN { return 0 }
	}
	old, controlErr := w.pg.Data.Control()
	before, listErr := reuse.TakeInventory(w.pg.Data.Path(), p.From.Major, old)
	return func(converted wal.ControlData) pgstate.LSN {
		w.begin("saving the new catalog for the standbys")
		err := errors.Join(controlErr, listErr)
		if err == nil {
			err = reuse.WriteImage(ctx, w.new(), p.To.Major, converted, before)
		}
		if err != nil {
			w.log.Warn("could not save the new catalog; the standbys will be cloned", zap.Error(err))
			return 0
		}
		w.mayHaveImage.Store(true)
		return old.Checkpoint
	}
}

// removeImage is the service that deletes the image when no standby needs it.
func (u *Upgrader) removeImage(ctx context.Context, env feature.Env) error {
	l := u.Local
	path := l.pg.Data.Path(reuse.ImagePath)
	for range env.Every(ctx, feature.TickInterval, l.mayHaveImage.Load) {
		if l.UpgradeState().ID != 0 {
			continue // the image is not in the data directory yet
		}
		if info, err := os.Stat(path); err == nil {
			if time.Since(info.ModTime()) < imageRetention && u.imageNeeded() {
				continue
			}
			if err := fsutil.Remove(path); err != nil {
				return fmt.Errorf("could not remove the catalog image of the last upgrade: %w", err)
			}
		}
		l.mayHaveImage.Store(false)
	}
	return nil
}

func (u *Upgrader) imageNeeded() bool {
	c, state := u.cluster(), cluster.Decode(u.Snapshot(), "")
	for _, m := range c.Members {
		if m.Name != c.Leader.Name && !c.Keeps(m.Name) && !c.StreamsUpgraded(&m) {
			return true
		}
	}
	return !c.Leader.Present || len(state.MissingMembers()) > 0
}

// connect opens a session on another member, as the rewind role.
func (l *Local) connect(ctx context.Context, m election.Member) (reuse.Server, error) {
	source, err := postgres.ParseSource(m.Name, m.ConnURL)
	if err != nil {
		return reuse.Server{}, err
	}
	conn, err := l.pg.Sources.Connect(ctx, source)
	return reuse.Server{Conn: conn}, err
}

// Reuse assembles the new version in the work directory, from the leader's image and this standby's relation files. If
// confirm then succeeds, it records the new system identifier. The old data remains usable until EndUpgrade.
func (l *Local) Reuse(ctx context.Context, u election.Upgrade, leader election.Member, confirm func() error) error {
	l.working.Lock()
	defer l.working.Unlock()
	source, err := l.connect(ctx, leader)
	if err != nil {
		return err
	}
	defer source.Close(ctx) //nolint:errcheck // the session only reads
	w := l.workspace(workDir)
	m, err := w.assemble(ctx, u, source)
	if err == nil {
		err = source.CheckWAL(ctx, m.New, leader.Timeline)
	}
	if err != nil {
		if !source.IsClosed() && ctx.Err() == nil { // only a lost connection is worth another attempt
			l.refused.Store(u.ID)
			l.log.Warn("could not reuse the relation files; this member will be cloned", zap.Error(err))
		}
		return err
	}
	files, err := json.Marshal(m.Reused)
	if err != nil {
		return err
	}
	rec := *l.record.Load()
	rec.SystemID = u.NewSystemID
	return fsutil.Sequence(
		datadir.New(w.new(), w.dir, nil, l.log).SyncAll,
		func() error { return l.pg.Data.SaveState(reusedFilesFile, files) },
		func() error {
			return l.replaceVerification(nil, &verification{SystemID: u.NewSystemID, Start: m.New.Checkpoint})
		},
		confirm,
		l.pg.Data.RequireStopped,
		func() error { return l.pg.Data.EnsureDir(w.old()) },
		func() error { return moveEntries(l.pg.Data.Path(), w.old()) },
		func() error { return l.save(rec) },
	)
}

// assemble writes the upgrade record first, so that EndUpgrade removes the files of an interrupted attempt.
func (w workspace) assemble(ctx context.Context, u election.Upgrade, source reuse.Server) (m reuse.Manifest, _ error) {
	w.begin("reusing the relation files")
	rec := record{election.LocalUpgrade{ID: u.ID, Standby: true}, plan{Method: Link}}
	standby := reuse.Standby{Dir: w.pg.Data.Path(), FileMode: w.pg.Data.FileMode()}
	err := fsutil.Sequence(
		w.pg.Data.RequireStopped,
		func() (err error) { rec.Plan.From, err = findPrograms(ctx, w.current(ctx), u.From); return err },
		func() (err error) { rec.Plan.To, err = findPrograms(ctx, rec.Plan.From, u.To); return err },
		func() error { // this member may have been missing during the check
			if found := w.checkLayout(rec.Plan, catalog{installUser: w.user()}); found.blocked() {
				return errors.New(found[0].Summary)
			}
			return nil
		},
		func() error { return w.use(rec.Plan.From) },
		func() (err error) { standby.Control, err = w.pg.Data.Control(); return err },
		func() error { return w.remove(ctx) },
		func() error { return w.save(rec) },
		func() error { return errors.Join(w.pg.Data.EnsureDir(w.dir), w.pg.Data.EnsureDir(w.new())) },
		func() (err error) { m, err = standby.Assemble(ctx, source.Image(ctx), w.new()); return err },
	)
	if id := strconv.FormatUint(m.New.SystemID, 10); err == nil && id != u.NewSystemID {
		err = fmt.Errorf("the image has the system identifier %s, but the cluster has %s", id, u.NewSystemID)
	}
	return m, err
}

// checkReuse reports whether the standbys may reuse their files, and warns if they will be cloned.
func (f *findings) checkReuse(standbys int, method Method, fullPageWrites bool) bool {
	const cloned = "the cluster has no failover until a standby has been cloned, because "
	switch {
	case standbys == 0:
	case standbys == 1:
		f.warn("add a standby that is not delayed, so that the standbys can reuse their files",
			cloned+"the only one preserves its old data")
	case method != Link: // only hard links show which files pg_upgrade has transferred
		f.warn("use --method link, so that the standbys can reuse their files", cloned+"the method is %s", method)
	case !fullPageWrites:
		f.warn("turn it on, so that the standbys can reuse their files", cloned+"full_page_writes is off")
	default:
		return true
	}
	return false
}
