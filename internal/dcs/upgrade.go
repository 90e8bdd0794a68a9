package dcs

import "github.com/pgha/pgha/internal/election"

// KeyUpgrade describes the current or last major upgrade. It has no lease and is never deleted, because members that
// return later need it to recognize their data as outdated.
const KeyUpgrade = "pgha/upgrade"

// DecodeUpgrade decodes the pgha/upgrade key.
func DecodeUpgrade(kv KV) election.Upgrade {
	m, _ := parseObject(kv.Value)
	u := election.Upgrade{ID: asRevision(m["id"]), ModRevision: kv.ModRevision}
	if u.ID == 0 {
		return u
	}
	u.Member, u.Phase = asString(m["member"]), election.UpgradePhase(asString(m["phase"]))
	u.From, u.To = int(asRevision(m["from"])), int(asRevision(m["to"]))
	u.OldSystemID, u.NewSystemID = asString(m["old_system_id"]), asString(m["new_system_id"])
	u.Timeline, u.Error = asTimeline(m["timeline"]), asString(m["error"])
	u.End = asLSN(m["end_lsn"])
	u.CommittedAt = asRevision(m["committed_at"])
	u.Kept = asString(m["kept"])
	u.Size = asRevision(m["size"])
	u.Checkpoint = asLSN(m["checkpoint_lsn"])
	u.FirstXID, _ = asUint(m["first_xid"])
	u.Revert = election.RevertPhase(asString(m["revert"]))
	u.RevertEpoch, _ = asUint(m["revert_epoch"])
	u.Reverted, _ = m["reverted"].(bool)
	return u
}

// EncodeUpgrade encodes the pgha/upgrade key.
func EncodeUpgrade(u election.Upgrade) []byte {
	var o object
	o.put("id", u.ID)
	o.put("member", u.Member)
	o.put("phase", string(u.Phase))
	o.put("from", int64(u.From))
	o.put("to", int64(u.To))
	o.put("old_system_id", u.OldSystemID)
	o.putSome("new_system_id", u.NewSystemID)
	o.putSome("timeline", uint32(u.Timeline))
	o.putSome("error", u.Error)
	o.putSome("end_lsn", uint64(u.End))
	o.putSome("checkpoint_lsn", uint64(u.Checkpoint))
	o.putSome("first_xid", u.FirstXID)
	o.putSome("committed_at", u.CommittedAt)
	o.putSome("kept", u.Kept)
	o.putSome("size", u.Size)
	o.putSome("revert", string(u.Revert))
	o.putSome("revert_epoch", u.RevertEpoch)
	o.putSome("reverted", u.Reverted)
	return o.bytes()
}

// WriteUpgrade replaces the upgrade key, provided that it still has u.ModRevision. Zero means that there was none.
func WriteUpgrade(u election.Upgrade) Txn {
	return Txn{If: []Cmp{at(KeyUpgrade, u.ModRevision)}, Then: []Op{put(KeyUpgrade, EncodeUpgrade(u))}}
}

// FailUpgrade marks u as failed. A commit that is in flight can then no longer be applied.
func FailUpgrade(u election.Upgrade, why string) Txn {
	u.Phase, u.Error = election.UpgradeFailed, why
	return WriteUpgrade(u)
}

// CommitUpgrade makes the converted data the cluster's, and releases the leader key. It removes the voters and the WAL
// positions of the old version. Candidates that decided earlier fail, because AcquireLeader compares the upgrade key
// and QuorumFailover the sync key.
func CommitUpgrade(v *election.View) Txn {
	c := &v.Store.Cluster
	u := c.Upgrade
	u.Phase, u.NewSystemID = election.UpgradeCommitted, v.Local.Upgrade.SystemID
	u.End = v.Local.Upgrade.End
	u.FirstXID = v.Local.Upgrade.FirstXID
	u.CommittedAt = v.Wall.Unix()
	u.Checkpoint = v.Local.Upgrade.Checkpoint
	t := ReleaseLeader(v.LeaderLease.Revision, election.Release{Name: v.Self.Name, Reason: "major upgrade"},
		&election.Status{})
	t.If = append(t.If, at(KeyUpgrade, u.ModRevision), at(KeyInitialize, c.Initialize.ModRevision),
		at(KeySync, c.Sync.ModRevision))
	t.Then = append(t.Then, put(KeyUpgrade, EncodeUpgrade(u)), put(KeyInitialize, []byte(u.NewSystemID)))
	if c.Sync.Active() {
		t.Then = append(t.Then, put(KeySync, EncodeSync(election.SyncState{Leader: v.Self.Name})))
	}
	return t
}

// RevertUpgrade extends the acquisition of the leader key so that it also makes the old version the cluster's again.
// The acquisition compares the upgrade key, so it fails if the upgrade was finished or the revert canceled since seen.
func RevertUpgrade(acquire Txn, seen election.Cluster, reverted election.Upgrade) Txn {
	acquire.If = append(acquire.If, at(KeyInitialize, seen.Initialize.ModRevision))
	acquire.Then = append(acquire.Then, put(KeyUpgrade, EncodeUpgrade(reverted)),
		put(KeyInitialize, []byte(reverted.NewSystemID)),
		put(KeyStatus, EncodeStatus(election.Status{Optime: seen.Upgrade.End})))
	return acquire
}
