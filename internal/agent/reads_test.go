package agent

import (
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/restapi"
)

func TestReadGate_Freshness(t *testing.T) {
	const current, lagging, stale, gb = restapi.Current, restapi.Lagging, restapi.Stale, 1 << 30
	type step struct {
		second           int
		leader, replayed pgstate.LSN
		change           func(*restapi.State)
		want             restapi.Freshness
	}
	noLeader := func(st *restapi.State) { st.View.Leader = "" }
	noStore := func(st *restapi.State) { st.ViewUntil = 0 }
	down := func(st *restapi.State) { st.Server = restapi.ServerState{} }
	partialRecord := func(st *restapi.State) { st.Server.WaitsForWAL, st.Server.Received = true, st.View.LeaderOptime }
	for name, steps := range map[string][]step{
		"delayed": {{0, 9, 9, func(st *restapi.State) { st.Server.ReplayDelayed = true }, stale}},
		"paused":  {{0, 9, 9, func(st *restapi.State) { st.Server.ReplayPaused = true }, stale}, {1, 9, 9, nil, current}},
		"stuck on a quiet cluster": {
			{0, 9, 8, nil, current},
			{10, 9, 8, nil, current},
			{11, 9, 8, nil, lagging},
			{41, 9, 8, nil, stale},
			{42, 9, 9, nil, current},
		},
		"a burst of writes":               {{0, 9, 9, nil, current}, {3, gb, 9, nil, current}, {12, 2 * gb, gb, nil, current}},
		"starts far behind":               {{0, 0, 9, nil, current}, {1, gb, 9, nil, lagging}, {3, 2 * gb, gb, nil, current}},
		"returns far behind":              {{0, 9, 9, nil, current}, {1, 9, 9, down, current}, {600, gb, 9, nil, lagging}},
		"an incomplete record":            {{0, 9, 8, partialRecord, current}, {20, 9, 8, partialRecord, current}},
		"the leader is lost":              {{0, 9, 8, nil, current}, {60, 9, 8, noLeader, current}, {90, 9, 8, noStore, current}},
		"stale before the leader is lost": {{0, 9, 8, nil, current}, {60, 9, 8, nil, stale}, {90, 9, 8, noLeader, stale}},
	} {
		var gate, unlimited readGate
		for _, s := range steps {
			st := standbyAt(s.second, s.leader, s.replayed)
			st.View.Leader, st.ViewUntil = "a", time.Hour
			if s.change != nil {
				s.change(st)
			}
			if gate.update(st, 10*time.Second, zap.NewNop()); st.Freshness != s.want {
				t.Errorf("%s, second %d: got %d, want %d", name, s.second, st.Freshness, s.want)
			}
			unlimited.update(st, 0, zap.NewNop())
			if (st.Freshness != current) != (st.Server.ReplayDelayed || st.Server.ReplayPaused) {
				t.Errorf("%s, second %d: got %d without a limit", name, s.second, st.Freshness)
			}
		}
	}
}
