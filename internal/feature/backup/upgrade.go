package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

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
	return true, last, m.passGates(ctx)
}

// ContinueAfterUpgrade makes the repository accept the running primary, which pg_upgrade has just created, and requests
// a full backup. The backups of the old version remain. It may be repeated.
func (m *Manager) ContinueAfterUpgrade(ctx context.Context) error {
	tool, ok := m.Tool().(repo.Upgrader)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, repositoryTimeout)
	defer cancel()
	if err := m.passGates(ctx); err != nil {
		return err
	}
	if err := tool.Upgrade(ctx); err != nil {
		return fmt.Errorf("could not upgrade the repository: %w", err)
	}
	return m.RequestFull(ctx, "the cluster was upgraded")
}
