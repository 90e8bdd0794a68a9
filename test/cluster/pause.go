package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
)

// Pause stops the member's host, as the snapshot or the migration of a virtual machine does: no process runs, and
// unlike with Freeze, no packet is acknowledged. It verifies both, and requires network namespaces.
func (m *Member) Pause(ctx context.Context) error {
	if err := m.setLink(portDisabled); err != nil {
		return err
	}
	if err := m.Freeze(ctx, Node); err != nil {
		return err
	}
	return m.checkUnreachable(ctx, m.c.Client())
}

// Resume ends Pause.
func (m *Member) Resume(ctx context.Context) error {
	return errors.Join(m.setLink(portForwarding), m.Thaw(ctx))
}

// PauseFor pauses the member's host for d, which includes the verification. It returns how long the pause really
// lasted, which can be longer on a busy machine.
func (m *Member) PauseFor(ctx context.Context, d time.Duration) (time.Duration, error) {
	began := Mono()
	if err := m.Pause(ctx); err != nil {
		return 0, err
	}
	err := errors.Join(wait.For(ctx, began+d-Mono()), m.Resume(ctx))
	return Mono() - began, err
}

// CutFor drops all packets of the members for d, which includes the verification. It returns how long the cut really
// lasted, which can be longer on a busy machine.
func (c *Cluster) CutFor(ctx context.Context, d time.Duration, members ...*Member) (time.Duration, error) {
	var errs []error
	began := Mono()
	for _, m := range members {
		errs = append(errs, m.setLink(portDisabled))
	}
	for _, m := range members {
		errs = append(errs, m.checkUnreachable(ctx, c.Client()))
	}
	errs = append(errs, wait.For(ctx, began+d-Mono()))
	for _, m := range members {
		errs = append(errs, m.setLink(portForwarding))
	}
	return Mono() - began, errors.Join(errs...)
}

func (m *Member) setLink(state uint8) error {
	if m.host == nil {
		return fmt.Errorf("could not change the link of %s: the cluster is not in network namespaces", m.Name)
	}
	if err := m.c.fabric.setPort(m.host, state); err != nil {
		return fmt.Errorf("could not change the link of %s: %w", m.Name, err)
	}
	return nil
}
