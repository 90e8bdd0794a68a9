package api

import (
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// MemberPath responds with 204 to a request with member credentials. Members use it to detect that theirs differ.
const MemberPath = "/pgha/member"

// HeartbeatPath is the heartbeat endpoint. Its parameters are those of HeartbeatQuery.
const HeartbeatPath = "/pgha/heartbeat"

// HeartbeatQuery holds the parameters of a heartbeat request.
type HeartbeatQuery struct {
	From string // the sending member
	// Revision is the revision of the leader key that the sender assumes the receiver holds, or zero if the sender is
	// frozen or may have voted.
	Revision int64
	// Echo is the timestamp of the last response, or zero if there was none.
	Echo election.Instant
	// Interval is how long after Echo the receiver responds at the latest.
	Interval time.Duration
}

// Encode returns q as a URL query string.
func (q HeartbeatQuery) Encode() string {
	text := fmt.Sprintf("from=%s&for=%d", url.QueryEscape(q.From), q.Revision)
	if q.Echo > 0 {
		text += fmt.Sprintf("&echo=%d&interval=%d", q.Echo, q.Interval)
	}
	return text
}

// ParseHeartbeatQuery is the inverse of Encode.
func ParseHeartbeatQuery(raw string) (q HeartbeatQuery, ok bool) {
	values, err := url.ParseQuery(raw)
	q.From = values.Get("from")
	number := func(name string) int64 {
		if !values.Has(name) {
			return 0
		}
		n, nerr := strconv.ParseInt(values.Get(name), 10, 64)
		err = errors.Join(err, nerr)
		return n
	}
	q.Revision = number("for")
	q.Echo = election.Instant(number("echo"))
	q.Interval = time.Duration(number("interval"))
	return q, err == nil
}

// FailsafeRequest is the POST /failsafe that a primary sends when it cannot reach the consensus store (row R-110).
type FailsafeRequest struct {
	Name    string `json:"name"`
	ConnURL string `json:"conn_url"`
	APIURL  string `json:"api_url"`
	// Slots maps slot names to positions. Like Patroni, pgha sends the field even if it is empty.
	Slots map[string]pgstate.LSN `json:"slots"`
	// Extra is the pgha extension, which Patroni ignores. It is zero in a request from Patroni.
	Extra FailsafeExtra `json:"pgha"`
	// ReceivedAt is when the request arrived. A promise is counted from this time.
	ReceivedAt election.Instant `json:"-"`
}

// FailsafeExtra is the "pgha" field in the body of POST /failsafe.
type FailsafeExtra struct {
	// TTLMillis is how long the caller will rely on the promise. For Patroni, the agent assumes at least 20 s
	// (docs/development/proofs.md, hazard 15).
	TTLMillis      int64  `json:"ttl_ms"`
	Epoch          uint64 `json:"epoch"`
	LeaderRevision int64  `json:"leader_revision"`
	Round          uint64 `json:"round"`
	// To and Scope identify the intended recipient, because its address may have been reassigned. Empty matches any.
	To    string `json:"to,omitempty"`
	Scope string `json:"scope,omitempty"`
	// Unarchived is the start of the oldest WAL segment that the caller has not archived, or zero.
	Unarchived pgstate.LSN `json:"unarchived,omitempty"`
}

// CaughtUp is the body of GET /pgha/caught-up.
type CaughtUp struct {
	CaughtUp bool        `json:"caught_up"`
	Received pgstate.LSN `json:"received_location"`
}

// SuccessionsPath lists the consensus stores that the cluster has left. The response can stop a primary, so it carries
// a member proof, which covers the nonce in the request's query.
const SuccessionsPath = "/pgha/successions"

// ResponseProof takes the place of the method in the proof of a response, so that no request can serve as one.
const ResponseProof = "RESPONSE"

// Successions is the body of GET /pgha/successions.
type Successions struct {
	Scope       string                `json:"scope"`
	Name        string                `json:"name"`
	Successions []election.Succession `json:"successions"`
	// Store is State.Store.
	Store election.StoreID `json:"store,omitzero"`
}

// NoticesPath exchanges notices. It needs no credentials, because the two members may no longer share any. Each notice
// has its own signature.
const NoticesPath = "/pgha/notices"

// MaxNoticeSize limits a NoticeExchange in bytes, because its sender is not authenticated.
const MaxNoticeSize = 32 << 10

// NoticeExchange is the body of POST /pgha/notices, and of its response.
type NoticeExchange struct {
	// Store requests the notice for the members of this store. Only they know its ID.
	Store  election.StoreID `json:"store,omitzero"`
	Notice election.Notice  `json:"notice,omitzero"`
}

// StandInHeader marks the responses of the process that serves the port while no agent is running.
const StandInHeader = "Pgha-Stand-In"
