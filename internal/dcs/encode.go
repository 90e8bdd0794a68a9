package dcs

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// isoTime is the layout of timestamps: ISO 8601 with microseconds and a numeric zone.
const isoTime = "2006-01-02T15:04:05.999999-07:00"

// emptyObject is the value of a key that holds no request or vote.
const emptyObject = "{}"

type failoverJSON struct {
	Leader         string `json:"leader,omitempty"`
	Member         string `json:"member,omitempty"`
	ScheduledAt    string `json:"scheduled_at,omitempty"`
	Requester      string `json:"pgha_requester,omitempty"`
	WithoutPoolers bool   `json:"pgha_without_poolers,omitempty"`
}

// EncodeFailover encodes the failover key (row D-52). An empty request is {}.
func EncodeFailover(f election.FailoverRequest) []byte {
	if f.IsZero() {
		return []byte(emptyObject)
	}
	out := failoverJSON{Leader: f.Leader, Member: f.Candidate, Requester: f.Requester, WithoutPoolers: f.WithoutPoolers}
	if !f.ScheduledAt.IsZero() {
		out.ScheduledAt = f.ScheduledAt.Round(time.Microsecond).Format(isoTime)
	}
	return encodeJSON(out)
}

type syncJSON struct {
	Leader   *string           `json:"leader"`
	Quorum   *int              `json:"quorum"`
	Standbys *string           `json:"sync_standby"`
	Pgha     *quorumConfigJSON `json:"pgha,omitempty"`
	Waiver   string            `json:"pgha_waiver,omitempty"`
}

