package server

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

func TestRetentionProblems_NameAmountAndConsumer(t *testing.T) {
	const mb, end = 1 << 20, 10 << 30
	for _, c := range []struct {
		name, slot     string
		retained, free pgstate.LSN
		leads, active  bool
		want           string
		severity       problem.Severity
	}{
		{"little for the volume", "b_1", 200 * mb, 801 * mb, true, false, "", ""},
		{"much for the volume", "b_1", 200 * mb, 799 * mb, true, false, "more than 128 MB of WAL for member b-1", problem.Warning},
		{"on a standby", "b_1", 200 * mb, 799 * mb, false, false, "for member b-1", problem.Warning},
		{"connected but stalled", "b_1", 200 * mb, 300 * mb, true, true, "for member b-1", problem.Warning},
		{"large volume", "b_1", 3 << 30, 1 << 40, true, false, "more than 2 GB of WAL for member b-1", problem.Warning},
		{"large volume of a standby", "b_1", 3 << 30, 1 << 40, false, false, "", ""},
		{"left on a former primary", "barman", 3 << 30, 1 << 40, false, false, "pg_drop_replication_slot('barman')", problem.Warning},
		{"in use", "barman", 3 << 30, 1 << 40, true, true, "", ""},
		{"about to fill the volume", "barman", 200 * mb, 199 * mb, true, false, "slot barman", problem.Critical},
	} {
		var v election.View
		v.Store.Cluster.Members = []election.Member{{Name: "b-1"}}
		if c.leads {
			v.LeaderLease.Revision = 7
		}
		v.Local = election.Local{
			LSN: end, Redo: end, WALSpace: pgstate.WALSpace{FullAt: end + c.free, Segment: 16 * mb},
			Slots: []pgstate.Slot{{Name: c.slot, Physical: true, Active: c.active, RestartLSN: end - c.retained}},
		}
		got := retentionProblems(&v)
		if (len(got) == 0) != (c.want == "") || len(got) > 0 && (!strings.Contains(got[0].String(), c.want) ||
			got[0].Severity != c.severity || got[0].Fields["retained_bytes"] != float64(c.retained)) {
			t.Errorf("%s: got %+v, want %q", c.name, got, c.want)
		}
	}
}
