package drill

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/errhint"
)

// Result is what the writer observed. Its JSON form is documented output of pghactl.
type Result struct {
	Cluster string `json:"cluster"`
	Kind    Kind   `json:"kind"`
	// From and To are the leaders before and after the fault. To is empty if the store could not be read.
	From string `json:"from"`
	To   string `json:"to"`
	// OutageSeconds is the longest time between two acknowledged writes that ended after the fault.
	OutageSeconds float64 `json:"outage_seconds"`
	LimitSeconds  float64 `json:"limit_seconds,omitempty"`
	Acknowledged  int     `json:"acknowledged_writes"`
	// Errors counts the failed connection attempts and writes. Causes groups them, in order of first occurrence.
	Errors int     `json:"errors"`
	Causes []Cause `json:"error_causes"`
	// Lost counts the acknowledged rows that the primary lacks afterward.
	Lost int `json:"lost_rows"`
}

// Cause is a group of errors.
type Cause struct {
	Text  string `json:"text"`
	Count int    `json:"count"`
}

// Err returns an error if rows were lost or the outage exceeded the limit.
func (r Result) Err() error {
	switch {
	case r.Lost > 0:
		return errhint.With(fmt.Errorf("drill failed: %d of %d acknowledged rows were lost", r.Lost, r.Acknowledged),
			"to prevent this, run: pghactl edit-config %s --set synchronous_mode=quorum", r.Cluster)
	case r.LimitSeconds > 0 && r.OutageSeconds > r.LimitSeconds:
		return errhint.With(
			fmt.Errorf("drill failed: the outage of %.3fs exceeds --limit %gs", r.OutageSeconds, r.LimitSeconds),
			"for the cluster's share of it, run: pghactl history %s", r.Cluster,
		)
	}
	return nil
}

// Print writes the result for a person.
func (r Result) Print(w io.Writer) {
	leader := r.From + " -> " + cmp.Or(r.To, "unknown")
	if r.From == r.To {
		leader = r.From + " (restarted)"
	}
	fmt.Fprintf(w, "Drill:      %s of cluster %s\nLeader:     %s\nOutage:     %.3fs\nLost rows:  %d of %d acknowledged\nErrors:     %d\n",
		r.Kind, r.Cluster, leader, r.OutageSeconds, r.Lost, r.Acknowledged, r.Errors)
	for _, c := range r.Causes {
		fmt.Fprintf(w, "%8d x  %.88s\n", c.Count, c.Text)
	}
}

// writeLog records the outcome of each write.
type writeLog struct {
	acks   []ack
	causes []Cause
	// fault is when the injection began.
	fault time.Time
}

type ack struct {
	id int64
	at time.Time
}

// maxCauses bounds the groups of errors, whose texts come from the server.
const maxCauses = 10

func (l *writeLog) fail(err error, connecting bool) {
	text := "connection lost"
	if failed, ok := errors.AsType[*pgconn.PgError](err); ok {
		text = failed.Message + " (SQLSTATE " + failed.Code + ")"
	} else if pgconn.Timeout(err) {
		text = "timeout"
	} else if connecting {
		text = "could not connect to a writable server"
	}
	find := func() int { return slices.IndexFunc(l.causes, func(c Cause) bool { return c.Text == text }) }
	if find() < 0 && len(l.causes) >= maxCauses {
		text = "other errors"
	}
	if find() < 0 {
		l.causes = append(l.causes, Cause{Text: text})
	}
	l.causes[find()].Count++
}

// result compares the log with the rows that are present.
func (l *writeLog) result(present map[int64]bool) Result {
	r := Result{Acknowledged: len(l.acks), Causes: append([]Cause{}, l.causes...)}
	var outage time.Duration
	for i, a := range l.acks {
		if !present[a.id] {
			r.Lost++
		}
		if i > 0 && a.at.After(l.fault) {
			outage = max(outage, a.at.Sub(l.acks[i-1].at))
		}
	}
	r.OutageSeconds = outage.Round(time.Millisecond).Seconds()
	for _, c := range l.causes {
		r.Errors += c.Count
	}
	return r
}
