package diskspace

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

const gib = 1 << 30

func volume(name string, size, free int64) restapi.Volume {
	return restapi.Volume{Name: name, SizeBytes: size, FreeBytes: free}
}

func TestLowVolume_Reserve(t *testing.T) {
	for size, reserve := range map[int64]int64{gib / 2: 64 << 20, 100 * gib: 5 * gib, 4000 * gib: 10 * gib} {
		for free, want := range map[int64]bool{reserve: false, reserve - 1: true} {
			u := &restapi.Usage{Volumes: []restapi.Volume{volume("data", gib, gib), volume("wal", size, free)}}
			if _, got := lowVolume(u); got != want {
				t.Errorf("%d of %d bytes free: low = %t", free, size, got)
			}
		}
	}
}

func TestChoose(t *testing.T) {
	data := func(size, free int64) []restapi.Volume { return []restapi.Volume{volume("data", size*gib, free*gib)} }
	const none = "no eligible standby"
	for _, tt := range []struct {
		name   string
		b, c   []restapi.Volume
		change func(*cluster.State)
		want   string
	}{
		{name: "most space", b: data(100, 20), c: data(100, 30), want: "c"},
		{name: "only slightly more", b: data(100, 9), c: data(100, 6), want: none},
		{name: "small and empty", b: data(8, 7), want: none},
		{name: "low on its own large volume", b: data(2000, 15), want: none},
		{name: "low on its WAL volume", b: append(data(100, 50), volume("wal", 10*gib, gib/2)), want: none},
		{name: "not measured", want: none},
		{name: "nofailover", b: data(100, 50), change: func(s *cluster.State) { s.Members[1].Member.Tags.NoFailover = true }, want: none},
		{name: "not streaming", b: data(100, 50), change: func(s *cluster.State) { s.Members[1].ReplicationState = "" }, want: none},
		{name: "paused", b: data(100, 50), change: func(s *cluster.State) { s.Config.Pause = true }, want: "the cluster is in maintenance"},
	} {
		state := &cluster.State{}
		state.Leader = election.Leader{Present: true, Name: "a"}
		for _, name := range []string{"a", "b", "c"} {
			state.Members = append(state.Members,
				cluster.Member{Member: election.Member{Name: name, State: election.StateRunning, ReplicationState: "streaming"}})
		}
		if tt.change != nil {
			tt.change(state)
		}
		details := map[string]restapi.StatusDocument{"b": {Usage: &restapi.Usage{Volumes: tt.b}}}
		if tt.c != nil {
			details["c"] = restapi.StatusDocument{Usage: &restapi.Usage{Volumes: tt.c}}
		}
		candidate, reason := choose(state, details, volume("data", 100*gib, 4*gib), time.Now())
		if !strings.HasPrefix(candidate+reason, tt.want) {
			t.Errorf("%s: got %q, %q; want %q", tt.name, candidate, reason, tt.want)
		}
	}
}
