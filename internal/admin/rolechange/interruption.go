package rolechange

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/dcs"
)

// MaxInterruptions is the number of interruptions that are kept. They have their own key, and displace no role change.
const MaxInterruptions = 50

// The causes of an interruption.
const (
	Restart      Cause = "restart"       // planned, including a restore or an upgrade
	Crash        Cause = "crash"         // a process of the server crashed
	LeaseLost    Cause = "lease_lost"    // the server was demoted or fenced
	ServerDown   Cause = "server_down"   // the server was down for another or an unknown reason
	StandbyWait  Cause = "standby_wait"  // commits waited for synchronous standbys
	Stalled      Cause = "stalled"       // commits waited for a disk or a hung process
	WritesFailed Cause = "writes_failed" // the server rejected writes or new sessions
	Isolated     Cause = "isolated"      // neither the store nor the voters confirmed the leader
	Frozen       Cause = "frozen"        // the agent did not run
)

// Interruption describes a time without writes after which the same member was the leader. Its JSON form is stored in
// etcd, and is documented output of pghactl.
type Interruption struct {
	// Time is when the leader was observed to accept writes again, in UTC.
	Time   time.Time `json:"time"`
	Member string    `json:"member"`
	Cause  Cause     `json:"cause"`
	Detail string    `json:"detail"`
	// MinMS is how long the fault was observed. MaxMS is the time between the surrounding observations without the
	// fault, or zero if the start is unknown.
	MinMS int64 `json:"min_ms"`
	MaxMS int64 `json:"max_ms,omitempty"`
}

// DurationText returns the duration with its uncertainty, such as "7s to 9.1s" or "at least 3s".
func (i Interruption) DurationText() string {
	const step = 100 * time.Millisecond
	least := (time.Duration(i.MinMS) * time.Millisecond).Truncate(step)
	most := (time.Duration(i.MaxMS)*time.Millisecond + step - 1).Truncate(step)
	switch {
	case least == 0 && most == 0:
		return "unknown"
	case most == 0:
		return "at least " + least.String()
	case least == 0:
		return "at most " + most.String()
	}
	return least.String() + " to " + most.String()
}

// DecodeInterruptions returns the valid interruptions in s, oldest first.
func DecodeInterruptions(s dcs.Snapshot) []Interruption {
	list := []Interruption{}
	for _, raw := range stored(s, dcs.KeyInterruptions) {
		var i Interruption
		if json.Unmarshal(raw, &i) == nil && i.Member != "" {
			list = append(list, i)
		}
	}
	slices.SortStableFunc(list, func(a, b Interruption) int { return a.Time.Compare(b.Time) })
	return list
}

func (i Interruption) appendTxn(s dcs.Snapshot) (txn dcs.Txn, ok bool, err error) {
	if slices.ContainsFunc(DecodeInterruptions(s), func(o Interruption) bool { return o.Time.Equal(i.Time) }) {
		return txn, false, nil
	}
	return appendTo(s, dcs.KeyInterruptions, i, MaxInterruptions)
}
