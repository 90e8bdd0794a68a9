package postgres

import (
	"testing"

	"go.uber.org/zap"
)

// A new member has no pg_hba.conf, and must still be able to clone with a method that /config prescribes.
func TestAuthPolicy_FollowsClusterHBA(t *testing.T) {
	for method, want := range map[string]string{"ldap": "", "scram-sha-256": "!password"} {
		s := newServer(&instance{log: zap.NewNop(), opt: Options{
			ConfigDir:  t.TempDir(),
			ClusterHBA: func() []string { return []string{"host replication standby all " + method} },
		}})
		s.now.Store(&s.opt)
		if got := s.conns.withAuthPolicy(Credentials{Username: "standby"}).Extra["require_auth"]; got != want {
			t.Errorf("%s: got require_auth %q, want %q", method, got, want)
		}
	}
}
