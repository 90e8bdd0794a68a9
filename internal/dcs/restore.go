package dcs

import (
	"encoding/json"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// KeyRestore describes the current or last point-in-time recovery. It has no lease and is never deleted, because its
// timeline floor outlives the restore.
const KeyRestore = "pgha/restore"

// DecodeRestore decodes the pgha/restore key.
func DecodeRestore(kv KV) election.Restore {
	m, _ := parseObject(kv.Value)
	r := election.Restore{Floor: asTimeline(m["floor"]), ModRevision: kv.ModRevision}
	r.ID = asRevision(m["id"])
	if r.ID == 0 {
		return r
	}
	r.Member, r.Phase = asString(m["member"]), election.RestorePhase(asString(m["phase"]))
	r.InPlace, _ = m["in_place"].(bool)
	r.AcceptEpoch, r.Accept = asUint(m["accept_epoch"])
	r.ArchiveTimeline, r.LSN = asTimeline(m["archive_timeline"]), asLSN(m["lsn"])
	r.LastCommit, r.Error = asString(m["last_commit"]), asString(m["error"])
	if plan := asObject(m["plan"]); plan != nil {
		r.Plan = string(encodeJSON(plan))
	}
	return r
}

type restoreJSON struct {
	ID              int64                 `json:"id"`
	Member          string                `json:"member"`
	Phase           election.RestorePhase `json:"phase"`
	InPlace         bool                  `json:"in_place,omitempty"`
	AcceptEpoch     *uint64               `json:"accept_epoch,omitempty"` // present, even as 0, once the restore is accepted
	ArchiveTimeline pgstate.Timeline      `json:"archive_timeline,omitempty"`
	Floor           pgstate.Timeline      `json:"floor,omitempty"`
	LSN             pgstate.LSN           `json:"lsn,omitempty"`
	LastCommit      string                `json:"last_commit,omitempty"`
	Error           string                `json:"error,omitempty"`
	Plan            json.RawMessage       `json:"plan,omitempty"`
}

// EncodeRestore encodes the pgha/restore key. A plan that is not JSON is omitted.
func EncodeRestore(r election.Restore) []byte {
	out := restoreJSON{
		ID:              r.ID,
		Member:          r.Member,
		Phase:           r.Phase,
		InPlace:         r.InPlace,
		ArchiveTimeline: r.ArchiveTimeline,
		Floor:           r.Floor,
		LSN:             r.LSN,
		LastCommit:      r.LastCommit,
		Error:           r.Error,
	}
	if r.Accept {
		out.AcceptEpoch = &r.AcceptEpoch
	}
	if json.Valid([]byte(r.Plan)) {
		out.Plan = json.RawMessage(r.Plan)
	}
	return encodeJSON(out)
}

// WriteRestore replaces the restore key, provided that it still has r.ModRevision. Zero means that there was none.
func WriteRestore(r election.Restore) Txn {
	return Txn{If: []Cmp{at(KeyRestore, r.ModRevision)}, Then: []Op{put(KeyRestore, EncodeRestore(r))}}
}

// BeginRestore records that a member is about to overwrite its data. It requires that the leader has not changed since
// seen, and deletes the member's offer, so that a handover in flight cannot make the restored data the leader's.
func BeginRestore(seen election.Cluster) Txn {
	r := seen.Restore
	r.Phase = election.RestoreRunning
	t := WriteRestore(r)
	t.If = append(t.If, at(KeyLeader, seen.Leader.ModRevision), at(KeyEpoch, seen.LeaderEpoch.ModRevision))
	t.Then = append(t.Then, del(OfferKey(r.Member)))
	return t
}

// AcceptRestore extends the acquisition of the leader key so that it also records the accepted restore. It fails if the
// operator has abandoned the restore or withdrawn the acceptance in the meantime.
func AcceptRestore(acquire Txn, r election.Restore) Txn {
	t := WriteRestore(r)
	t.If = append(t.If, acquire.If...)
	t.Then = append(append(t.Then, acquire.Then...), del(OfferKey(r.Member)))
	return t
}
