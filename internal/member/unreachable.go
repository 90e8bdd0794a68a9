package member

import (
	"context"
	"slices"

	"github.com/pgha/pgha/internal/election"
)

// NetworkCheck returns an error if the network keeps this host from using a member's server. A server that is slow, or
// that would reject a login, passes.
type NetworkCheck func(context.Context, election.Member) error

// KeepCheckingNetwork checks the path to the leader's server while this member is a standby, until ctx ends.
func (m *Member) KeepCheckingNetwork(ctx context.Context, check NetworkCheck) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	probe := func(target election.Member) error {
		defer m.mu.release().Lock()
		return check(ctx, target)
	}
	var v election.View
	for ctx.Err() == nil {
		m.fillView(&v)
		leader, others := election.NetworkCheckTargets(&v)
		var err error
		if leader != nil {
			err = probe(*leader)
		}
		if err == nil {
			m.setUnreachable(election.Unreachable{})
		}
		// A failure counts for a whole interval, even if the connection was refused at once.
		rest := v.Now + election.NetworkCheckInterval - m.rt.Now()
		if m.rt.Sleep(ctx, max(0, rest)) && err != nil {
			fails := func(other election.Member) bool { return probe(other) != nil }
			exclusive := len(others) > 0 && !slices.ContainsFunc(others, fails)
			m.setUnreachable(v.Unreachable.With(v.Store.Cluster.Leader.ModRevision, v.Now, exclusive, err.Error()))
		}
	}
	return ctx.Err()
}

func (m *Member) setUnreachable(u election.Unreachable) {
	if m.unreachable != u {
		m.unreachable = u
		m.Wake()
	}
}
