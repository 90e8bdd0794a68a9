package backup

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// CheckUpgrade returns an error if the repository could not be continued after a major upgrade. managed is false if no
// tool is configured. last is the end of the last successful backup, or zero.
func (m *Manager) CheckUpgrade(ctx context.Context) (managed bool, last time.Time, err error) {
	tool := m.Tool()
	if tool == nil {
		return false, last, nil
	}
	if _, ok := tool.(repo.Upgrader); !ok {
		return true, last, errors.New(tool.Name() + " cannot keep two major versions in one location")
	}
	s := readState(m.host.Snapshot())
	for _, job := range s.Jobs {
		if job.Kind == Kind && job.LastSuccess.After(last) {
			last = job.LastSuccess
		}
	}
	return true, last, m.checkPreconditions(ctx)
}

// initialize is like tool.Init, but also continues repositories that hold this cluster as it was before a major upgrade
// or its revert, and then requests a full backup. Every leader calls it, so no interruption can skip that.
// It changes nothing while a repository lacks its backups, so that archiving fails instead of filling a mount point.
func (m *Manager) initialize(ctx context.Context, tool repo.Tool) error {
	for _, name := range tool.Repos() {
		if _, err := m.catalog(ctx, tool, name); repo.IgnoreUnlistedWAL(err) != nil {
			return err
		}
	}
	initErr := tool.Init(ctx)
	upgrader, ok := tool.(repo.Upgrader)
	if !ok || !errors.Is(initErr, repo.ErrOtherSystem) {
		return initErr // nil after a success
	}
	// The repositories hold another system. Continue them only if an upgrade of this cluster has replaced that system.
	c := dcs.Decode(m.host.Snapshot())
	if !c.Upgraded() {
		return initErr
	}
	for _, name := range tool.Repos() {
		catalog, err := tool.Catalog(ctx, name)
		if repo.IgnoreUnlistedWAL(err) != nil {
			return err
		}
		if id := strconv.FormatUint(catalog.SystemID, 10); id != c.Initialize.SystemID && !c.Outdates(id) {
			return initErr
		}
	}
	if err := upgrader.Upgrade(ctx); err != nil {
		return fmt.Errorf("could not upgrade the repository: %w", err)
	}
	return m.RequestFull(ctx, "the major version has changed")
}
