package member

import (
	"context"
	"errors"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// configFiles writes the server's configuration, and tracks whether the server has loaded it.
type configFiles struct {
	*shared

	// writing serializes writes to the files.
	writing Lock
}

// writeFiles writes the server's configuration for a role and an upstream. It fails if the decision in v is outdated.
func (cf *configFiles) writeFiles(v *election.View, standby bool, up Upstream) (Changed, error) {
	cf.writing.Lock()
	defer cf.writing.Unlock()
	if err := cf.outdated(v, standby, up); err != nil {
		return Changed{}, err
	}
	if up.ConnURL != "" {
		up.StreamName = cf.server.StreamName(up.Name)
	}
	changed, err := cf.server.Configure(v, standby, up)
	if err == nil {
		err = cf.server.KeepUpstream(up)
	}
	if err != nil {
		return changed, err
	}
	if cf.facts.Upstream != up {
		cf.facts.followedAt = cf.rt.Now()
	}
	cf.facts.Upstream = up
	cf.facts.unread = cf.facts.unread || changed.Files
	cf.facts.restartPending = cf.facts.restartPending || changed.RestartNeeded
	if l := &v.Store.Cluster.Leader; l.Present && (up.ConnURL != "" || !standby) {
		cf.facts.freeze.Release(l.ModRevision)
	}
	return changed, nil
}

// ChangeFiles calls write while holding the lock on the configuration files.
func (m *Member) ChangeFiles(write func() error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files.writing.Lock()
	defer m.files.writing.Unlock()
	defer m.mu.release().Lock()
	return write()
}

// outdated returns an error if the files for an earlier decision must no longer be written.
func (cf *configFiles) outdated(v *election.View, standby bool, up Upstream) error {
	follows := up.ConnURL != ""
	restoreBegun := cf.facts.Job.Kind == election.JobRestore || cf.facts.Local.Restore.ID != v.Local.Restore.ID
	switch leadership := cf.facts.Leader(); {
	case standby && cf.facts.Job.Kind == election.JobPromote:
		return errors.New("the server is being promoted") // writing would discard the timeline reservation
	case follows && cf.facts.freeze.RestoreOff &&
		cf.facts.Known.Cluster.Leader.ModRevision != v.Store.Cluster.Leader.ModRevision:
		// v may name the leader that this member froze against.
		return errors.New("the leader key has changed since the decision, " +
			"and this member is or was frozen for a failover")
	case follows && restoreBegun:
		return errors.New("a restore of this member has begun since the decision") // restored data must not stream
	case follows && leadership.Held() && !v.LeaderLease.Held():
		return errors.New("this member has acquired the leader key since the decision")
	}
	return nil
}

// forgetUpstream records that the running server has not loaded the upstream in its files.
func (cf *configFiles) forgetUpstream() error {
	cf.facts.Upstream = Upstream{}
	return cf.server.KeepUpstream(Upstream{})
}

// setUpstream makes the running standby follow up, which may be empty.
func (cf *configFiles) setUpstream(ctx context.Context, v *election.View, up Upstream) error {
	if _, err := cf.writeFiles(v, true, up); err != nil {
		return err
	}
	if err := cf.reload(context.WithoutCancel(ctx)); err != nil {
		return errors.Join(err, cf.forgetUpstream())
	}
	return nil
}

// reload makes the server reload its configuration.
func (cf *configFiles) reload(ctx context.Context) error {
	cf.facts.unread = false // before the signal, which does not cover a change that is made meanwhile
	err := cf.Fencer.reload(ctx)
	cf.facts.unread = cf.facts.unread || err != nil
	return err
}

// applyConfig writes the files for the current role and reloads them.
func (cf *configFiles) applyConfig(ctx context.Context, v *election.View) error {
	standby := v.Local.Role != pgstate.RolePrimary
	var up Upstream
	if standby && !cf.facts.freeze.Recorded { // a restarted agent has loaded the upstream from before the freeze
		up = cf.facts.Upstream
	}
	changed, err := cf.writeFiles(v, standby, up)
	if err != nil {
		return err
	}
	if v.Local.Server == election.ServerStarting && slices.Contains(changed.Settings, "restore_command") {
		cf.facts.restartPending = true // the startup process may be blocked in the old command
	}
	if cf.facts.unread || changed.Files {
		if err := cf.reload(ctx); err != nil {
			return err
		}
	}
	if !cf.facts.invalidated { // otherwise the files may already be outdated, for example by a rotated password
		cf.facts.AppliedConfig = v.Store.Cluster.ConfigRev
	}
	cf.server.Applied(changed)
	cf.ObserveSoon()
	return nil
}
