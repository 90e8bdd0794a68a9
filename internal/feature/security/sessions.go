package security

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/revoke"
)

const (
	// loginWindow exceeds the default authentication_timeout. A login that began before a CA was dropped can still
	// complete for that long.
	loginWindow  = 70 * time.Second
	sweepTimeout = 30 * time.Second
)

// EndRevokedSessions ends the sessions whose certificate is from a cluster secret that identity no longer has.
func EndRevokedSessions(ctx context.Context, env feature.Env, identity *pki.Identity) error {
	// With its own ssl_ca_file, the server may also trust the members of another cluster.
	if _, own := env.Settings().Config.PostgreSQL.Parameters["ssl_ca_file"]; own || !identity.FromSecret() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, sweepTimeout)
	defer cancel()
	conn, err := env.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // it has no transaction
	ended, err := revoke.EndSessions(ctx, conn, "starts_with(s.issuer_dn, $1) AND substr(s.issuer_dn, 5) <> ALL ($2)",
		"/CN="+pki.IssuerPrefix, identity.Issuers())
	if ended > 0 {
		env.Log.Info("ended sessions whose certificate is no longer trusted", zap.Int("sessions", ended))
	}
	return err
}
