package member

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

func sender(name string, lsn pgstate.LSN) postgres.WalSender {
	return postgres.WalSender{PID: int(name[0]), ApplicationName: name, State: "streaming", FlushLSN: lsn, SentLSN: lsn}
}

// PostgreSQL keeps the WAL sender of a dead host for a minute. Commits must not wait that long.
func TestReplicas_IgnoreStaleWALSender(t *testing.T) {
	var r replicas
	names := func(list []election.Walsender) (out []string) {
		for _, w := range list {
			out = append(out, w.Name)
		}
		return out
	}
	dead, live := sender("b", 100), sender("c", 100)
	dead.SentLSN = 200
	observe := func(now election.Instant) []string {
		live.ReplyTime = time.Unix(0, int64(now))
		got, _ := r.observe(&postgres.Observation{Role: pgstate.RolePrimary, Replication: []postgres.WalSender{dead, live}}, now)
		return names(got)
	}
	if diff := cmp.Diff([]string{"b", "c"}, observe(time.Second)); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"b", "c"}, observe(time.Second+staleReply)); diff != "" {
		t.Errorf("left out too early: %s", diff)
	}
	if diff := cmp.Diff([]string{"c"}, observe(2*time.Second+staleReply)); diff != "" {
		t.Errorf("the stale WAL sender counts: %s", diff)
	}
	dead.SentLSN = dead.FlushLSN
	if diff := cmp.Diff([]string{"b", "c"}, observe(time.Hour)); diff != "" {
		t.Errorf("a standby that has nothing to confirm was left out: %s", diff)
	}
	r.observe(&postgres.Observation{Role: pgstate.RolePrimary}, 2*time.Hour)
	_, streamed := r.observe(&postgres.Observation{Role: pgstate.RolePrimary}, 3*time.Hour)
	want := []election.Streamed{{Name: "b", At: 2 * time.Hour}, {Name: "c", At: 2 * time.Hour}}
	if diff := cmp.Diff(want, streamed); diff != "" {
		t.Errorf("last seen: %s", diff)
	}
}
