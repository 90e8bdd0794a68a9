package backup

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// This file writes repo.Owner into the repositories. Package ownership decides who the owner is.

var errWriting = errors.New("a backup or an expiry is running")

// Claim records in the repositories that the cluster with the given ID owns them from the primary's timeline on, so
// that the former owner stops before this one has taken a backup. It returns false if the tool cannot record that.
func (m *Manager) Claim(ctx context.Context, id string) (recorded bool, _ error) {
	tool := m.Tool()
	annotator, ok := tool.(repo.Annotator)
	if !ok {
		return false, nil
	}
	if !m.writing.TryLock() { // its holder may be waiting for the caller, in a precondition
		return false, errWriting
	}
	defer m.writing.Unlock()
	for _, name := range tool.Repos() {
		c, err := tool.Backups(ctx, name)
		if n := len(c.Backups); err == nil && n > 0 && c.Owner().ID != id {
			err = annotator.SetOwner(ctx, c.Backups[n-1], repo.Owner{ID: id, First: m.opt.Server().Timeline})
		}
		if err != nil {
			return false, err
		}
	}
	return true, nil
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
	o, tl := c.Owner(), m.opt.Server().Timeline
	if o.ID != id && o.ID != "" { // the claim was not recorded
		o = repo.Owner{First: tl}
	}
	if o.First != 0 || len(o.Foreign) > 0 {
		annotations[repo.TimelinesAnnotation] = o.Timelines()
	}
	return annotations, nil
}

// recordTimelines updates the owner's record after a listing, so that no restore follows a timeline that another
// cluster has archived. tl is the primary's timeline from before the listing, whose history must be in c.
func (m *Manager) recordTimelines(ctx context.Context, tool repo.Tool, c repo.Catalog, tl pgstate.Timeline) error {
	annotator, ok := tool.(repo.Annotator)
	want := c.OwnerOn(tl)
	if !ok || want.ID == "" || want.Timelines() == c.Owner().Timelines() || m.Annotations == nil ||
		m.Annotations()[repo.OwnerAnnotation] != want.ID {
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
	m.host.Log.Warn("recording which timelines in the repository are not this cluster's", zap.String("repo", c.Repo),
		zap.Uint32("timeline", uint32(tl)), zap.Any("foreign_timelines", want.Foreign))
	return annotator.SetOwner(ctx, now.Backups[len(now.Backups)-1], want)
}
