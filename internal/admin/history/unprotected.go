package history

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// Ending is the reason why an unprotected period ended.
type Ending string

// The endings of an unprotected period.
const (
	EndedByStandby  Ending = "standby"       // a synchronous standby has every commit of the period
	EndedByLeader   Ending = "leader_change" // another member became the leader first
	EndedByRecovery Ending = "recovery"      // the member crashed, or began a new timeline as in a restore
	EndedByMode     Ending = "mode_off"      // synchronous_mode was turned off
)

// Unprotected describes a period in which the primary of a synchronous cluster acknowledged commits without a standby.
// Its JSON form is stored in etcd, and is documented output of pghactl.
type Unprotected struct {
	Member   string           `json:"member"`
	Epoch    uint64           `json:"epoch"` // the leader epoch at the start
	Timeline pgstate.Timeline `json:"timeline"`
	SystemID string           `json:"system_id,omitempty"` // as in RoleChange
	// Waiver is empty if the cluster was not strict.
	Waiver election.Waiver `json:"waiver,omitempty"`
	// Alone is true if the cluster had no other member at the start, so that no standby was missing.
	Alone bool      `json:"alone,omitempty"`
	Start time.Time `json:"start"`
	// End and EndedBy are zero while the period lasts.
	End     time.Time `json:"end,omitzero"`
	EndedBy Ending    `json:"ended_by,omitempty"`
}

// Continues reports whether the period belongs to the named member and has not ended.
func (u Unprotected) Continues(member string) bool { return u.EndedBy == "" && u.Member == member }

func (u Unprotected) same(o Unprotected) bool { return u.Start.Equal(o.Start) }

func (u Unprotected) event() Event {
	e := Event{
		Time: u.Start, Severity: problem.Warning, Notes: []string{"has not ended"},
		Summary: u.Member + " acknowledged commits without a standby " + cluster.DescribeWaiver(u.Waiver),
	}
	if u.Alone {
		e.Severity, e.Summary = problem.Info, u.Member+" acknowledged commits as the only server"
	}
	endings := map[Ending]string{
		EndedByStandby:  "a standby has all commits",
		EndedByLeader:   "the leader changed; commits may be lost",
		EndedByRecovery: "recovery or restore; commits may be lost",
		EndedByMode:     "synchronous_mode was turned off",
	}
	if u.EndedBy != "" {
		duration := max(0, u.End.Sub(u.Start)).Round(100 * time.Millisecond)
		e.Notes = []string{"ended after " + duration.String() + prefixed(": ", endings[u.EndedBy])}
	}
	return e
}

// protection is the state of the local primary's commits from a certain time.
type protection struct {
	member   string
	epoch    uint64
	systemID string
	waiver   election.Waiver
	timeline pgstate.Timeline
	// blocked is true while commits wait for standbys that may still lack earlier ones.
	blocked bool
	ending  Ending // empty if commits are unprotected or blocked
	since   time.Time
	// crashed is true if the server has crashed since the previous state.
	crashed bool
	alone   bool
}

// protectionOf returns the state without its time. ok is false on other members than a running leader.
func protectionOf(v *election.View) (_ protection, ok bool) {
	local, key := &v.Local, &v.Store.Cluster.Sync
	if !v.LeaderLease.Held() || local.Server != election.ServerRunning || local.Role != pgstate.RolePrimary {
		return protection{}, false
	}
	p := protection{
		member: v.Self.Name, epoch: v.Store.Cluster.LeaderEpoch.Epoch, systemID: SystemID(v), timeline: local.Timeline,
	}
	switch {
	case v.Policy.Sync.Mode == election.SyncOff:
		p.ending = EndedByMode
	case !local.Sync.Known || key.Leader != v.Self.Name:
		p.blocked = true
	case local.Sync.Setting.Wait == 0 && !local.Sync.Foreign:
		p.waiver = key.Waiver
	case len(key.Standbys) > 0:
		p.ending = EndedByStandby
	default:
		p.blocked = true
	}
	return p, true
}

// onlyMember reports whether no other member is registered, or has its replication slot retained for a return.
func onlyMember(v *election.View) bool {
	c, own := &v.Store.Cluster, pgstate.SlotName(v.Self.Name)
	return len(c.Members) <= 1 && !slices.ContainsFunc(c.Status.RetainSlots, func(slot string) bool { return slot != own })
}

// observeProtection queues each change of the protection. The caller must hold the lock.
func (t *Tracker) observeProtection(v *election.View) {
	if !v.LeaderLease.Held() {
		t.protection = protection{}
	}
	t.crashed = t.crashed || v.Local.Server == election.ServerDown && v.Local.CleanShutdown == pgstate.No
	p, ok := protectionOf(v)
	if !ok || p == t.protection && !t.crashed {
		return
	}
	event := p
	event.since, event.crashed = v.Wall.UTC().Truncate(time.Millisecond), t.crashed
	event.alone = p.waiver == "" && onlyMember(v)
	select {
	case t.protections <- event:
		t.protection, t.crashed = p, false
	default: // the store has been unavailable for very long; the next decision tries again
	}
}

// apply ends the period that p ends, and starts the one that p starts. A period thus outlasts a restart of the agent,
// and the next leader ends that of a failed one.
func (p protection) apply(list []Unprotected) []Unprotected {
	if n := len(list); n > 0 && list[n-1].EndedBy == "" {
		switch last := &list[n-1]; {
		case p.epoch < last.Epoch:
			return list // a former leader's delayed write must not end its successor's period
		case last.Member != p.member:
			last.End, last.EndedBy = p.since, EndedByLeader
		case p.crashed && !last.Start.Equal(p.since), // a repeated write finds the period that it has started
			last.SystemID != p.systemID,
			last.Timeline != p.timeline && last.Timeline != 0 && p.timeline != 0:
			last.End, last.EndedBy = p.since, EndedByRecovery
		case p.ending == "":
			return list
		default:
			last.End, last.EndedBy = p.since, p.ending
		}
	}
	if p.ending == "" && !p.blocked {
		list = append(list, Unprotected{
			Member: p.member, Epoch: p.epoch, SystemID: p.systemID, Timeline: p.timeline, Waiver: p.waiver, Start: p.since,
			Alone: p.alone,
		})
	}
	return list
}
