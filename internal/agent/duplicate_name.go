package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/peer"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// Two agents with the same name would mistake each other's keys, slots and votes for theirs (row H-002). The usual
// cause is a cloned host that was started while the original is running. An agent therefore exits if it finds a live
// agent with its name. It checks at startup and also later, because a host may have been suspended while its clone
// replaced it.

// ErrDuplicateName indicates that another agent with the same member name is running.
var ErrDuplicateName = errors.New("another member with this name is already running")

// duplicateProbeTimeout limits the probe of the agent that wrote this member's key.
const duplicateProbeTimeout = 3 * time.Second

var _ restapi.DuplicateNameObserver = (*Agent)(nil)

// DuplicateName records a probe by another agent with the same name, from the given address. It reports whether this
// agent keeps running, in which case the other agent exits.
func (a *Agent) DuplicateName(from, incarnation string) (keepsRunning bool) {
	return a.duplicateNames.probedBy(from, incarnation)
}

// duplicateNames detects other agents with this member's name and decides which agent exits.
type duplicateNames struct {
	*journal.Tracker
	client            peer.Requester
	name, incarnation string
	// written returns the revision of this agent's last write to its member key. isLeader reports whether it holds an
	// unexpired leader lease.
	written  func() int64
	isLeader func() bool
	// stop makes the agent exit.
	stop func()

	mu             sync.Mutex
	conflict       error            // non-nil once a live duplicate requires this agent to exit
	probedRevision int64            // revision of the member key whose writer was last probed
	prober         string           // incarnation that last probed this agent; cleared after the reverse probe
	reportedAt     election.Instant // when a rejected duplicate was last reported
}

// checkAtStartup probes the API address in this member's key. It returns ErrDuplicateName if another agent with this
// name responds, and nil if this process responds or the probe fails.
func (n *duplicateNames) checkAtStartup(ctx context.Context, s dcs.Snapshot) error {
	seen := dcs.Decode(s)
	m, ok := seen.Member(n.name)
	switch {
	case !ok && seen.LeaderEpoch.Holder != n.name:
		return n.checkSlotName(ctx, seen.Members)
	case !ok || m.Incarnation == n.incarnation:
		return nil
	}
	return n.probe(ctx, m.APIURL)
}

// checkSlotName returns ErrDuplicateName if a running member would share its replication slot with this one. That
// includes names that differ only in case, which PostgreSQL cannot tell apart as synchronous standbys either. A member
// that does not respond may be this one under its former name.
func (n *duplicateNames) checkSlotName(ctx context.Context, members []election.Member) error {
	ctx, cancel := context.WithTimeout(ctx, duplicateProbeTimeout)
	defer cancel()
	slot := pgstate.SlotName(n.name)
	for _, m := range members {
		if pgstate.SlotName(m.Name) != slot || m.APIURL == "" {
			continue
		}
		if st, err := n.client.Peer(ctx, client.To(m)); err == nil && st.Patroni.Name == m.Name {
			return fmt.Errorf("%w: %s and %s would share the replication slot %s; choose a name that differs within "+
				"the first 63 characters, and not only in case, \"-\", \".\" or \"_\"", ErrDuplicateName, n.name,
				m.Name, slot)
		}
	}
	return nil
}

// probe returns ErrDuplicateName if another agent with this name responds at apiURL. That agent reports the probe as a
// problem.
func (n *duplicateNames) probe(ctx context.Context, apiURL string) error {
	u, err := url.Parse(apiURL)
	if err != nil || u.Host == "" {
		return nil
	}
	u.RawQuery = api.DuplicateNameQuery + n.incarnation
	ctx, cancel := context.WithTimeout(ctx, duplicateProbeTimeout)
	defer cancel()
	st, err := n.client.Peer(ctx, client.Target{Name: n.name, APIURL: u.String()})
	if err != nil || st.Pgha.Incarnation == n.incarnation {
		return nil // the writer of the key no longer runs at this address
	}
	return fmt.Errorf("%w: %s responds at %s; change the name of this member or stop the other agent", ErrDuplicateName,
		n.name, apiURL)
}

