package dcs

import (
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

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

type upgradeJSON struct {
	ID          int64                 `json:"id"`
	Member      string                `json:"member"`
	Phase       election.UpgradePhase `json:"phase"`
	From        int                   `json:"from"`
	To          int                   `json:"to"`
	OldSystemID string                `json:"old_system_id"`
	NewSystemID string                `json:"new_system_id,omitempty"`
	Timeline    pgstate.Timeline      `json:"timeline,omitempty"`
	Error       string                `json:"error,omitempty"`
	End         pgstate.LSN           `json:"end_lsn,omitempty"`
	Checkpoint  pgstate.LSN           `json:"checkpoint_lsn,omitempty"`
	FirstXID    uint64                `json:"first_xid,omitempty"`
	CommittedAt int64                 `json:"committed_at,omitempty"`
	Kept        string                `json:"kept,omitempty"`
	Size        int64                 `json:"size,omitempty"`
	Revert      election.RevertPhase  `json:"revert,omitempty"`
	RevertEpoch uint64                `json:"revert_epoch,omitempty"`
	Reverted    bool                  `json:"reverted,omitempty"`
}

// EncodeUpgrade encodes the pgha/upgrade key.
func EncodeUpgrade(u election.Upgrade) []byte {
	return encodeJSON(upgradeJSON{
		ID:          u.ID,
		Member:      u.Member,
		Phase:       u.Phase,
		From:        u.From,
		To:          u.To,
		OldSystemID: u.OldSystemID,
		NewSystemID: u.NewSystemID,
		Timeline:    u.Timeline,
		Error:       u.Error,
		End:         u.End,
		Checkpoint:  u.Checkpoint,
		FirstXID:    u.FirstXID,
		CommittedAt: u.CommittedAt,
		Kept:        u.Kept,
		Size:        u.Size,
		Revert:      u.Revert,
		RevertEpoch: u.RevertEpoch,
		Reverted:    u.Reverted,
	})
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
