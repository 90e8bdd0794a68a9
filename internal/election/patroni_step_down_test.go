package election

import (
	"testing"
	"time"
)

// TestAPatroniThatMadeWayIsBelieved before its server runs again: a switchover need not wait for that.
func TestAPatroniThatMadeWayIsBelieved(t *testing.T) {
	for _, tc := range []struct {
		name   string
		role   Role
		asked  string // the leader that a switchover names
		ahead  LSN    // of what this member has
		proven bool
	}{
		{"its server is down, and this member has everything", RoleStandby, "c", 0, true},
		{"it wrote more than this member has", RoleStandby, "c", 1, false},
		{"nobody asked it to make way", RoleStandby, "", 0, false},
		{"another was asked to", RoleStandby, "a", 0, false},
		{"it does not answer", RoleUnknown, "c", 0, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := vacant()
			setMember(&v, "c", func(m *Member) { m.PghaVersion = "" })
			v.Store.Vacancy = Vacancy{Since: testNow - time.Second, Revision: v.Store.Cluster.LeaderEpoch.ModRevision + 1, Lease: 11, LeaseGone: No, Patroni: "c"}
			v.Store.Cluster.Failover = FailoverRequest{Leader: tc.asked}
			v.Store.Cluster.Status.Optime = v.Local.LSN + tc.ahead
			v.Probes.StartedAt = max(v.Probes.StartedAt, v.Store.Vacancy.Since)
			setProbe(&v, "c", func(p *Probe) { *p = Probe{Name: "c", Role: tc.role} })
			if got := vacancyProven(&v); got != tc.proven {
				t.Errorf("proven %t: %q", got, vacancyUnproven(&v))
			}
			if refused := acquireViolation(&v); (refused == "") != tc.proven {
				t.Errorf("the guard says %q", refused)
			}
		})
	}
}
