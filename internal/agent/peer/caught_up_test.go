package peer

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
)

// slowCandidate receives one byte of WAL per second, for a limited time.
type slowCandidate struct {
	Requester
	start    time.Time
	advances time.Duration
}

func (c slowCandidate) CaughtUp(ctx context.Context, _ client.Target, lsn pgstate.LSN, limit time.Duration) (pgstate.LSN, bool, error) {
	wait.Sleep(ctx, limit)
	got := pgstate.LSN(min(time.Since(c.start), c.advances) / time.Second)
	return got, got >= lsn, ctx.Err()
}

func TestCaughtUp_FollowsProgress(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		end            pgstate.LSN
		advances, took time.Duration
		ok             bool
	}{
		"slow":           {end: 31, advances: time.Hour, took: 31 * s, ok: true},
		"stalled":        {end: 31, took: 6 * s},
		"stalls later":   {end: 31, advances: 11 * s, took: 16 * s},
		"too far behind": {end: 999, advances: time.Hour, took: 60 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			p := &Peers{Client: slowCandidate{start: start, advances: c.advances}, ShutDown: func() {}}
			err := p.CaughtUp(t.Context(), election.Member{Name: "b", PghaVersion: "1"}, c.end)
			if took := time.Since(start); (err == nil) != c.ok || took != c.took {
				t.Errorf("%s: %v after %s", name, err, took)
			}
		})
	}
}
