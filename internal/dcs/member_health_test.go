package dcs

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestMember_HealthFieldsRoundTrip(t *testing.T) {
	want := election.Member{PghaVersion: "1", Upstream: "b", Degraded: "crash_loop,disk_full", RefusesSessions: true, CrashLoop: true}
	got := DecodeMemberData(KV{Key: MemberKey("a"), Value: EncodeMember(MemberData{Member: want})})
	if got.Upstream != want.Upstream || got.Degraded != want.Degraded || !got.RefusesSessions || !got.CrashLoop {
		t.Errorf("got %+v", got)
	}
}
