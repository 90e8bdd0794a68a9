package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
)

// remotePatience is how long a remote cluster is asked again that gives no answer. Nobody can write meanwhile.
const remotePatience = 5 * time.Second

// stepDown stops the primary of a cluster that is to follow another one. It fails if that one cannot be followed, or is a standby that lacks anything
// which was written here: what the files say is still a primary's then, and the rules have it lead on. Where the other cluster has no address, the archive
// stands for it.
func (m *Member) stepDown(ctx context.Context, v *election.View, act election.StepDown) error {
	if !m.Fencer.IsDown() { // else the agent before this one has stopped it
		if err := m.couldStepDown(ctx, v, act.To); err != nil {
			return err
		}
		if goesOn := m.checkpointFirst(ctx, FastPatience); goesOn {
			return fmt.Errorf("the checkpoint before the shutdown takes longer than %s: it goes on, ask again in some minutes", FastPatience)
		}
		start := m.w.Now()
		if err := m.shutdown(ctx, true); err != nil {
			return err
		}
		m.log.Info("server stopped, to follow the remote cluster", zap.Duration("shutdown", m.w.Now()-start))
	}
	if c, err := m.server.Control(); err != nil || !c.ShutDown {
		return errors.Join(errors.New("the server went down without a clean shutdown"), err)
	}
	if act.To.ConnURL == "" {
		return m.leaveToArchive(ctx)
	}
	wctx, cancel := m.w.Within(ctx, remotePatience)
	defer cancel()
	for {
		found, err := m.compareRemote(wctx, v, act.To)
		switch {
		case err == nil && found.Lacks > 0:
			return fmt.Errorf("it lacks the last %d bytes of WAL", found.Lacks)
		case err == nil:
			return nil
		case found.Verdict != election.DivergenceUnknown || !m.w.Sleep(wctx, PollEvery*20):
			return err
		}
	}
}

// couldStepDown finds out what can be known while the primary runs.
func (m *Member) couldStepDown(ctx context.Context, v *election.View, to election.Source) error {
	if to.ConnURL == "" {
		ctx, cancel := m.w.Within(ctx, compareTime)
		defer cancel()
		return m.server.CanArchive(ctx)
	}
	found, err := m.compareRemote(ctx, v, to)
	if err == nil && found.Lacks > v.Policy.MaximumLag {
		err = fmt.Errorf("it is %d bytes behind, more than maximum_lag_on_failover (%d)", found.Lacks, v.Policy.MaximumLag)
	}
	return err
}

// leaveToArchive brings all WAL of a primary that has shut down to the archive.
//
// PostgreSQL begins a new segment for the shutdown checkpoint, and archives those before, which have every commit. The other cluster needs the
// new one too, or it is promoted at a point before the end of the WAL here, and cannot be followed. But a primary that went on would fill that
// segment, and find its name taken in the archive. So ArchiveAll makes the server a standby first, which writes again on a new timeline only. Up to
// then the primary may lead on.
func (m *Member) leaveToArchive(ctx context.Context) error {
	archive := func(last bool) error {
		ctx, cancel := m.w.Within(ctx, FastPatience)
		defer cancel()
		return m.server.ArchiveAll(ctx, last)
	}
	if err := archive(false); err != nil {
		return err
	}
	return archive(true)
}

// compareRemote says how the local history stands to that of the remote cluster; an error: it cannot be followed, or was not asked. If that one has gone
// its own way as a primary, this one follows by pg_rewind once it is a standby (rule remote.diverged).
func (m *Member) compareRemote(ctx context.Context, v *election.View, remote election.Source) (Comparison, error) {
	ctx, cancel := m.w.Within(ctx, compareTime)
	defer cancel()
	found, err := m.server.Compare(ctx, v, election.Member{Name: remote.Name, ConnURL: remote.ConnURL})
	switch {
	case err != nil || found.Verdict == election.DivergenceNone:
		return found, err
	case found.Verdict == election.DivergenceRewind && v.Policy.UseRewind:
		return found, m.server.CanRewind(ctx, v, election.Rewind{Source: remote.Name, ConnURL: remote.ConnURL})
	}
	return found, errors.New(found.Why)
}
