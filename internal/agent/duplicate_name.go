package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/agent/peer"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
	"github.com/pgha/pgha/internal/restapi"
)

// Two agents of one name would take each other's keys, slots and votes for their own (row H-002). The second is mostly a copy of a
// machine with all that is on it, which somebody started beside the first. So whoever finds that another one bears his name, and
// lives, gives way: when it starts, and later, too, since a machine may have been asleep when its copy took its place.

// ErrNamesake says that another agent of the same name is alive.
var ErrNamesake = errors.New("another member of this name is running")

// namesakeTime bounds the question to whoever wrote members/<own name>.
const namesakeTime = 3 * time.Second

var _ restapi.NamesakeObserver = (*Agent)(nil)

// Namesake takes up that another agent of this name asked from somewhere, before it gives way.
func (a *Agent) Namesake(from, incarnation string) (stays bool) {
	return a.namesakes.askedBy(from, incarnation)
}

// namesakes are other agents of this member's name.
type namesakes struct {
	*agentproblem.Tracker
	client            peer.Requester
	name, incarnation string
	// written is the revision of the own key as this agent wrote it last, leads says that it leads.
	written func() int64
	leads   func() bool
	// giveWay has the agent end.
	giveWay func()

	mu    sync.Mutex
	lives error            // one lives, so this one ends
	asked int64            // the revision of the own key whose writer was asked
	asker string           // the incarnation that asked last, until this agent has asked it in turn
	told  election.Instant // when another one last gave way to this one
}

// refuse asks the address that members/<own name> shows. An answer by this very process, or
// silence, is in order; an answer by anybody else is not.
func (n *namesakes) refuse(ctx context.Context, s dcs.Snapshot) error {
	seen := dcs.Decode(s)
	m, ok := seen.Member(n.name)
	if !ok || m.Incarnation == n.incarnation {
		return nil
	}
	return n.at(ctx, m.APIURL)
}

// at is ErrNamesake if another agent of this name answers at an address. That one shows it to its operator.
func (n *namesakes) at(ctx context.Context, apiURL string) error {
	u, err := url.Parse(apiURL)
	if err != nil || u.Host == "" {
		return nil
	}
	u.RawQuery = restapi.NamesakeQuery + n.incarnation
	ctx, cancel := context.WithTimeout(ctx, namesakeTime)
	defer cancel()
	st, err := n.client.Peer(ctx, u.String())
	if err != nil || st.Pgha.Incarnation == n.incarnation || st.Name != "" && st.Name != n.name {
		return nil // whoever it was is gone
	}
	return fmt.Errorf("%w: %s answers at %s; give this one another name, or stop that one", ErrNamesake, n.name, apiURL)
}

// askedBy tells of another one that gives way, unless this one does already. One that finds the key of its own life before asks itself.
func (n *namesakes) askedBy(from, incarnation string) (stays bool) {
	n.mu.Lock()
	if stays = n.lives == nil; !stays || incarnation == n.incarnation {
		n.mu.Unlock()
		return stays
	}
	n.asker = incarnation
	now := n.Clock()
	known := n.told != 0 && now-n.told < time.Minute // a service manager starts it again and again
	if !known {
		n.told = now
	}
	n.mu.Unlock()
	if !known {
		n.ReportEvent("member.namesake", problem.New(problem.DuplicateMemberName,
			"another agent at %s also uses the member name %s and was refused; it may run on a copy of this host or volume",
			from, n.name).
			WithRemedy("give it its own name and addresses, or stop it"))
	}
	return true
}

// ownKey says whether the own member key may be written, and whose it is if its writer is to be asked first. One that another life of an
// agent wrote since is not written over before: both would find the other's, and give way. Nor is there a second address for whoever
// leads under this name.
func (n *namesakes) ownKey(v *election.View) (may bool, ask election.Member) {
	m, _ := v.Store.Cluster.Member(n.name)
	written, l := n.written(), v.Store.Cluster.Leader
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.lives != nil, l.Present && l.Name == n.name && l.Lease != v.Lease && !v.Own.Held():
		return false, ask
	case written == 0 || m.ModRevision <= written || m.Incarnation == n.incarnation || n.asked == m.ModRevision:
		return true, ask
	}
	return false, m
}

// work asks whoever wrote the own member key, and gives way if it lives.
func (n *namesakes) work(v *election.View) task.Work {
	_, m := n.ownKey(v)
	if m.Name == "" {
		return nil
	}
	return func(ctx context.Context) error {
		n.decide(m, n.at(ctx, m.APIURL))
		return nil
	}
}

// decide gives way to the writer of the own key if it lives. Where both have asked before either has decided, the greater incarnation stays.
func (n *namesakes) decide(m election.Member, lives error) {
	leads := n.leads() // the other finds the key of a leader, and gives way
	n.mu.Lock()
	if leads || n.asker != "" && n.asker == m.Incarnation && n.incarnation > m.Incarnation {
		lives = nil
	}
	n.asked, n.asker, n.lives = m.ModRevision, "", lives
	n.mu.Unlock()
	if lives != nil {
		n.giveWay()
	}
}

// found is ErrNamesake once this agent has to give way.
func (n *namesakes) found() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.lives
}

// ends says why the agent's life is over: it was told to stop and has, or gave way to a namesake. Nil: it is not.
func (a *Agent) ends(ctx context.Context, v *election.View, p election.Plan) error {
	namesake := a.namesakes.found()
	if namesake != nil && v.Policy.Pause {
		a.HandsOff(ctx)
		return namesake
	}
	if p.Rule != "stop.done" || a.view().Job.Kind != election.JobNone {
		return nil
	}
	if namesake == nil {
		a.lastWord(ctx, v)
	}
	a.scripts.Await(ctx, a.alive)
	return cmp.Or(namesake, errStopped)
}
