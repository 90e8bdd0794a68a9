//go:build kube

package kube_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// secretKey returns a key of a Secret, after the members have created and filled that Secret.
func (r *release) secretKey(name, key string) string {
	var secret corev1.Secret
	r.waitFor("Secret "+name, func() error {
		if err := r.api.get(r.path("secrets/"+name), &secret); err != nil || len(secret.Data) > 0 {
			return err
		}
		return errors.New("it is empty")
	})
	return string(secret.Data[key])
}

// waitForLogin waits until the URI in a role's Secret leads to the single row that init_sql inserted.
func (r *release) waitForLogin(secret string) {
	r.t.Helper()
	r.waitFor("a login with Secret "+secret, func() error {
		uri := r.secretKey(secret, "uri")
		if uri == "" {
			return fmt.Errorf("Secret %s is empty", secret)
		}
		// An application would mount the key ca.crt at the path that the URI names.
		const script = `printf %s "$1" >/run/postgresql/role-ca.crt && psql -XAtwc "SELECT count(*) FROM items" "$2"`
		verified := strings.Replace(uri, "verify-full&sslrootcert=/etc/pgha/", "verify-full&sslrootcert=/run/postgresql/role-", 1)
		if verified == uri {
			return fmt.Errorf("the URI of Secret %s does not verify the server", secret)
		}
		out, err := r.exec(r.primary(), "sh", "-c", script, "sh", r.secretKey(secret, "ca.crt"), verified)
		if strings.TrimSpace(out) != "1" {
			return fmt.Errorf("got %q, %w", out, err)
		}
		return nil
	})
}

func TestKubeRoles_SecretsAndRotation(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "roles")
	const secret = "shop-owner.pg.credentials.postgresql.acid.zalan.do"
	r.install(`
roles: [{name: shop_owner, password: generate}]
databases: [{name: shop, owner: shop_owner, extensions: [pg_trgm], init_sql: "CREATE TABLE items (); INSERT INTO items DEFAULT VALUES"}]
roleSecrets: {name: "{role}.pg.credentials.postgresql.acid.zalan.do"}`)
	r.waitHealthy(3)
	r.waitForLogin(secret)
	r.waitForQuorumMode()

	old, password := r.primary(), r.secretKey(secret, "password")
	r.must(r.exec(old, "pghactl", "switchover", "--force"))
	r.waitForNewPrimary(old)
	r.waitHealthy(3)
	primary := r.primary()
	r.must(r.exec(primary, "pghactl", "apply", "--dry-run", "-f", "/etc/pgha/declaration.yml"))
	if r.secretKey(secret, "password") != password {
		t.Error("the new leader changed the password")
	}

	for _, tt := range [][3]string{
		{"shop_owner", secret, "password"},
		{"postgres", "pg-pgha-credentials", "superuser"},
		{"replicator", "pg-pgha-credentials", "standby"},
		{"--restapi", "pg-pgha-credentials", "restapi"},
	} {
		before := r.secretKey(tt[1], tt[2])
		r.must(r.exec(primary, "pghactl", "rotate-password", tt[0], "--force"))
		if r.secretKey(tt[1], tt[2]) == before {
			t.Errorf("rotating %s did not change the key %s of Secret %s", tt[0], tt[2], tt[1])
		}
	}
	r.waitForLogin(secret)
	// A member without data can only clone with the new password.
	r.loseVolume(old.Name)
	r.waitHealthy(3)
	if now := r.primary(); now.UID != primary.UID {
		t.Errorf("the primary moved from %s to %s", primary.Name, now.Name)
	}
}
