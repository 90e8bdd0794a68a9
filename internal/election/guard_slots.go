package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// slotsViolation checks slot removals, which also release the WAL that the slot's consumer needs. A slot is dropped
// only if pgha manages it, it is not in use, and no member that streams from this server needs it.
func slotsViolation(v *View, a SetSlots) string {
	if len(a.Release) > 0 {
		return "refusing to release replication slots as part of a regular update"
	}
	for _, name := range a.Drop {
		i := slices.IndexFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Name == name })
		if i < 0 {
			return "refusing to drop a replication slot that has not been observed"
		}
		s := v.Local.Slots[i]
		m, departedAt := v.Store.SlotUser(name)
		recreated := slices.ContainsFunc(a.Create, func(w pgstate.WantedSlot) bool { return w.Name == name })
		otherMember := m != nil && departedAt == 0 && m.Name != v.Self.Name
		inUse := s.Active || s.Temporary
		idleFailoverSlot := s.Failover && !s.Synced && !inUse && v.Policy.Slots.Synced
		w, wanted := v.wantedSlot(name)
		switch {
		case v.Policy.Pause:
			return "refusing to drop a replication slot while the cluster is paused"
		case idleFailoverSlot && !v.LeaderLease.Held() && v.Store.Cluster.Status.position(name) != 0:
			continue // the leader has the slot, and PostgreSQL synchronizes it from there
		case inUse || v.leftToPostgres(&s):
			return "refusing to drop a replication slot that is in use or managed by PostgreSQL"
		case wanted && w.Logical() && w.Fits(&s) && (!s.Lost() || v.LeaderLease.Held()):
			return "refusing to drop a configured logical slot that is not an invalidated copy"
		case m == nil && !recreated && !slices.Contains(v.Local.SlotsCreated, name):
			return "refusing to drop an unmanaged replication slot"
		case !otherMember || m.Tags.NoStream || m.State == StateKept || recreated:
		case m.Tags.ReplicateFrom == v.Self.Name || m.Tags.ReplicateFrom == "" && v.LeaderLease.Held():
			return "refusing to drop the replication slot of a member that streams from this server"
		}
	}
	return ""
}

// retentionViolation checks that WAL is released only to protect the volume, and only if its consumer can be cloned
// again or has its slot on the leader.
func retentionViolation(v *View, a ReleaseSlots) string {
	l := &v.Local
	for _, s := range a.Slots {
		m, _ := v.Store.SlotUser(s.Name)
		onLeader := l.Role == pgstate.RoleStandby && !v.LeaderLease.Held() && v.Store.Cluster.Status.position(s.Name) != 0
		switch {
		case !slices.Contains(l.Slots, s):
			return "refusing to release a replication slot that has not been observed"
		case l.WALSpace.FullAt == 0 || l.LSN+(l.LSN-min(s.RestartLSN, l.LSN)) <= l.WALSpace.FullAt:
			return "refusing to release a replication slot: it is not known to endanger the volume"
		case (m == nil || !s.Physical) && (!onLeader || s.Active || !slices.Contains(l.SlotsCreated, s.Name)):
			return "refusing to release a replication slot that is neither a member's nor a copy of the leader's"
		}
	}
	return ""
}
