package postgres

import (
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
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

func TestCredentialsFor_ExternalCAAppliesOnlyToRemoteCluster(t *testing.T) {
	external := true
	s := newServer(&instance{log: zap.NewNop(), opt: Options{
		ConfigDir: t.TempDir(), MemberCAFile: "ca.crt", ExternalCA: func() bool { return external },
	}})
	s.now.Store(&s.opt)
	protection := func(source string) [3]string {
		got := s.conns.credentialsFor(Source{Name: source}, Credentials{Extra: map[string]string{"sslcert": "member.pem"}}).Extra
		return [3]string{got["sslmode"], got["sslcert"], got["channel_binding"]}
	}
	verified := [3]string{"verify-ca", "member.pem", ""}
	if got := protection(pgstate.RemoteCluster); got != [3]string{"require", "", "require"} {
		t.Errorf("remote cluster: got %q", got)
	}
	if got := protection("b"); got != verified {
		t.Errorf("member: got %q", got)
	}
	external = false
	if got := protection(pgstate.RemoteCluster); got != verified {
		t.Errorf("remote cluster with the members' CA: got %q", got)
	}
}