// EncodeSync encodes the sync key (row D-56). Patroni's three fields are always present, as null if empty. pgha's field
// follows them; Patroni neither reads nor preserves it.
func EncodeSync(s election.SyncState) []byte {
	if s.Leader == "" {
		return encodeJSON(syncJSON{})
	}
	out := syncJSON{Leader: &s.Leader, Quorum: &s.Quorum, Waiver: string(s.Waiver)}
	if len(s.Standbys) > 0 {
		out.Standbys = new(strings.Join(sortedSet(s.Standbys), ","))
	}
	if s.QuorumConfig != nil {
		out.Pgha = newQuorumConfigJSON(*s.QuorumConfig)
	}
	return encodeJSON(out)
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

type statusJSON struct {
	Optime      pgstate.LSN            `json:"optime"`
	Slots       map[string]pgstate.LSN `json:"slots,omitempty"`
	RetainSlots []string               `json:"retain_slots,omitempty"`
	Pgha        statusPghaJSON         `json:"pgha,omitzero"`
}

type statusPghaJSON struct {
	UnmanagedSlots []string                   `json:"unmanaged_slots,omitempty"`
	LogicalSlots   map[string]logicalSlotJSON `json:"logical_slots,omitempty"`
	Unarchived     pgstate.LSN                `json:"unarchived,omitempty"`
	Inherited      pgstate.LSN                `json:"inherited,omitempty"`
	Confirmed      confirmedJSON              `json:"confirmed,omitzero"`
}

type confirmedJSON struct {
	Epoch    uint64           `json:"epoch"`
	Timeline pgstate.Timeline `json:"timeline"`
	LSN      pgstate.LSN      `json:"lsn"`
}

// EncodeStatus encodes the status key (rows D-62 to D-66). Empty fields are omitted.
func EncodeStatus(s election.Status) []byte {
	out := statusJSON{
		Optime:      s.Optime,
		Slots:       map[string]pgstate.LSN{},
		RetainSlots: sortedSet(s.RetainSlots),
		Pgha:        statusPghaJSON{Unarchived: s.Unarchived, Inherited: s.Inherited},
	}
	for _, slot := range s.Slots {
		out.Slots[slot.Name] = slot.LSN
	}
	if len(s.UnmanagedSlots) > 0 {
		out.Pgha.UnmanagedSlots = s.UnmanagedSlots
		out.Pgha.LogicalSlots = newLogicalSlotsJSON(s.LogicalSlots)
	}
	if s.Confirmed.LSN != 0 {
		out.Pgha.Confirmed = confirmedJSON(s.Confirmed)
	}
	return encodeJSON(out)
}

// EncodeHistory encodes the history key (row D-70). Unknown trailing columns are omitted.
func EncodeHistory(records []election.TimelineRecord) []byte {
	rows := make([][]any, 0, len(records))
	for _, r := range records {
		row := []any{r.Timeline, r.Switch, r.Reason}
		if r.Timestamp != "" || r.NewLeader != "" {
			row = append(row, r.Timestamp)
		}
		if r.NewLeader != "" {
			row = append(row, r.NewLeader)
		}
		rows = append(rows, row)
	}
	return encodeJSON(rows)
}

// EncodeFailsafe encodes the failsafe key (row D-72). Of members with the same name, the first one counts.
func EncodeFailsafe(members []election.FailsafeMember) []byte {
	urls := map[string]string{}
	for _, m := range slices.Backward(members) {
		urls[m.Name] = m.APIURL
	}
	return encodeJSON(urls)
}

type leaderEpochJSON struct {
	Epoch          uint64           `json:"epoch"`
	Holder         string           `json:"holder"`
	ParentTimeline pgstate.Timeline `json:"parent_timeline"`
	NextTimeline   pgstate.Timeline `json:"next_timeline"`
	LSN            pgstate.LSN      `json:"lsn"`
	Lease          election.LeaseID `json:"lease,omitempty"`
	TTLMillis      int64            `json:"ttl_ms,omitempty"`
	StatusRevision int64            `json:"status_revision,omitempty"`
	Zone           string           `json:"zone,omitempty"`
	Unchecked      pgstate.Timeline `json:"unchecked_timeline,omitempty"`
	Unproven       pgstate.Timeline `json:"unproven_timeline,omitempty"`
}

// EncodeLeaderEpoch encodes the pgha/epoch key.
func EncodeLeaderEpoch(r election.LeaderEpoch) []byte {
	return encodeJSON(leaderEpochJSON{
		Epoch:          r.Epoch,
		Holder:         r.Holder,
		ParentTimeline: r.ParentTimeline,
		NextTimeline:   r.NextTimeline,
		LSN:            r.LSN,
		Lease:          r.Lease,
		TTLMillis:      r.TTL.Milliseconds(),
		StatusRevision: r.StatusRevision,
		Zone:           r.Zone,
		Unchecked:      r.Unchecked,
		Unproven:       r.Unproven,
	})
}

// releaseJSON has the fields of election.Release, so the conversion stops compiling when that gains one.
type releaseJSON struct {
	LeaderRevision int64            `json:"leader_revision"`
	Name           string           `json:"name"`
	Checkpoint     pgstate.LSN      `json:"checkpoint"`
	Timeline       pgstate.Timeline `json:"timeline"`
	Reason         string           `json:"reason,omitempty"`
	Stalled        bool             `json:"stalled,omitempty"`
	ModRevision    int64            `json:"-"`
}

// EncodeRelease encodes the pgha/release key.
func EncodeRelease(r election.Release) []byte { return encodeJSON(releaseJSON(r)) }

type offerJSON struct {
	Incarnation string `json:"incarnation"`
	For         int64  `json:"for"`
	TTLMillis   int64  `json:"ttl_ms,omitempty"`
}

// EncodeOffer encodes a pgha/offer/<name> key. The value omits the lease, because the key is attached to it.
func EncodeOffer(o election.Offer) []byte {
	return encodeJSON(offerJSON{Incarnation: o.Incarnation, For: o.For, TTLMillis: o.TTL.Milliseconds()})
}

type bootstrapJSON struct {
	Name        string `json:"name"`
	Incarnation string `json:"incarnation,omitempty"`
}

// EncodeBootstrap encodes the pgha/bootstrap and pgha/claim keys, which name the bootstrapping member.
func EncodeBootstrap(name, incarnation string) []byte {
	return encodeJSON(bootstrapJSON{Name: name, Incarnation: incarnation})
}
