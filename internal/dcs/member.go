package dcs

import (
	"cmp"
	"encoding/json"
	"maps"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// rawJSON is JSON encoded by this package, which is written unchanged.
type rawJSON []byte

// MemberData is the value that an agent publishes in members/<name> (rows D-25 to D-42). It adds the fields that no
// rule needs to election.Member. EncodeMember does not write the name, lease and revision, which belong to the key.
type MemberData struct {
	election.Member
	// Tags are the raw tags after filtering, with any keys and values (row C-129). They are written instead of
	// Member.Tags.
	Tags     map[string]any
	ProxyURL string // only with postgresql.proxy_address
	// PendingRestartReason lists the changed parameters. It is written only with PendingRestart.
	PendingRestartReason map[string]pgoptions.Change
	ScheduledRestart     *ScheduledRestart
	// PghaExtra holds additional fields of the "pgha" object, for use by features.
	PghaExtra map[string]any
}

// IgnoresQuorum reports whether a member runs Patroni older than 4.0 or of unknown version. Such a member treats
// `synchronous_mode: quorum` as off, and may become the leader without all acknowledged commits.
func IgnoresQuorum(m election.Member) bool {
	major, _, _ := strings.Cut(m.Version, ".")
	n, err := strconv.Atoi(major)
	return !m.IsPgha() && (err != nil || n < 4)
}

// ExtraCannotStart is the field of PghaExtra in which an agent reports why it cannot start. Such a member publishes no
// addresses.
const ExtraCannotStart = "cannot_start"

// ExtraDeclared is the field of PghaExtra that identifies the settings declared in the member's file (pgha.declared).
const ExtraDeclared = "declared"

// ScheduledRestart is a restart that an operator has scheduled (row D-41). Its JSON form is documented output of
// pghactl; the member key has all fields.
type ScheduledRestart struct {
	Schedule            string `json:"schedule"` // ISO 8601
	PostmasterStartTime string `json:"-"`
	Role                string `json:"role,omitempty"`
	PostgresVersion     string `json:"postgres_version,omitempty"`
	Timeout             string `json:"-"` // seconds, or text with a unit, as requested
	RestartPending      bool   `json:"restart_pending,omitempty"`
}

// EncodeMember encodes the value of members/<name> compactly, in Patroni's field order and without empty fields (rows
// D-25 to D-42).
func EncodeMember(m MemberData) []byte {
	var o object
	o.put("conn_url", m.ConnURL)
	o.put("api_url", m.APIURL)
	o.put("state", string(m.State))
	o.put("role", m.Role)
	o.put("version", m.Version)
	o.putSome("proxy_url", m.ProxyURL)
	if m.CheckpointAfterPromote == pgstate.No {
		o.put("checkpoint_after_promote", false)
	}
	if len(m.Tags) > 0 {
		o.put("tags", m.Tags)
	}
	if m.PendingRestart {
		o.put("pending_restart", true)
		if len(m.PendingRestartReason) > 0 {
			o.put("pending_restart_reason", m.PendingRestartReason)
		}
	}
	o.putSome("xlog_location", uint64(m.XlogLocation))
	o.putSome("replay_lsn", uint64(m.ReplayLSN))
	o.putSome("receive_lsn", uint64(m.ReceiveLSN))
	o.putSome("replication_state", m.ReplicationState)
	o.putSome("timeline", uint32(m.Timeline))
	if m.ScheduledRestart != nil {
		o.put("scheduled_restart", rawJSON(encodeScheduledRestart(*m.ScheduledRestart)))
	}
	o.putSome("pause", m.Pause)
	if m.PghaVersion != "" {
		o.put("pgha", rawJSON(encodePgha(m)))
	}
	return o.bytes()
}

func encodePgha(m MemberData) []byte {
	var o object
	o.put("version", m.PghaVersion)
	o.putSome("incarnation", m.Incarnation)
	o.putSome("data", m.DataID)
	o.putSome("empty", m.Empty)
	o.putSome("timeline", uint32(m.DownTimeline))
	o.putSome("stream_name", m.Stream.UniqueName)
	o.putSome("receiver", m.Stream.Receiver)
	o.putSome("uses_slot", m.Stream.Slot)
	o.putSome("uniquely_named", m.Stream.UniquelyNamed)
	o.putSome("upstream", m.Upstream)
	o.putSome("degraded", m.Degraded)
	o.putSome("slot_copies", m.Copies)
	o.putSome("refuses_sessions", m.RefusesSessions)
	o.putSome("behind", m.Behind)
	o.putSome("crash_loop", m.CrashLoop)
	o.putSome("stalled", m.Stalled)
	o.putSome("disk_works", m.DiskWorks)
	for _, key := range slices.Sorted(maps.Keys(m.PghaExtra)) {
		if !ownPghaField(key) {
			o.put(key, m.PghaExtra[key])
		}
	}
	return o.bytes()
}

// ownPghaField reports whether a field of the "pgha" object has its own field in MemberData.
func ownPghaField(key string) bool {
	switch key {
	case "version", "incarnation", "data", "timeline", "stream_name", "receiver", "uses_slot", "uniquely_named",
		"upstream", "degraded", "slot_copies", "refuses_sessions", "crash_loop", "stalled", "disk_works", "behind":
		return true
	}
	return false
}

func encodeScheduledRestart(r ScheduledRestart) []byte {
	var o object
	o.putSome("schedule", r.Schedule)
	o.putSome("postmaster_start_time", r.PostmasterStartTime)
	o.putSome("role", r.Role)
	o.putSome("postgres_version", r.PostgresVersion)
	if r.Timeout != "" {
		if n, err := strconv.ParseUint(r.Timeout, 10, 31); err == nil {
			o.put("timeout", n)
		} else {
			o.put("timeout", r.Timeout)
		}
	}
	o.putSome("restart_pending", r.RestartPending)
	return o.bytes()
}

// DecodeMember decodes a members/<name> key, including the legacy forms of rows D-43 and D-44.
func DecodeMember(kv KV) election.Member {
	m := election.Member{
		Name:        strings.TrimPrefix(kv.Key, PrefixMembers),
		State:       election.StateUnknown,
		Tags:        DecodeTags(nil),
		Lease:       kv.Lease,
		ModRevision: kv.ModRevision,
	}
	if strings.HasPrefix(string(kv.Value), "postgres") {
		m.ConnURL, m.APIURL = legacyMember(string(kv.Value))
		return m
	}
	v, _ := parseObject(kv.Value)
	m.ConnURL, m.APIURL = asString(v["conn_url"]), asString(v["api_url"])
	if m.ConnURL == "" {
		m.ConnURL = connURLFromKwargs(asObject(v["conn_kwargs"]))
	}
	if state := asString(v["state"]); state != "" {
		m.State = election.MemberState(state)
	}
	m.Role = asString(v["role"])
	if m.Role == "master" {
		m.Role = "primary"
	}
	m.Version = asString(v["version"])
	m.Timeline = asTimeline(v["timeline"])
	m.XlogLocation = asLSN(v["xlog_location"])
	m.ReceiveLSN = asLSN(v["receive_lsn"])
	m.ReplayLSN = asLSN(v["replay_lsn"])
	m.ReplicationState = asString(v["replication_state"])
	m.Tags = DecodeTags(asObject(v["tags"]))
	m.Tags.CloneFrom = m.Tags.CloneFrom && m.ConnURL != ""
	if m.Tags.Zone == "" {
		m.Tags.Zone = scalarText(v["site"]) // published by Patroni
	}
	m.PendingRestart = pgoptions.Truthy(v["pending_restart"])
	m.Pause = pgoptions.Truthy(v["pause"])
	m.CheckpointAfterPromote = checkpointAfterPromote(m, v)
	if own, ok := v["pgha"].(map[string]any); ok {
		m.PghaVersion = asString(own["version"])
		m.Incarnation = asString(own["incarnation"])
		m.DataID, m.Empty = asString(own["data"]), pgoptions.Truthy(own["empty"])
		m.DownTimeline = asTimeline(own["timeline"])
		m.Upstream, m.Degraded = asString(own["upstream"]), asString(own["degraded"])
		m.Copies, m.Behind = asString(own["slot_copies"]), pgoptions.Truthy(own["behind"])
		m.RefusesSessions, m.CrashLoop = pgoptions.Truthy(own["refuses_sessions"]), pgoptions.Truthy(own["crash_loop"])
		m.Stalled, m.DiskWorks = pgoptions.Truthy(own["stalled"]), pgoptions.Truthy(own["disk_works"])
		m.Stream = election.Stream{
			UniqueName: asString(
				own["stream_name"],
			),
			Receiver:      asString(own["receiver"]),
			Slot:          pgoptions.Truthy(own["uses_slot"]),
			UniquelyNamed: asString(own["uniquely_named"]),
		}
	}
	return m
}

// DecodeMemberData decodes all fields that EncodeMember writes, for display.
func DecodeMemberData(kv KV) MemberData {
	v, _ := parseObject(kv.Value)
	d := MemberData{Member: DecodeMember(kv), Tags: asObject(v["tags"]), ProxyURL: asString(v["proxy_url"])}
	for name, change := range asObject(v["pending_restart_reason"]) {
		c := asObject(change)
		if c == nil {
			continue
		}
		if d.PendingRestartReason == nil {
			d.PendingRestartReason = map[string]pgoptions.Change{}
		}
		d.PendingRestartReason[name] = pgoptions.Change{
			Old: asString(c["old_value"]),
			New: asString(c["new_value"]),
		}
	}
	if r := asObject(v["scheduled_restart"]); r != nil {
		d.ScheduledRestart = &ScheduledRestart{
			Schedule: asString(r["schedule"]), PostmasterStartTime: asString(r["postmaster_start_time"]),
			Role: asString(r["role"]), PostgresVersion: asString(r["postgres_version"]),
			Timeout: scalarText(r["timeout"]), RestartPending: pgoptions.Truthy(r["restart_pending"]),
		}
	}
	for key, extra := range asObject(v["pgha"]) {
		if ownPghaField(key) {
			continue
		}
		if d.PghaExtra == nil {
			d.PghaExtra = map[string]any{}
		}
		d.PghaExtra[key] = extra
	}
	return d
}

// checkpointAfterPromote applies row D-32. False means that the checkpoint is pending. If the field is absent on a
// primary whose version supports it, pg_rewind from that primary is safe.
func checkpointAfterPromote(m election.Member, v map[string]any) pgstate.Tristate {
	if b, ok := v["checkpoint_after_promote"].(bool); ok {
		return pgstate.KnownBool(b)
	}
	if m.Role == "primary" && VersionNewer(m.Version, 1, 5, 6) {
		return pgstate.Yes
	}
	return pgstate.Unknown
}

// VersionNewer reports whether a dot-separated version is greater than another. It returns false for an invalid
// version.
func VersionNewer(version string, than ...int) bool {
	if version == "" {
		return false
	}
	parts := strings.Split(version, ".")
	for i := range max(len(parts), len(than)) {
		have, want := 0, 0
		if i < len(parts) {
			n, err := strconv.Atoi(parts[i])
			if err != nil {
				return false
			}
			have = n
		}
		if i < len(than) {
			want = than[i]
		}
		if have != want {
			return have > want
		}
	}
	return false
}

// legacyMember decodes a connection URL whose application_name parameter is the API URL (row D-43).
func legacyMember(value string) (connURL, apiURL string) {
	u, err := url.Parse(value)
	if err != nil {
		return "", ""
	}
	apiURL = u.Query().Get("application_name")
	u.RawQuery, u.User = "", nil
	return u.String(), apiURL
}

// connURLFromKwargs builds the URL from host and port (row D-44).
func connURLFromKwargs(kwargs map[string]any) string {
	host := asString(kwargs["host"])
	if host == "" {
		return ""
	}
	return "postgres://" + net.JoinHostPort(strings.Trim(host, "[]"), cmp.Or(scalarText(kwargs["port"]), "5432")) +
		"/postgres"
}

// DecodeTags interprets tags as Patroni does (rows C-129 to C-137). raw comes from a YAML file or from a member key.
func DecodeTags(raw map[string]any) election.Tags {
	t := election.Tags{
		NoLoadBalance: pgoptions.Truthy(raw["noloadbalance"]),
		NoStream:      boolWord(raw["nostream"]),
		CloneFrom:     pgoptions.Truthy(raw["clonefrom"]),
		ReplicateFrom: scalarText(raw["replicatefrom"]),
		Zone:          scalarText(raw["zone"]),
		Node:          scalarText(raw["k8s_node"]),
	}
	t.NoFailover, t.FailoverPriority = flagAndPriority(raw, "nofailover", "failover_priority")
	t.NoSync, t.SyncPriority = flagAndPriority(raw, "nosync", "sync_priority")
	return t
}

// flagAndPriority interprets a flag and its priority tag. The flag takes precedence; a priority of zero or less implies
// the flag only if the flag is absent (rows C-130 to C-133).
func flagAndPriority(raw map[string]any, flag, priority string) (refuses bool, value int) {
	value = 1
	if n, ok := wholeNumber(raw[priority]); ok {
		value = max(n, 0)
	}
	set, present := raw[flag]
	if present && set != nil {
		refuses = pgoptions.Truthy(set)
	} else {
		refuses = value <= 0
	}
	if refuses {
		value = 0
	}
	return refuses, value
}

// scalarText returns a string or a number as text.
func scalarText(v any) string {
	switch x := v.(type) {
	case string:
		return x
	case json.Number:
		return x.String()
	case int64:
		return strconv.FormatInt(x, 10)
	case float64:
		return strconv.FormatFloat(x, 'f', -1, 64)
	default:
		return ""
	}
}
