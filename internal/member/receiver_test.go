package member

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres"
)

func TestReceiver_StreamingMustPersist(t *testing.T) {
	const streaming, waiting = "streaming", "waiting"
	type sample struct {
		after  time.Duration
		pid    int
		status string
	}
	const ms = time.Millisecond
	for _, tc := range []struct {
		name    string
		samples []sample
		want    []bool
	}{
		{"stable receiver", []sample{{0, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, streaming}}, []bool{false, true, true}},
		{"connecting, from PostgreSQL 19", []sample{{0, 7, "connecting"}, {600 * ms, 7, "connecting"}}, []bool{false, false}},
		{"new receiver", []sample{{0, 7, streaming}, {10 * ms, 7, streaming}}, []bool{false, false}},
		{"another process each time", []sample{{0, 7, streaming}, {100 * ms, 8, streaming}, {100 * ms, 9, streaming}}, []bool{false, false, false}},
		{"none in between", []sample{{0, 7, streaming}, {100 * ms, 0, ""}, {100 * ms, 7, streaming}}, []bool{false, false, false}},
		{
			"the same process restarts streaming repeatedly",
			[]sample{{0, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, waiting}, {100 * ms, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, waiting}, {100 * ms, 7, streaming}},
			[]bool{false, true, false, false, false, false, false},
		},
		{
			"the same process on the next timeline",
			[]sample{{0, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, waiting}, {100 * ms, 7, streaming}, {600 * ms, 7, streaming}},
			[]bool{false, true, false, false, true},
		},
		{"one that was seen before it streamed", []sample{{0, 7, "starting"}, {100 * ms, 7, "starting"}, {100 * ms, 7, streaming}, {100 * ms, 7, streaming}}, []bool{false, false, false, true}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var r receiver
			var got []bool
			now := time.Hour
			for _, l := range tc.samples {
				now += l.after
				var w *postgres.WalReceiver
				if l.pid != 0 {
					w = &postgres.WalReceiver{PID: l.pid, Status: l.status}
				}
				got = append(got, r.observe(w, now))
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("got %v, want %v", got, tc.want)
			}
		})
	}
}

func TestCatchUp_EndsAtUpstreamsFirstPosition(t *testing.T) {
	var c catchUp
	for _, step := range []struct {
		what               string
		received, upstream pgstate.LSN
		want               bool
	}{
		{"before the first message", 0, 0, true},
		{"behind", 150, 200, true},
		{"at the first position, although the upstream has advanced", 200, 300, false},
	} {
		o := &postgres.Observation{
			ReceiveLSN: step.received, ReplayLSN: 100, CheckpointerPID: 1,
			WalReceiver: &postgres.WalReceiver{LatestEndLSN: step.upstream},
		}
		if got := c.observe(o, true, false); got != step.want {
			t.Errorf("%s: got restarted %t", step.what, got)
		}
	}
}
