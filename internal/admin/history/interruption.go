package history

import "time"

// The causes of an interruption.
const (
	Restart      Cause = "restart"       // planned, including a restore or an upgrade
	Crash        Cause = "crash"         // a process of the server crashed
	LeaseLost    Cause = "lease_lost"    // the server was demoted or fenced
	ServerDown   Cause = "server_down"   // the server was down for another or an unknown reason
	StandbyWait  Cause = "standby_wait"  // commits waited for synchronous standbys
	Stalled      Cause = "stalled"       // commits waited for a disk or a hung process
	WritesFailed Cause = "writes_failed" // the server rejected writes or new sessions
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

func (i Interruption) same(o Interruption) bool { return i.Time.Equal(o.Time) }

func (i Interruption) event() Event {
	return Event{
		Time: i.Time, Severity: i.Cause.severity(), Notes: []string{i.Detail},
		Summary: "writes resumed on " + i.Member + " after an interruption (" + i.DurationText() + ")",
	}
}
