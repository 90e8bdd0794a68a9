package dcs

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// isoTime is the layout of timestamps: ISO 8601 with microseconds and a numeric zone.
const isoTime = "2006-01-02T15:04:05.999999-07:00"

// EncodeFailover encodes the failover key (row D-52). An empty request is {}.
func EncodeFailover(f election.FailoverRequest) []byte {
	var o object
	if f.IsZero() {
		return o.bytes()
	}
	o.putSome("leader", f.Leader)
	o.putSome("member", f.Candidate)
	if !f.ScheduledAt.IsZero() {
		o.put("scheduled_at", f.ScheduledAt.Round(time.Microsecond).Format(isoTime))
	}
	o.putSome("pgha_requester", f.Requester)
	if f.WithoutPoolers {
		o.put("pgha_without_poolers", true)
	}
	return o.bytes()
}

// EncodeSync encodes the sync key (row D-56). Patroni's three fields are always present, as null if empty. pgha's field
// follows them; Patroni neither reads nor preserves it.
func EncodeSync(s election.SyncState) []byte {
	var o object
	if s.Leader == "" {
		o.put("leader", nil)
		o.put("quorum", nil)
		o.put("sync_standby", nil)
		return o.bytes()
	}
	o.put("leader", s.Leader)
	o.put("quorum", s.Quorum)
	if len(s.Standbys) == 0 {
		o.put("sync_standby", nil)
	} else {
		names := slices.Clone(s.Standbys)
		slices.Sort(names)
		o.put("sync_standby", strings.Join(slices.Compact(names), ","))
	}
	if s.QuorumConfig != nil {
		o.put("pgha", rawJSON(encodeQuorumConfig(*s.QuorumConfig)))
	}
	if s.Waiver != "" {
		o.put("pgha_waiver", string(s.Waiver))
	}
	return o.bytes()
}

// EncodeStatus encodes the status key (rows D-62 to D-66). Empty fields are omitted.
func EncodeStatus(s election.Status) []byte {
	var o object
	o.put("optime", uint64(s.Optime))
	if len(s.Slots) > 0 {
		var slots object
		sorted := slices.Clone(s.Slots)
		slices.SortFunc(sorted, func(a, b election.SlotPosition) int { return strings.Compare(a.Name, b.Name) })
		for _, slot := range sorted {
			slots.put(slot.Name, uint64(slot.LSN))
		}
		o.put("slots", rawJSON(slots.bytes()))
	}
	if len(s.RetainSlots) > 0 {
		retain := slices.Clone(s.RetainSlots)
		slices.Sort(retain)
		o.put("retain_slots", slices.Compact(retain))
	}
	var own object
	if len(s.UnmanagedSlots) > 0 {
		own.put("unmanaged_slots", s.UnmanagedSlots)
		if len(s.LogicalSlots) > 0 {
			own.put("logical_slots", rawJSON(encodeLogicalSlots(s.LogicalSlots)))
		}
	}
	if s.Unarchived != 0 {
		own.put("unarchived", uint64(s.Unarchived))
	}
	if s.Inherited != 0 {
		own.put("inherited", uint64(s.Inherited))
	}
	if s.Confirmed.LSN != 0 {
		var confirmed object
		confirmed.put("epoch", s.Confirmed.Epoch)
		confirmed.put("timeline", uint32(s.Confirmed.Timeline))
		confirmed.put("lsn", uint64(s.Confirmed.LSN))
		own.put("confirmed", rawJSON(confirmed.bytes()))
	}
	if len(s.UnmanagedSlots) > 0 || s.Unarchived != 0 || s.Inherited != 0 || s.Confirmed.LSN != 0 {
		o.put("pgha", rawJSON(own.bytes()))
	}
	return o.bytes()
}

// EncodeHistory encodes the history key (row D-70). Unknown trailing columns are omitted.
func EncodeHistory(rows []election.TimelineRecord) []byte {
	var b bytes.Buffer
	b.WriteByte('[')
	for i, r := range rows {
		if i > 0 {
			b.WriteByte(',')
		}
		row := []any{uint32(r.Timeline), uint64(r.Switch), r.Reason}
		if r.Timestamp != "" || r.NewLeader != "" {
			row = append(row, r.Timestamp)
		}
		if r.NewLeader != "" {
			row = append(row, r.NewLeader)
		}
		b.Write(encodeJSON(row))
	}
	b.WriteByte(']')
	return b.Bytes()
}

// EncodeFailsafe encodes the failsafe key (row D-72).
func EncodeFailsafe(members []election.FailsafeMember) []byte {
	sorted := slices.Clone(members)
	slices.SortFunc(sorted, func(a, b election.FailsafeMember) int { return strings.Compare(a.Name, b.Name) })
	var o object
	for i, m := range sorted {
		if i > 0 && sorted[i-1].Name == m.Name {
			continue
		}
		o.put(m.Name, m.APIURL)
	}
	return o.bytes()
}

// EncodeLeaderEpoch encodes the pgha/epoch key.
func EncodeLeaderEpoch(r election.LeaderEpoch) []byte {
	var o object
	o.put("epoch", r.Epoch)
	o.put("holder", r.Holder)
	o.put("parent_timeline", uint32(r.ParentTimeline))
	o.put("next_timeline", uint32(r.NextTimeline))
	o.put("lsn", uint64(r.LSN))
	o.putSome("lease", int64(r.Lease))
	o.putSome("ttl_ms", r.TTL.Milliseconds())
	o.putSome("status_revision", r.StatusRevision)
	o.putSome("zone", r.Zone)
	o.putSome("unchecked_timeline", int64(r.Unchecked))
	o.putSome("unproven_timeline", int64(r.Unproven))
	return o.bytes()
}

// EncodeRelease encodes the pgha/release key.
func EncodeRelease(r election.Release) []byte {
	var o object
	o.put("leader_revision", r.LeaderRevision)
	o.put("name", r.Name)
	o.put("checkpoint", uint64(r.Checkpoint))
	o.put("timeline", uint32(r.Timeline))
	o.putSome("reason", r.Reason)
	o.putSome("stalled", r.Stalled)
	return o.bytes()
}

// EncodeOffer encodes a pgha/offer/<name> key. The value omits the lease, because the key is attached to it.
func EncodeOffer(of election.Offer) []byte {
	var o object
	o.put("incarnation", of.Incarnation)
	o.put("for", of.For)
	o.putSome("ttl_ms", of.TTL.Milliseconds())
	return o.bytes()
}

// EncodeBootstrap encodes the pgha/bootstrap and pgha/claim keys, which name the bootstrapping member.
func EncodeBootstrap(name, incarnation string) []byte {
	var o object
	o.put("name", name)
	o.putSome("incarnation", incarnation)
	return o.bytes()
}
