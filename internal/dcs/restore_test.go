package dcs

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/election"
)

func TestRestore_RoundTrip(t *testing.T) {
	want := election.Restore{
		ID: 1767623400000, Member: "b", Phase: election.RestoreReady, InPlace: true, ArchiveTimeline: 4, Floor: 3,
		Plan: `{"backup":{"size_bytes":9007199254740993},"timeline":2}`, LSN: 77, LastCommit: "2026-01-05T14:30:00Z",
		Accept: true, Error: "none", ModRevision: 9, // epoch zero must not be mistaken for a missing acceptance
	}
	const golden = `{"id":1767623400000,"member":"b","phase":"ready","in_place":true,"accept_epoch":0,` +
		`"archive_timeline":4,"floor":3,"lsn":77,"last_commit":"2026-01-05T14:30:00Z","error":"none",` +
		`"plan":{"backup":{"size_bytes":9007199254740993},"timeline":2}}`
	if got := string(EncodeRestore(want)); got != golden {
		t.Errorf("got %s, want %s", got, golden)
	}
	got := Decode(Snapshot{KVs: []KV{{Key: KeyRestore, Value: []byte(golden), ModRevision: 9}}}).Restore
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("decoded restore (-want +got):\n%s", diff)
	}
}

func TestDecodeRestore_InvalidValueAuthorizesNothing(t *testing.T) {
	for _, value := range []string{"", "[]", `{"phase":"ready","accept_epoch":1}`, `{"id":1,"phase":"ready","accept_epoch":"x"}`} {
		c := election.Cluster{Restore: DecodeRestore(KV{Value: []byte(value)}), LeaderEpoch: election.LeaderEpoch{Epoch: 1}}
		if c.Restore.Accept || c.AcceptPending() {
			t.Errorf("%q counts as an accepted restore", value)
		}
	}
}
