package config

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
)

// Enabled reports whether a secret or a certificate is configured.
func (t TLS) Enabled() bool { return t.Secret.IsSet() || t.SecretFile != "" || t.CertFile != "" }

// Required reports whether the members refuse each other's connections without TLS.
func (t TLS) Required() bool { return t.Enabled() && t.Mode != TLSPermissive }

// ForPostgreSQL reports whether PostgreSQL uses the member's certificate.
func (t TLS) ForPostgreSQL() bool { return t.Enabled() && firstOf(true, t.PostgreSQL) }

// StoreUsesTLS reports whether connections to the consensus store use the member's certificate.
func (c *Config) StoreUsesTLS() bool {
	return c.Pgha.TLS.Enabled() && firstOf(c.Pgha.Etcd.Enabled || len(c.Pgha.Etcd.Seeds) > 0, c.Pgha.TLS.Etcd)
}

// APIScheme returns the scheme of the member's api_url.
func (c *Config) APIScheme() string {
	if c.RestAPI.TLS() || c.Pgha.TLS.Required() {
		return "https"
	}
	return "http"
}

// Identity loads the member's certificate. It returns nil if pgha.tls is not set, and a *pki.Error for unusable files.
func (c *Config) Identity() (*pki.Identity, error) {
	t := c.Pgha.TLS
	if !t.Enabled() {
		return nil, nil //nolint:nilnil // the methods that callers need accept nil
	}
	hostname, _ := os.Hostname() // an empty name is skipped
	hosts := slices.Concat(t.Hosts, []string{hostname, "localhost", "127.0.0.1", "::1"})
	for _, address := range []string{
		c.RestAPI.ConnectAddress, c.PostgreSQL.ConnectAddress, c.PostgreSQL.ProxyAddress,
		c.Pgha.Etcd.AdvertiseClient, c.Pgha.Etcd.AdvertisePeer,
	} {
		if host, _, err := SplitHostPort(address, 0); err == nil {
			hosts = append(hosts, host)
		}
	}
	return pki.Load(pki.Options{
		Secret: t.Secret.Reveal(), SecretFile: t.SecretFile, Name: c.Name, Hosts: hosts,
		CAFile: t.CAFile, CertFile: t.CertFile, KeyFile: t.KeyFile, MemberName: t.MemberName,
		Permissive: t.Mode == TLSPermissive,
	})
}

func (c *Config) completeTLS() {
	if c.Pgha.TLS.Enabled() && c.Pgha.StateDir != "" {
		c.Pgha.TLS.Dir = filepath.Join(c.Pgha.StateDir, "tls")
	}
	if !c.requiresMemberCertificates() {
		return
	}
	file, roles := filepath.Join(c.Pgha.TLS.Dir, pki.MemberFileName), &c.PostgreSQL.Authentication
	for _, role := range []*User{&roles.Superuser, &roles.Replication, &roles.Rewind} {
		if role.SSLCert+role.SSLKey == "" {
			role.SSLCert, role.SSLKey = file, file
		}
	}
}

// requiresMemberCertificates reports whether this file's pg_hba requires a certificate for replication, and the role
// has no other than the member's. The server then accepts the members' certificates, and the members present them.
func (c *Config) requiresMemberCertificates() bool {
	t := c.Pgha.TLS
	certificate := c.PostgreSQL.Authentication.Replication.SSLCert
	hasOwnCertificate := certificate != "" && certificate != filepath.Join(t.Dir, pki.MemberFileName)
	if !t.ForPostgreSQL() || t.Dir == "" || hasOwnCertificate {
		return false
	}
	return slices.ContainsFunc(c.HBALines(), func(line string) bool {
		fields := strings.Fields(line)
		return len(fields) > 1 && fields[1] == "replication" && slices.Contains(fields, "clientcert=verify-ca")
	})
}

// tlsParameters returns the PostgreSQL parameters that pgha.tls sets.
func tlsParameters(t TLS) map[string]string {
	if !t.ForPostgreSQL() {
		return nil
	}
	file := filepath.Join(t.Dir, pki.MemberFileName)
	return map[string]string{"ssl": "on", "ssl_cert_file": file, "ssl_key_file": file}
}

const wantOwnPostgresTLS = "remove it, or set pgha.tls.postgresql to false to configure PostgreSQL's TLS yourself"

// tls applies the parameters of pgha.tls. A conflict in the local file is an error of the validator.
func (m *merger) tls(e *EffectivePostgres, local *Config) {
	set := tlsParameters(local.Pgha.TLS)
	if _, ownCA := local.PostgreSQL.Parameters["ssl_ca_file"]; !ownCA && local.requiresMemberCertificates() {
		set["ssl_ca_file"] = filepath.Join(local.Pgha.TLS.Dir, pki.CAFileName)
	}
	for _, name := range sortedKeys(set) {
		if _, given := m.dyn.Parameters[name]; given && name != "ssl" {
			m.warn("postgresql.parameters."+name, "ignored in /config, because pgha.tls sets it: "+wantOwnPostgresTLS)
		}
		e.Parameters[name] = set[name]
	}
}

func (v *validator) tls() {
	const section = "pgha.tls"
	t := v.c.Pgha.TLS
	secret, own := t.Secret.IsSet() || t.SecretFile != "", t.CAFile+t.CertFile+t.KeyFile+t.MemberName != ""
	switch {
	case secret && own, t.Secret.IsSet() && t.SecretFile != "":
		v.wrong(section,
			"set only one of secret, secret_file and own certificates (ca_file, cert_file, key_file, member_name)")
	case own:
		v.ownCertificates(t)
	case !secret && v.origin(section) != "":
		v.missing(section+".secret_file", "the path of the cluster secret; or set secret, or own certificates")
	}
	if v.c.Pgha.MemberHBA && !t.ForPostgreSQL() {
		v.bad("pgha.member_hba", "true", "its rules require the members' certificates: set pgha.tls, or remove it")
	}
	if t.Enabled() && v.c.Pgha.Etcd.Enabled && !v.c.StoreUsesTLS() {
		v.bad(section+".etcd", "false", "expected true, because the embedded etcd uses pgha.tls")
	}
	for _, name := range sortedKeys(tlsParameters(t)) {
		value, given := v.c.PostgreSQL.Parameters[name]
		if given && (name != "ssl" || !slices.Contains([]string{"on", "true"}, strings.ToLower(value))) {
			v.bad("postgresql.parameters."+name, value, "pgha.tls sets this parameter: "+wantOwnPostgresTLS)
		}
	}
}

func (v *validator) ownCertificates(t TLS) {
	for _, s := range [][3]string{
		{"ca_file", t.CAFile, "the certificate of the CA that issues the members' certificates"},
		{"cert_file", t.CertFile, "this member's certificate"},
		{"key_file", t.KeyFile, "the private key of pgha.tls.cert_file"},
		{"member_name", t.MemberName, "a DNS name that the certificates of all members list, and no other certificate"},
	} {
		if s[1] == "" {
			v.missing("pgha.tls."+s[0], s[2])
		}
	}
	if t.MemberName != "" && (!pki.ValidName(t.MemberName) || strings.Contains(t.MemberName, "*")) {
		v.bad("pgha.tls.member_name", t.MemberName, "expected a DNS name, e.g. orders.db.example.com")
	}
	if len(t.Hosts) > 0 {
		v.wrong("pgha.tls.hosts", "applies only to a cluster secret: list these names in the certificate instead")
	}
}
