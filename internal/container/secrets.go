package container

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/profile"
)

// defaultScope is the scope of the image's file.
const defaultScope = "main"

// derivation holds what is known about the secret that derives from the superuser's password.
type derivation struct {
	// password is empty if nothing may be derived.
	password string
	// weakness is why the password must not lead to a cluster secret, or "".
	weakness string
	// inUse is set if this member has data that it has run with the saved secret, and outdated if that secret follows
	// from another password.
	inUse, outdated bool
}

// derive returns the derived secret. A member that has data keeps the one that it has saved: if the secret followed a
// new password, the members would no longer accept each other.
func (r *resolver) derive() string {
	if r.DerivedSecret != "" {
		return r.DerivedSecret
	}
	saved := r.saved(derivedSecretFile)
	if saved != "" && r.purpose == ForClient { // the function is slow on purpose
		r.DerivedSecret = saved
		return saved
	}
	d := &r.derivation
	password := strings.TrimRight(string(textfile.Decode([]byte(d.password))), "\r\n") // as pgha-agent tls secret does
	d.weakness = weaknessOf(password)
	d.inUse = saved != "" && (r.purpose == ForEtcd || r.hasData())
	r.DerivedSecret = pki.SecretFromPassword(password, cmp.Or(r.given("scope"), defaultScope))
	if d.inUse && saved != r.DerivedSecret {
		d.outdated = true
		r.DerivedSecret = saved
		r.Warnings = append(r.Warnings, "the superuser password has changed, but this member's secrets are still derived "+
			"from the first one, and a new member cannot derive them: set PGHA_CLUSTER_SECRET, "+
			"PATRONI_REPLICATION_PASSWORD and PATRONI_RESTAPI_PASSWORD as described in "+
			"/usr/share/doc/pgha/docs/reference/container-image.md")
	}
	return r.DerivedSecret
}

func weaknessOf(password string) string {
	switch {
	case pki.Guessable(password):
		return fmt.Sprintf("the password is too weak for a cluster secret, which needs %d random characters",
			pki.MinSecretLength)
	case strings.TrimSpace(password) != password:
		return "the password begins or ends with white space, which changes the secret"
	}
	return ""
}

// setClusterSecret provides the secret for a section pgha.tls that has neither a secret nor a certificate. A file
// without the section, such as Patroni's, keeps its meaning.
func (r *resolver) setClusterSecret() error {
	given := slices.ContainsFunc([]string{"pgha.tls.secret", "pgha.tls.secret_file", "pgha.tls.cert_file"}, r.isSet)
	if given || !r.file.Has("pgha.tls") || r.derivation.password == "" {
		return nil
	}
	derived := r.derive()
	d := r.derivation
	r.RandomSecret = r.saved(RandomSecretFile)
	switch {
	case r.RandomSecret != "", d.weakness == "", d.outdated:
	case d.inUse:
		r.Warnings = append(r.Warnings, d.weakness+", but this member already uses it: rotate PGHA_CLUSTER_SECRET")
	case r.purpose != ForAgent || r.HasSeeds || r.HasExternalStore:
		// Anybody who connects could test guesses of the password against the certificate.
		return fmt.Errorf("%s. Use a random POSTGRES_PASSWORD (openssl rand -hex 24), or set PGHA_CLUSTER_SECRET on all "+
			"members: to the file pgdata.pgha/%s of a running one, or else to the output of pgha-agent tls secret",
			d.weakness, RandomSecretFile)
	default:
		r.RandomSecret = pki.NewSecret()
	}
	r.Env["PGHA_CLUSTER_SECRET"] = cmp.Or(r.RandomSecret, derived)
	return nil
}

// setDerivedPasswords completes the accounts for replication and for the REST API.
func (r *resolver) setDerivedPasswords() {
	const replication, api = "postgresql.authentication.replication", "restapi.authentication"
	// A role that the file names without a password logs in by other means, such as a certificate.
	if !r.file.IsSet(replication + ".username") {
		r.derivePassword(replication, "PATRONI_REPLICATION_PASSWORD", profile.ContainerReplication)
	}
	r.ReplicationRole = r.given(replication + ".username")
	if r.isSet(replication+".password") || r.Env["PATRONI_REPLICATION_PASSWORD"] != "" {
		r.ReplicationRole = r.setDefault(replication+".username", "PATRONI_REPLICATION_USERNAME", profile.ReplicationRole)
	}

	r.derivePassword(api, "PATRONI_RESTAPI_PASSWORD", profile.ContainerRESTAPI)
	switch {
	case r.isSet(api+".password") || r.Env["PATRONI_RESTAPI_PASSWORD"] != "":
		r.setDefault(api+".username", "PATRONI_RESTAPI_USERNAME", profile.RESTAPIUser)
	case !r.file.Has("pgha.tls"):
		r.Warnings = append(r.Warnings, "the REST API has no authentication, so any client of port 8008 can request a "+
			"switchover: set PATRONI_RESTAPI_USERNAME and PATRONI_RESTAPI_PASSWORD")
	}
}

// derivePassword sets the password of an account that has none. It reveals no other secret.
func (r *resolver) derivePassword(account, variable, label string) {
	if r.derivation.password != "" && !r.isSet(account+".password") {
		r.Env[variable] = profile.ContainerPassword(r.derive(), label)
	}
}
