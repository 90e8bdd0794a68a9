package dcs

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// maxTTLMillis caps a decoded TTL at one day.
const maxTTLMillis = 24 * 60 * 60 * 1000

// minSystemID is the minimum length of a valid system identifier (row D-45).
const minSystemID = 10

// Decode converts a snapshot to the input of the rules. It never fails: an invalid value decodes as an empty one (row
// D-75), and unknown keys are ignored (row D-01).
//
// Three cases are stricter, for safety. A failover request with an invalid scheduled_at is dropped, so that it does not
// run immediately. A history key that is not a list leaves HistorySeen false. An initialize key that is neither empty
// nor a system identifier leaves the bootstrap state unknown.
func Decode(s Snapshot) election.Cluster {
	c := election.Cluster{Revision: s.Revision, ClusterID: s.ClusterID, Era: s.Era}
	var optime pgstate.LSN // written by old Patroni versions, which have no status key (row D-69)
	for _, kv := range s.KVs {
		switch kv.Key {
		case KeyLeader:
			c.Leader = DecodeLeader(kv)
		case KeyConfig:
			if _, ok := parseObject(kv.Value); ok {
				c.ConfigRev = kv.ModRevision
			}
		case KeyFailover:
			c.Failover = DecodeFailover(kv)
		case KeySync:
			c.Sync = DecodeSync(kv)
		case KeyStatus:
			c.Status = DecodeStatus(kv)
		case KeyOptime:
			v, _ := parseJSON(kv.Value)
			optime = asLSN(v)
		case KeyHistory:
			c.History, c.HistorySeen = DecodeHistory(kv.Value)
			c.HistoryRev = kv.ModRevision
		case KeyFailsafe:
			c.Failsafe = DecodeFailsafe(kv.Value)
			c.FailsafeRev = kv.ModRevision
		case KeyEpoch:
			c.LeaderEpoch = DecodeLeaderEpoch(kv)
		case KeyRestore:
			c.Restore = DecodeRestore(kv)
		case KeyUpgrade:
			c.Upgrade = DecodeUpgrade(kv)
		case KeyRelease:
			c.Release = DecodeRelease(kv)
		default:
			decodeNamed(&c, kv)
		}
	}
	if _, present := s.Get(KeyStatus); !present {
		c.Status.Optime = optime
	}
	c.Initialize = decodeInitialize(s)
	sortCluster(&c)
	spellSync(&c)
	return c
}

// decodeNamed adds a member, an offer or a vote. Names that contain a slash are ignored.
func decodeNamed(c *election.Cluster, kv KV) {
	name := strings.LastIndexByte(kv.Key, '/') + 1
	if name == len(kv.Key) {
		return
	}
	switch kv.Key[:name] {
	case PrefixMembers:
		c.Members = append(c.Members, DecodeMember(kv))
	case PrefixOffer:
		c.Offers = append(c.Offers, DecodeOffer(kv))
	case PrefixVote:
		c.Votes = append(c.Votes, DecodeVote(kv))
	}
}

