package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// A switchover from a Patroni leader need not wait for its server to restart.
func TestVacancyProven_PatroniSteppedDown(t *testing.T) {
	for _, tc := range []struct {
		name   string
		role   pgstate.Role
		leader string      // the leader that a switchover names
		ahead  pgstate.LSN // relative to this member's position
		proven bool
	}{
		{"its server is down and this member has all WAL", pgstate.RoleStandby, "c", 0, true},
		{"it wrote more than this member has", pgstate.RoleStandby, "c", 1, false},
		{"no switchover was requested", pgstate.RoleStandby, "", 0, false},
		{"the switchover names another leader", pgstate.RoleStandby, "a", 0, false},
		{"no response", pgstate.RoleUnknown, "c", 0, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := vacant()
			setMember(&v, "c", func(m *Member) { m.PghaVersion = "" })
			v.Store.Vacancy = Vacancy{Since: testNow - time.Second, Revision: v.Store.Cluster.LeaderEpoch.ModRevision + 1, Lease: 11, LeaseExpired: pgstate.No, Patroni: "c"}
			v.Store.Cluster.Failover = FailoverRequest{Leader: tc.leader}
			v.Store.Cluster.Status.Optime = v.Local.LSN + tc.ahead
			v.Probes.StartedAt = max(v.Probes.StartedAt, v.Store.Vacancy.Since)
			setProbe(&v, "c", func(p *Probe) { *p = Probe{Name: "c", Role: tc.role} })
			if got := vacancyProven(&v); got != tc.proven {
				t.Errorf("proven %t: %q", got, vacancyUnproven(&v))
			}
			if refused := acquireViolation(&v); (refused == "") != tc.proven {
				t.Errorf("guard violation: %q", refused)
			}
		})
	}
}
