package agent

import (
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestReadGate_Freshness(t *testing.T) {
	const current, lagging, stale, gb = api.Current, api.Lagging, api.Stale, 1 << 30
	type step struct {
		second           int
		leader, replayed pgstate.LSN
		change           func(*api.State)
		want             api.Freshness
	}
	noLeader := func(st *api.State) { st.View.Leader = "" }
	// The store last responded in second 1.
	noStore := func(st *api.State) { st.ViewUntil = time.Second + st.TTL }
	streams := func(st *api.State) { noStore(st); st.Server.ReplicationState = "streaming" }
	cascades := func(st *api.State) { streams(st); st.Server.Cascades = true }
	failsafe := func(st *api.State) { noStore(st); st.FailsafeUntil = st.Server.ObservedAt + st.TTL }
	neverSeen := func(st *api.State) { st.ViewUntil = 0 }
	down := func(st *api.State) { st.Server = api.ServerState{} }
	partialRecord := func(st *api.State) { st.Server.WaitsForWAL, st.Server.Received = true, st.View.LeaderOptime }
	for name, steps := range map[string][]step{
		"delayed": {{0, 9, 9, func(st *api.State) { st.Server.ReplayDelayed = true }, stale}},
		"paused":  {{0, 9, 9, func(st *api.State) { st.Server.ReplayPaused = true }, stale}, {1, 9, 9, nil, current}},
		"stuck on a quiet cluster": {
			{0, 9, 8, nil, current},
			{10, 9, 8, nil, current},
			{11, 9, 8, nil, lagging},
			{41, 9, 8, nil, stale},
			{42, 9, 9, nil, current},
		},
		"a burst of writes":    {{0, 9, 9, nil, current}, {3, gb, 9, nil, current}, {12, 2 * gb, gb, nil, current}},
		"starts far behind":    {{0, 0, 9, nil, current}, {1, gb, 9, nil, lagging}, {3, 2 * gb, gb, nil, current}},
		"returns far behind":   {{0, 9, 9, nil, current}, {1, 9, 9, down, current}, {600, gb, 9, nil, lagging}},
		"an incomplete record": {{0, 9, 8, partialRecord, current}, {20, 9, 8, partialRecord, current}},
		"the leader is lost":   {{0, 9, 8, nil, current}, {60, 9, 8, noLeader, current}},
		"cut off": {
			{30, 9, 9, noStore, current},
			{31, 9, 9, noStore, lagging},
			{42, 9, 9, noStore, stale},
			{43, 9, 9, nil, current},
		},
		"streams without the store":       {{90, 9, 9, streams, current}, {99, 9, 9, noStore, current}, {101, 9, 9, noStore, lagging}},
		"the leader's agent calls":        {{90, 9, 9, failsafe, current}},
		"cut off with its upstream":       {{90, 9, 9, cascades, stale}},
		"starts while cut off":            {{1, 0, 9, neverSeen, stale}, {2, 9, 9, nil, current}},
		"stale before the leader is lost": {{0, 9, 8, nil, current}, {60, 9, 8, nil, stale}, {90, 9, 8, noLeader, stale}},
	} {
		var gate, unlimited readGate
		for _, s := range steps {
			st := standbyAt(s.second, s.leader, s.replayed)
			st.View.Leader = "a"
			st.TTL = 30 * time.Second
			st.ViewUntil = st.Server.ObservedAt + st.TTL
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
