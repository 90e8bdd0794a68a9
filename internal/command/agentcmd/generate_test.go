package agentcmd

import (
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
)

func TestConfigFor_IsClosedAndKeepsOwnCertificate(t *testing.T) {
	seen := map[string]bool{}
	for _, ssl := range []string{"", "off", "on"} { // "" is the sample
		r := &postgres.Running{Superuser: "postgres", DataDir: "/data/pg", Port: "5432", ListenAddresses: "*", HBAMethod: "md5"}
		if ssl != "" {
			r.Settings = map[string]string{"ssl": ssl, "ssl_cert_file": "/etc/own.crt"}
		}
		text, err := configFor(r, ssl == "")
		if err != nil {
			t.Fatal(err)
		}
		c, err := config.Parse("generated.yml", text, nil)
		if err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		if identity, err := c.Identity(); !identity.Required() || c.Pgha.TLS.ForPostgreSQL() == (ssl == "on") {
			t.Errorf("ssl = %q: wrong pgha.tls (%v):\n%s", ssl, err, text)
		}
		for _, secret := range []string{c.RestAPI.Authentication.Password.Reveal(), c.Pgha.TLS.Secret.Reveal()} {
			if len(secret) < 24 || seen[secret] {
				t.Errorf("ssl = %q: %q is not a new random secret", ssl, secret)
			}
			seen[secret] = true
		}
	}
}
