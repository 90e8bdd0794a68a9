package postgres

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/textfile"
)

// The address of another member comes from the consensus store, and a different server may respond there. This file
// limits what such a server can learn.

// Values of require_auth.
const (
	noClearText = "!password"
	// AnyAuthMethod also allows clear text, for a server that has been verified in another way.
	AnyAuthMethod = "password,md5,scram-sha-256,gss,sspi,none"
)

// withAuthPolicy returns cred with the default of require_auth: the password is never sent in clear text, unless the
// role's own sslmode verifies the server or pg_hba.conf has a method for this role that needs it.
func (c *connector) withAuthPolicy(cred Credentials) Credentials {
	if cred.Extra["require_auth"] != "" || strings.HasPrefix(cred.Extra["sslmode"], "verify-") {
		return cred
	}
	file, _ := os.ReadFile(c.hbaFile()) // a member without data has none
	lines := append(strings.Split(string(file), "\n"), c.now.Load().ConfiguredHBA...)
	if c.opt.ClusterHBA != nil {
		lines = append(lines, c.opt.ClusterHBA()...)
	}
	if usesClearText(lines, cred.Username) {
		return cred
	}
	return withKeyword(cred, "require_auth", noClearText)
}

func withKeyword(cred Credentials, keyword, value string) Credentials {
	extra := map[string]string{}
	maps.Copy(extra, cred.Extra)
	extra[keyword] = value
	cred.Extra = extra
	return cred
}

// usesClearText reports whether a line of pg_hba.conf may make a server request the role's password in clear text.
// Groups, patterns and included files are not resolved, and count as a match.
func usesClearText(lines []string, role string) bool {
	clearText := func(field string) bool {
		return slices.Contains([]string{"password", "ldap", "pam", "radius", "bsd"}, field)
	}
	matches := func(user string) bool {
		return user == "all" || user == role || strings.IndexAny(user, "+@/") == 0
	}
	for _, line := range lines {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(strings.NewReplacer(`"`, "", ", ", ",").Replace(line))
		includes := len(fields) > 1 && strings.HasPrefix(fields[0], "include")
		inClearText := len(fields) > 4 && strings.HasPrefix(fields[0], "host") &&
			slices.ContainsFunc(fields[4:], clearText)
		if includes || inClearText && slices.ContainsFunc(strings.Split(fields[2], ","), matches) {
			return true
		}
	}
	return false
}

// withoutGSS replaces required GSSAPI encryption, which the driver does not support, by required TLS.
func withoutGSS(cred Credentials) Credentials {
	mode := cred.Extra["sslmode"]
	if cred.Extra["gssencmode"] != "require" || strings.HasPrefix(mode, "verify-") {
		return cred
	}
	return withKeyword(cred, "sslmode", "require")
}

// TrustMembers makes cfg verify that a server is a member, and present this process's certificate, as the agents do.
// It has no effect if members is nil. Unix sockets are left as they are.
func TrustMembers(cfg *pgconn.Config, members *tls.Config) {
	if members == nil {
		return
	}
	var attempts []*pgconn.FallbackConfig
	for _, a := range append([]*pgconn.FallbackConfig{{Host: cfg.Host, Port: cfg.Port}}, cfg.Fallbacks...) {
		secure := pgconn.FallbackConfig{Host: a.Host, Port: a.Port}
		if !strings.HasPrefix(a.Host, "/") {
			secure.TLSConfig = members
		}
		if !slices.ContainsFunc(attempts, func(known *pgconn.FallbackConfig) bool { return *known == secure }) {
			attempts = append(attempts, &secure)
		}
	}
	cfg.TLSConfig, cfg.Fallbacks = attempts[0].TLSConfig, attempts[1:]
}

// protect applies the role's protections to a connection to another member. They do not apply to the local server,
// whose Unix socket cannot provide them.
func protect(cfg *pgconn.Config, cred Credentials) error {
	cfg.ChannelBinding = cmp.Or(cred.Extra["channel_binding"], "prefer")
	cfg.RequireAuth = cmp.Or(cred.Extra["require_auth"], AnyAuthMethod) // withAuthPolicy has allowed clear text
	lists, err := readRevocationLists(cred.Extra["sslcrl"], cred.Extra["sslcrldir"])
	if err != nil || len(lists) == 0 {
		return err
	}
	configs := []*tls.Config{cfg.TLSConfig}
	for _, fallback := range cfg.Fallbacks {
		configs = append(configs, fallback.TLSConfig)
	}
	for _, c := range configs {
		if c != nil {
			c.VerifyConnection = func(state tls.ConnectionState) error {
				return checkRevoked(state.PeerCertificates, lists)
			}
		}
	}
	return nil
}

var hashedCRLName = regexp.MustCompile(`\.r\d+$`) // the names that openssl rehash creates

// readRevocationLists reads the PEM files that sslcrl and sslcrldir name. Like libpq, it ignores a missing file.
func readRevocationLists(file, dir string) (lists []*x509.RevocationList, err error) {
	var paths []string
	if file != "" {
		paths = append(paths, file)
	}
	if dir != "" {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("could not read sslcrldir: %w", err)
		}
		for _, e := range entries {
			if hashedCRLName.MatchString(e.Name()) {
				paths = append(paths, filepath.Join(dir, e.Name()))
			}
		}
	}
	for _, path := range paths {
		data, err := textfile.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("could not read the certificate revocation list: %w", err)
		}
		for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
			if block.Type != "X509 CRL" {
				continue
			}
			list, err := parseRevocationList(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("could not parse the certificate revocation list %s: %w", path, err)
			}
			lists = append(lists, list)
		}
	}
	return lists, nil
}

// parseRevocationList also accepts version 1, which openssl ca writes unless it has a crlnumber file.
func parseRevocationList(der []byte) (*x509.RevocationList, error) {
	var signed struct {
		List struct {
			Version    int `asn1:"optional,default:0"`
			Algorithm  pkix.AlgorithmIdentifier
			Issuer     asn1.RawValue
			ThisUpdate time.Time
			NextUpdate time.Time                 `asn1:"optional"`
			Revoked    []pkix.RevokedCertificate `asn1:"optional"`
		}
	}
	if _, err := asn1.Unmarshal(der, &signed); err != nil {
		return nil, err
	}
	list := &x509.RevocationList{RawIssuer: signed.List.Issuer.FullBytes}
	for _, r := range signed.List.Revoked {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: r.SerialNumber})
	}
	return list, nil
}

// checkRevoked returns an error if a list revokes a certificate of the chain. The lists are local files, so their
// signatures are not verified.
func checkRevoked(chain []*x509.Certificate, lists []*x509.RevocationList) error {
	for _, cert := range chain {
		revokes := func(e x509.RevocationListEntry) bool { return e.SerialNumber.Cmp(cert.SerialNumber) == 0 }
		for _, list := range lists {
			if bytes.Equal(list.RawIssuer, cert.RawIssuer) &&
				slices.ContainsFunc(list.RevokedCertificateEntries, revokes) {
				return fmt.Errorf("the server's certificate %q has been revoked", cert.Subject)
			}
		}
	}
	return nil
}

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
