package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// This file writes repo.Owner into the repositories. Package ownership decides who the owner is.

var errWriting = errors.New("a backup or an expiry is running")

// Claim records in the repositories that the cluster with the given ID owns them from the primary's timeline on, so
// that the former owner stops before this one has taken a backup.
func (m *Manager) Claim(ctx context.Context, id string) error {
	if !m.writing.TryLock() { // its holder may be waiting for the caller, in a precondition
		return errWriting
	}
	defer m.writing.Unlock()
	tool := m.Tool()
	for _, name := range tool.Repos() {
		c, err := tool.Backups(ctx, name)
		if n := len(c.Backups); err == nil && n > 0 && c.Owner().ID != id {
			o := m.ownerRecord(c, id)
			o.First = m.opt.Server().Timeline // also if the repository had no owner
			err = tool.SetOwner(ctx, c.Backups[n-1], o)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ownerRecord returns the record in c with the cluster as the owner, and with its current timeline.
func (m *Manager) ownerRecord(c repo.Catalog, id string) repo.Owner {
	o, tl := c.Owner(), m.opt.Server().Timeline
	if o.ID != id && o.ID != "" {
		o.First, o.Foreign = tl, nil
	}
	o.ID = id
	ancestors, _ := m.opt.History(tl) // without them, the record is only longer
	return o.LedOn(tl, ancestors)
}

// annotations returns what is stored with a new backup. The record of the timelines must outlive the older backups.
func (m *Manager) annotations(ctx context.Context, tool repo.Tool, name string) (map[string]string, error) {
	var annotations map[string]string
	if m.Annotations != nil {
		annotations = m.Annotations()
	}
	id := annotations[repo.OwnerAnnotation]
	if id == "" {
		return annotations, nil
	}
	c, err := tool.Backups(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("could not list the backups: %w", err)
	}
	maps.Copy(annotations, m.ownerRecord(c, id).Annotations())
	return annotations, nil
}

// recordTimelines updates the owner's record after a listing, so that a restore follows the primary's timeline, and none
// that another server has archived. tl is the primary's timeline from before the listing.
func (m *Manager) recordTimelines(ctx context.Context, tool repo.Tool, c repo.Catalog, tl pgstate.Timeline) error {
	if was := c.Owner(); was.ID == "" || m.Annotations == nil || m.Annotations()[repo.OwnerAnnotation] != was.ID {
		return nil
	}
	want := m.withHistory(c, tl).OwnerOn(tl)
	if maps.Equal(want.Annotations(), c.Owner().Annotations()) {
		return nil
	}
	if !m.writing.TryLock() { // a listing follows each backup and each expiry
		return nil
	}
	defer m.writing.Unlock()
	if err := m.host.ConfirmLeader(ctx); err != nil || m.opt.Server().Timeline != tl {
		return err
	}
	now, err := tool.Backups(ctx, c.Repo)
	if err != nil || now.Owner().ID != want.ID {
		return err
	}
	if !slices.Equal(want.Foreign, now.Owner().Foreign) {
		m.host.Log.Warn("recording which timelines in the repository are not this cluster's", zap.String("repo", c.Repo),
			zap.Uint32("timeline", uint32(tl)), zap.Any("foreign_timelines", want.Foreign))
	}
	return tool.SetOwner(ctx, now.Backups[len(now.Backups)-1], want)
}
