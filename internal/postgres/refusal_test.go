package postgres

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// A server that rejects all logins is still running and has a WAL position.
func TestObserveOrRead_UsesFilesWhenLoginFails(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	a.sql("CREATE TABLE written AS SELECT generate_series(1, 10000)")
	end, err := election.ParseLSN(a.sql("SELECT pg_current_wal_flush_lsn()"))
	if err != nil {
		t.Fatal(err)
	}
	b.waitFor("all WAL", func(o Observation) bool { return o.ReplayLSN >= end })
	a.sql("ALTER ROLE postgres NOLOGIN")
	for _, n := range []*node{a, b} {
		want := map[*node]election.Role{a: election.RolePrimary, b: election.RoleStandby}[n]
		pgtest.Wait(t, n.opt.Name+" refuses", func() (bool, string) {
			n.obs.drop()
			o, err := n.Observe(t.Context())
			why, refused := Refusal(err)
			return refused && strings.Contains(why, "not permitted to log in"), why + o.Role.String()
		})
		// The second call continues from the end of the WAL that the first one found.
		for range 2 {
			o, err := n.ObserveOrRead(t.Context())
			if err != nil || o.Role != want || o.Timeline != 1 || max(o.FlushLSN, o.ReplayLSN) < end || o.SystemID == 0 {
				t.Errorf("%s: %+v, %v; want %s at %s or later", n.opt.Name, o, err, want, end)
			}
		}
	}
	if d, err := b.CanFollow(t.Context(), a.source()); err != nil || d.Verdict != VerdictStreamable {
		t.Errorf("%+v, %v", d, err)
	}
}
