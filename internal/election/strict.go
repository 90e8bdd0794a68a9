package election

// Waiver is the reason why a strict cluster may acknowledge commits without a standby. It is part of the sync key, and
// ends with the write that publishes synchronous standbys or another leader (docs/concepts/replication-modes.md).
// The zero value is no waiver.
type Waiver string

// An operator requests a waiver. The others cover the time in which a new history has no standby yet.
const (
	WaiverRequest   Waiver = "request"
	WaiverBootstrap Waiver = "bootstrap"
	WaiverRestore   Waiver = "restore"
	WaiverUpgrade   Waiver = "upgrade"
	WaiverRevert    Waiver = "revert"
)

// Waive returns w if the policy blocks commits without a standby, and otherwise no waiver. Strict mode that is enabled
// later therefore takes effect at once, as in Patroni.
func (p SyncPolicy) Waive(w Waiver) Waiver {
	if p.Mode == SyncOff || !p.Strict {
		return ""
	}
	return w
}

// waiver returns the waiver that applies to this member as the leader. One that a rollback of the store has brought
// back does not.
func (v *View) waiver() Waiver {
	s, r := &v.Store.Cluster.Sync, &v.Store.Rollback
	replayed := r.At != 0 && s.ModRevision <= r.Revision && r.Sync.Waiver != s.Waiver
	if s.Leader != v.Self.Name || replayed {
		return ""
	}
	return s.Waiver
}

// strict reports whether this member, as the leader, must block commits that no standby can confirm.
func (v *View) strict() bool {
	return v.Policy.Sync.Mode != SyncOff && v.Policy.Sync.Strict && v.waiver() == ""
}

// newHistorySync returns the sync key of a leader whose standbys must all be rewound or cloned first. It returns nil if
// the key is neither active nor needed for the waiver.
func newHistorySync(v *View, w Waiver) *SyncState {
	s := leaderOnlySync(v)
	s.Waiver = v.Policy.Sync.Waive(w)
	if s.Waiver == "" && !v.Store.Cluster.Sync.Active() {
		return nil
	}
	return s
}

// CommitsBlocked reports whether strict mode blocks all commits because no synchronous standby is available.
func CommitsBlocked(v View) bool {
	// The standbys' grace period begins only when such a job ends.
	starting := v.Job.Kind == JobPromote || v.Job.Kind == JobStart || v.Job.Kind == JobRestart
	return v.leadsRunning() && !starting && v.strict() && v.Local.Sync.Known && len(wantedSet(&v).Voters) == 0
}
