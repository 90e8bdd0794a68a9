package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
)

// remoteTimeout is how long an unresponsive remote cluster is retried. No server accepts writes during that time.
const remoteTimeout = 5 * time.Second

// stepDown stops the primary of a cluster that is being converted to a standby cluster. It fails if the remote cluster
// cannot be followed, or is a standby that lacks local WAL. The files then still describe a primary, and the rules
// start it again. If the remote cluster has no address, the archive takes its place.
func (sp *stopper) stepDown(ctx context.Context, v *election.View, act election.StepDown) error {
	if !sp.Fencer.IsDown() { // otherwise the previous agent process has stopped it
		if err := sp.couldStepDown(ctx, v, act.To); err != nil {
			return err
		}
		if err := sp.awaitCheckpoint(ctx); err != nil {
			return err
		}
		start := sp.rt.Now()
		if err := sp.stop(ctx, sp.cleanStop()); err != nil {
			return err
		}
		sp.log.Info("stopped PostgreSQL in order to follow the remote cluster",
			zap.Duration("shutdown", sp.rt.Now()-start))
	}
	if c, err := sp.server.Control(); err != nil || !c.ShutDown {
		return errors.Join(errUncleanExit, err)
	}
	if act.To.ConnURL == "" {
		return sp.leaveToArchive(ctx)
	}
	wctx, cancel := sp.rt.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	for {
		found, err := sp.compareRemote(wctx, v, act.To)
		switch {
		case err == nil && found.Lacks > 0:
			return fmt.Errorf("the remote cluster lacks the last %d bytes of WAL", found.Lacks)
		case err == nil:
			return nil
		case found.Verdict != election.DivergenceUnknown || !sp.rt.Sleep(wctx, PollInterval*20):
			return err
		}
	}
}

// couldStepDown runs the checks that are possible while the primary is running.
func (sp *stopper) couldStepDown(ctx context.Context, v *election.View, to election.Source) error {
	if to.ConnURL == "" {
		ctx, cancel := sp.rt.WithTimeout(ctx, compareTimeout)
		defer cancel()
		return sp.server.CanArchive(ctx)
	}
	found, err := sp.compareRemote(ctx, v, to)
	if err == nil && found.Lacks > v.Policy.MaximumLag {
		err = fmt.Errorf("the remote cluster is %d bytes behind, more than maximum_lag_on_failover (%d)", found.Lacks,
			v.Policy.MaximumLag)
	}
	return err
}

// leaveToArchive archives all WAL of a primary that has shut down.
//
// PostgreSQL starts a new segment for the shutdown checkpoint and archives the earlier ones, which contain all commits.
// The other cluster also needs the new segment, or it would be promoted before the end of the local WAL and could not
// be followed. However, a primary that resumed would fill that segment and find its name already taken in the archive.
// ArchiveAll therefore first makes the server a standby, which can write again only on a new timeline. Before that step
// the server may still resume as the primary.
func (sp *stopper) leaveToArchive(ctx context.Context) error {
	archive := func(last bool) error {
		ctx, cancel := sp.rt.WithTimeout(ctx, FastTimeout)
		defer cancel()
		return sp.server.ArchiveAll(ctx, last)
	}
	if err := archive(false); err != nil {
		return err
	}
	return archive(true)
}

// compareRemote compares the local history with that of the remote cluster. It returns an error if that cluster cannot
// be followed or did not respond. If it has diverged as a primary, this server follows it with pg_rewind after becoming
// a standby (rule remote.diverged).
func (sp *stopper) compareRemote(ctx context.Context, v *election.View, remote election.Source) (Comparison, error) {
	ctx, cancel := sp.rt.WithTimeout(ctx, compareTimeout)
	defer cancel()
	found, err := sp.server.Compare(ctx, v, election.Member{Name: remote.Name, ConnURL: remote.ConnURL})
	switch {
	case err != nil || found.Verdict == election.DivergenceNone:
		return found, err
	case found.Verdict == election.DivergenceRewind && v.Policy.UseRewind:
		return found, sp.server.CanRewind(ctx, v, election.Rewind{Source: remote.Name, ConnURL: remote.ConnURL})
	}
	return found, errors.New(found.Why)
}