// probedBy handles a probe and reports whether this agent keeps running. If so, it reports the prober as a rejected
// duplicate. An agent that finds the key of its previous incarnation probes itself, which is not reported.
func (n *duplicateNames) probedBy(from, incarnation string) (keepsRunning bool) {
	n.mu.Lock()
	keepsRunning = n.conflict == nil
	if !keepsRunning || incarnation == n.incarnation {
		n.mu.Unlock()
		return keepsRunning
	}
	n.prober = incarnation
	now := n.Clock()
	// a service manager may restart the duplicate repeatedly
	known := n.reportedAt != 0 && now-n.reportedAt < time.Minute
	if !known {
		n.reportedAt = now
	}
	n.mu.Unlock()
	if !known {
		n.ReportEvent("member.duplicate_name", problem.New(problem.DuplicateMemberName,
			"another agent at %s also uses the member name %s and was refused; it may run on a copy of this host or volume",
			from, n.name).
			WithRemedy("give it its own name and addresses, or stop it"))
	}
	return true
}

// checkMemberKey reports whether this agent may write its member key, and returns the key if its writer must be probed
// first. A key that another incarnation has written since is not overwritten before the probe, because both agents
// would then find the other's key and exit. The key is also left unchanged while another agent is the leader under this
// name, so that the leader has only one address.
func (n *duplicateNames) checkMemberKey(v *election.View) (mayWrite bool, probe election.Member) {
	m, _ := v.Store.Cluster.Member(n.name)
	written, l := n.written(), v.Store.Cluster.Leader
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.conflict != nil, l.Present && l.Name == n.name && l.Lease != v.Lease && !v.LeaderLease.Held():
		return false, probe
	case written == 0 || m.ModRevision <= written || m.Incarnation == n.incarnation ||
		n.probedRevision == m.ModRevision:
		return true, probe
	}
	return false, m
}

// work returns a probe of the agent that overwrote this member's key, or nil if none is needed.
func (n *duplicateNames) work(v *election.View) task.Work {
	_, m := n.checkMemberKey(v)
	if m.Name == "" {
		return nil
	}
	return func(ctx context.Context) error {
		n.resolve(m, n.probe(ctx, m.APIURL))
		return nil
	}
}

// resolve stops this agent if the probe of m's writer found a live duplicate. If both agents probed each other before
// either resolved the conflict, the one with the greater incarnation keeps running.
func (n *duplicateNames) resolve(m election.Member, conflict error) {
	isLeader := n.isLeader() // the duplicate will see the leader key and exit
	n.mu.Lock()
	winsTie := n.prober != "" && n.prober == m.Incarnation && n.incarnation > m.Incarnation
	if isLeader || winsTie {
		conflict = nil
	}
	n.probedRevision = m.ModRevision
	n.prober = ""
	n.conflict = conflict
	n.mu.Unlock()
	if conflict != nil {
		n.stop()
	}
}

// err returns ErrDuplicateName once this agent must exit, and nil otherwise.
func (n *duplicateNames) err() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.conflict
}

// exitReason returns errStopped after a requested stop has completed, ErrDuplicateName if the agent exits because of a
// duplicate, and nil if it keeps running.
func (a *Agent) exitReason(ctx context.Context, v *election.View, p election.Plan) error {
	duplicate := a.duplicateNames.err()
	if duplicate != nil && v.Policy.Pause {
		a.Detach(ctx)
		return duplicate
	}
	if p.Rule != "stop.done" || a.view().Job.Kind != election.JobNone {
		return nil
	}
	a.server.SaveKeyAtStop(v)
	a.server.WithdrawModule(ctx, v)
	if duplicate == nil {
		a.publishStopped(ctx, v)
	}
	a.scripts.Await(ctx, a.markAlive)
	return cmp.Or(duplicate, errStopped)
}