func sortCluster(c *election.Cluster) {
	slices.SortFunc(c.Members, func(a, b election.Member) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(c.Offers, func(a, b election.Offer) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(c.Votes, func(a, b election.Vote) int { return strings.Compare(a.Name, b.Name) })
}

// spellSync replaces the names in the sync key by the members' own spelling. Names match case-insensitively (row D-58);
// after this step other code can compare them directly.
func spellSync(c *election.Cluster) {
	c.Sync.Leader = spelling(c.Members, c.Sync.Leader)
	for i, name := range c.Sync.Standbys {
		c.Sync.Standbys[i] = spelling(c.Members, name)
	}
	slices.Sort(c.Sync.Standbys)
	c.Sync.Standbys = slices.Compact(c.Sync.Standbys)
}

// spelling returns the member name that matches name. An exact match wins, and an ambiguous name is returned unchanged.
func spelling(members []election.Member, name string) string {
	found := ""
	for _, m := range members {
		if m.Name == name {
			return name
		}
		if strings.EqualFold(m.Name, name) {
			if found != "" {
				return name
			}
			found = m.Name
		}
	}
	if found == "" {
		return name
	}
	return found
}

// DecodeLeader decodes the leader key (row D-17).
func DecodeLeader(kv KV) election.Leader {
	return election.Leader{Present: true, Name: string(kv.Value), ModRevision: kv.ModRevision, Lease: kv.Lease}
}

// ProvenLeader decodes the leader key in a proof.
func ProvenLeader(p Proof) election.Leader {
	if !p.Present {
		return election.Leader{}
	}
	return DecodeLeader(p.Leader)
}

// VanishedLeaders returns the leader keys among the deleted keys.
func VanishedLeaders(vanished []KV) (out []election.Leader) {
	for _, kv := range vanished {
		if kv.Key == KeyLeader {
			out = append(out, DecodeLeader(kv))
		}
	}
	return out
}

// decodeInitialize decodes the initialize key together with pgha's bootstrap keys.
func decodeInitialize(s Snapshot) election.Initialize {
	kv, ok := s.Get(KeyInitialize)
	if !ok {
		return election.Initialize{State: election.BootstrapNever}
	}
	init := election.Initialize{ModRevision: kv.ModRevision}
	switch value := string(kv.Value); {
	case value == "":
		init.State = election.BootstrapRunning
	case ValidSystemID(value):
		init.State = election.BootstrapDone
		init.SystemID = value
	}
	if run, ok := s.Get(KeyBootstrap); ok {
		init.Runner = bootstrapName(run.Value)
	}
	// The claim counts only if the same transaction wrote it and this initialize key.
	claim, ok := s.Get(KeyClaim)
	init.RunnerEver = ok && claim.ModRevision == kv.ModRevision
	return init
}

func bootstrapName(value []byte) string {
	m, _ := parseObject(value)
	return asString(m["name"])
}

// ValidSystemID reports whether s can be a PostgreSQL system identifier (row D-45).
func ValidSystemID(s string) bool {
	return len(s) >= minSystemID && strings.Trim(s, "0123456789") == ""
}

// DecodeFailover decodes the failover key (rows D-52 to D-55).
func DecodeFailover(kv KV) election.FailoverRequest {
	f := election.FailoverRequest{ModRevision: kv.ModRevision}
	v, ok := parseJSON(kv.Value)
	if !ok {
		leader, candidate, _ := strings.Cut(string(kv.Value), ":")
		candidate, _, _ = strings.Cut(candidate, ":")
		f.Leader, f.Candidate = strings.TrimSpace(leader), strings.TrimSpace(candidate)
		return f
	}
	m, _ := v.(map[string]any)
	f.Leader, f.Candidate = asString(m["leader"]), asString(m["member"])
	if !f.IsZero() {
		f.Requester = asString(m["pgha_requester"])
		f.WithoutPoolers = pgoptions.Truthy(m["pgha_without_poolers"])
	}
	if !pgoptions.Truthy(m["scheduled_at"]) || f.IsZero() {
		return f
	}
	at, ok := parseTime(asString(m["scheduled_at"]))
	if !ok {
		return election.FailoverRequest{ModRevision: kv.ModRevision}
	}
	f.ScheduledAt = at
	return f
}

// parseTime parses the common forms of ISO 8601 with a time zone.
func parseTime(s string) (time.Time, bool) {
	for _, date := range []string{
		"2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02T15:04", "2006-01-02 15:04",
	} {
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " MST"} {
			t, err := time.Parse(date+zone, s)
			if err != nil {
				continue
			}
			if zone == " MST" && t.Location() != time.UTC {
				// Zone abbreviations other than UTC are ambiguous.
				return time.Time{}, false
			}
			return t, true
		}
	}
	return time.Time{}, false
}

// DecodeSync decodes the sync key (rows D-56 and D-57). A key without a leader is empty. The quorum configuration is
// set only if pgha wrote the key last and all of it is valid.
func DecodeSync(kv KV) election.SyncState {
	s := election.SyncState{ModRevision: kv.ModRevision}
	m, _ := parseObject(kv.Value)
	s.Leader = asString(m["leader"])
	if s.Leader == "" {
		return s
	}
	if q, ok := asUint(m["quorum"]); ok && q < 1<<20 {
		s.Quorum = int(q)
	}
	for name := range strings.SplitSeq(asString(m["sync_standby"]), ",") {
		name = strings.TrimSpace(name)
		if name != "" {
			s.Standbys = append(s.Standbys, name)
		}
	}
	slices.Sort(s.Standbys)
	s.Standbys = slices.Compact(s.Standbys)
	s.QuorumConfig = decodeQuorumConfig(m["pgha"])
	s.Waiver = election.Waiver(asString(m["pgha_waiver"]))
	return s
}

// DecodeStatus decodes the status key (rows D-62 to D-65, D-68).
func DecodeStatus(kv KV) election.Status {
	s := election.Status{ModRevision: kv.ModRevision}
	v, _ := parseJSON(kv.Value)
	if lsn, ok := asUint(v); ok {
		s.Optime = pgstate.LSN(lsn)
		return s
	}
	m, _ := v.(map[string]any)
	s.Optime = asLSN(m["optime"])
	for name, pos := range asObject(m["slots"]) {
		if lsn, ok := asUint(pos); ok {
			s.Slots = append(s.Slots, election.SlotPosition{Name: name, LSN: pgstate.LSN(lsn)})
		}
	}
	slices.SortFunc(s.Slots, func(a, b election.SlotPosition) int { return strings.Compare(a.Name, b.Name) })
	s.RetainSlots = asNames(m["retain_slots"])
	own := asObject(m["pgha"])
	s.UnmanagedSlots, s.LogicalSlots = asNames(own["unmanaged_slots"]), decodeLogicalSlots(own["logical_slots"])
	s.Unarchived, s.Inherited = asLSN(own["unarchived"]), asLSN(own["inherited"])
	if confirmed := asObject(own["confirmed"]); asLSN(confirmed["lsn"]) != 0 {
		epoch, _ := asUint(confirmed["epoch"])
		s.Confirmed = election.Confirmed{
			Epoch: epoch, Timeline: asTimeline(confirmed["timeline"]), LSN: asLSN(confirmed["lsn"]),
		}
	}
	return s
}

// asNames returns a JSON list of strings, sorted and without duplicates.
func asNames(v any) (names []string) {
	for _, v := range asList(v) {
		if name := asString(v); name != "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// DecodeHistory decodes the history key (row D-70). The second result is false if it is not a list. Rows without a
// timeline are omitted.
func DecodeHistory(value []byte) ([]election.TimelineRecord, bool) {
	v, _ := parseJSON(value)
	rows, ok := v.([]any)
	if !ok {
		return nil, false
	}
	var out []election.TimelineRecord
	for _, r := range rows {
		row, _ := r.([]any)
		if len(row) < 2 {
			continue
		}
		rec := election.TimelineRecord{Timeline: asTimeline(row[0]), Switch: asLSN(row[1])}
		if rec.Timeline == 0 {
			continue
		}
		for i, field := range []*string{&rec.Reason, &rec.Timestamp, &rec.NewLeader} {
			if i+2 < len(row) {
				*field = asString(row[i+2])
			}
		}
		out = append(out, rec)
	}
	return out, true
}

// DecodeFailsafe decodes the failsafe key and sorts it by name (row D-72).
func DecodeFailsafe(value []byte) []election.FailsafeMember {
	m, _ := parseObject(value)
	var out []election.FailsafeMember
	for name, url := range m {
		if name != "" && asString(url) != "" {
			out = append(out, election.FailsafeMember{Name: name, APIURL: asString(url)})
		}
	}
	slices.SortFunc(out, func(a, b election.FailsafeMember) int { return strings.Compare(a.Name, b.Name) })
	return out
}

func asTTL(v any) time.Duration {
	return time.Duration(min(asRevision(v), maxTTLMillis)) * time.Millisecond
}

// DecodeLeaderEpoch decodes the pgha/epoch key.
func DecodeLeaderEpoch(kv KV) election.LeaderEpoch {
	m, _ := parseObject(kv.Value)
	epoch, _ := asUint(m["epoch"])
	return election.LeaderEpoch{
		Epoch:          epoch,
		Holder:         asString(m["holder"]),
		Zone:           asString(m["zone"]),
		ParentTimeline: asTimeline(m["parent_timeline"]),
		NextTimeline:   asTimeline(m["next_timeline"]),
		LSN:            asLSN(m["lsn"]),
		Lease:          election.LeaseID(asRevision(m["lease"])),
		TTL:            asTTL(m["ttl_ms"]),
		StatusRevision: asRevision(m["status_revision"]),
		Unchecked:      asTimeline(m["unchecked_timeline"]),
		Unproven:       asTimeline(m["unproven_timeline"]),
		ModRevision:    kv.ModRevision,
	}
}

// DecodeRelease decodes the pgha/release key.
func DecodeRelease(kv KV) election.Release {
	m, _ := parseObject(kv.Value)
	return election.Release{
		LeaderRevision: asRevision(m["leader_revision"]),
		Name:           asString(m["name"]),
		Checkpoint:     asLSN(m["checkpoint"]),
		Timeline:       asTimeline(m["timeline"]),
		Reason:         asString(m["reason"]),
		Stalled:        pgoptions.Truthy(m["stalled"]),
		ModRevision:    kv.ModRevision,
	}
}

// DecodeOffer decodes a pgha/offer/<name> key. The lease is the one that the key is attached to.
func DecodeOffer(kv KV) election.Offer {
	m, _ := parseObject(kv.Value)
	return election.Offer{
		Name:        strings.TrimPrefix(kv.Key, PrefixOffer),
		Lease:       kv.Lease,
		Incarnation: asString(m["incarnation"]),
		For:         asRevision(m["for"]),
		TTL:         asTTL(m["ttl_ms"]),
		ModRevision: kv.ModRevision,
	}
}
