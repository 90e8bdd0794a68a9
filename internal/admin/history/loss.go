package history

import (
	"context"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/storekey"
)

// Loss describes WAL that a member discarded because the leader's history does not contain it. A former primary
// that had no such WAL records zero bytes.
type Loss struct {
	Time   time.Time `json:"time"`
	Member string    `json:"member"`
	// SystemID is as in RoleChange.
	SystemID string `json:"system_id,omitempty"`
	// Timeline is the last timeline that the two histories share.
	Timeline pgstate.Timeline `json:"timeline"`
	Bytes    int64            `json:"bytes"`
	// Transactions is the number of commits in that WAL. AtLeast is true if some of the WAL could not be counted.
	Transactions int  `json:"transactions"`
	AtLeast      bool `json:"at_least,omitempty"`
	// Awaited is true if Member was the primary, and has found no setting and no canceled wait that let a commit
	// succeed without the synchronous standbys. It cannot see the settings of sessions.
	Awaited bool `json:"awaited,omitempty"`
}

// RecordLoss stores l, replacing an earlier record of the same member and timeline unless l has zero bytes.
func RecordLoss(ctx context.Context, store storekey.Store, l Loss) error {
	l.Time = time.Now().UTC().Truncate(time.Millisecond)
	return write(ctx, store, Log{Losses: []Loss{l}}, nil)
}

func (l Loss) same(o Loss) bool {
	return l.Member == o.Member && l.SystemID == o.SystemID && l.Timeline == o.Timeline
}

func (l Loss) event() Event {
	count := english.Plural(l.Transactions, "transaction", "")
	if l.AtLeast {
		count = "at least " + count
	}
	summary := fmt.Sprintf("%s discarded %s (%s of WAL) of timeline %d to rejoin",
		l.Member, count, humanize.IBytes(uint64(l.Bytes)), l.Timeline)
	return Event{Time: l.Time, Severity: problem.Info, Summary: summary}
}
