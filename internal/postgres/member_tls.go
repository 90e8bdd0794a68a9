package postgres

import (
	"cmp"
	"context"
	"maps"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// credentialsFor returns cred for a connection to src. A remote cluster with its own CA would reject the member's
// certificate in the handshake, and its certificate cannot be verified. It proves its identity by the role's password
// instead, through SCRAM with channel binding.
func (c *connector) credentialsFor(src Source, cred Credentials) Credentials {
	if src.Name != pgstate.RemoteCluster || c.opt.ExternalCA == nil || !c.opt.ExternalCA() {
		return c.withMemberCA(c.withAuthPolicy(cred))
	}
	cred.Extra = map[string]string{"sslmode": "require", "channel_binding": "require", "require_auth": noClearText}
	return cred
}

// withMemberCA returns cred for a connection to another member, whose certificate is verified against
// Options.MemberCAFile. The role's own sslmode and sslrootcert take precedence. Local connections are not verified, so
// the agent can still observe a server whose certificate has expired.
func (c *connector) withMemberCA(cred Credentials) Credentials {
	mode := cmp.Or(cred.Extra["sslmode"], "verify-ca")
	if c.opt.MemberCAFile == "" || !strings.HasPrefix(mode, "verify-") {
		return cred
	}
	extra := map[string]string{}
	maps.Copy(extra, cred.Extra)
	extra["sslmode"], extra["sslrootcert"] = mode, cmp.Or(extra["sslrootcert"], c.opt.MemberCAFile)
	cred.Extra = extra
	return cred
}

// ReloadCertificate makes the running server read its certificate files again.
func (s *Status) ReloadCertificate(ctx context.Context) error {
	var signaled bool
	return s.queryRow(ctx, "SELECT pg_catalog.pg_reload_conf()", &signaled)
}

// ChangedTLSFile returns a certificate, key or CRL file that changed after the server loaded it, or "". Renewal tools
// do not notify PostgreSQL, which would keep serving the old certificate past its expiry.
func (c *Checks) ChangedTLSFile(ctx context.Context) (string, error) {
	var loaded time.Time
	var files []string
	err := c.status.queryRow(ctx,
		`SELECT pg_catalog.pg_conf_load_time(), ARRAY(SELECT setting FROM pg_catalog.pg_settings WHERE setting <> ''
		AND name IN ('ssl_cert_file', 'ssl_key_file', 'ssl_ca_file', 'ssl_crl_file') AND pg_catalog.current_setting('ssl') = 'on')`, &loaded, &files)
	for _, file := range files {
		if !filepath.IsAbs(file) {
			file = c.Data.Path(file)
		}
		var st unix.Stat_t
		if unix.Stat(file, &st) != nil {
			continue
		}
		// Use ctime, because copying can preserve mtime. A ctime in the future means that the clock was set back.
		if changed := time.Unix(st.Ctim.Unix()); changed.After(loaded) && changed.Before(time.Now()) {
			return file, nil
		}
	}
	return "", err
}
