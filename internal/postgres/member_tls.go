package postgres

import (
	"cmp"
	"context"
	"maps"
	"strings"
)

// withMemberCA returns cred for a connection to another member, whose certificate is verified against
// Options.MemberCAFile. The role's own sslmode and sslrootcert take precedence. Local connections are not verified, so
// the agent can still observe a server whose certificate has expired.
func (s *Server) withMemberCA(cred Credentials) Credentials {
	mode := cmp.Or(cred.Extra["sslmode"], "verify-ca")
	if s.opt.MemberCAFile == "" || !strings.HasPrefix(mode, "verify-") {
		return cred
	}
	extra := map[string]string{}
	maps.Copy(extra, cred.Extra)
	extra["sslmode"], extra["sslrootcert"] = mode, cmp.Or(extra["sslrootcert"], s.opt.MemberCAFile)
	cred.Extra = extra
	return cred
}

// ReloadCertificate makes the running server read its certificate files again.
func (s *Server) ReloadCertificate(ctx context.Context) error {
	var signaled bool
	return s.queryRow(ctx, "SELECT pg_catalog.pg_reload_conf()", &signaled)
}
