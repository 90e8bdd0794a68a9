package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/postgres"
)

// The roles and the database that the bootstrap creates.
const (
	appUser     = "app"
	adminUser   = "admin"
	appDatabase = "app"
)

// verifierPattern matches a SCRAM verifier, which needs no quoting in post_bootstrap.
const verifierPattern = `SCRAM-SHA-256\$[0-9]+:[A-Za-z0-9+/=$:]+`

func (p *plan) appPasswordFile() string { return filepath.Join(filepath.Dir(p.Config), "app.password") }

// prepareAppRole sets the password of the role app, if this host has it, and its verifier. The password does not derive
// from the token, so that a new token does not lock the applications out.
func (p *plan) prepareAppRole() (err error) {
	if p.Restore && p.first { // the backup has the role and its password
		return nil
	}
	if text, err := readOwnFile(p.appPasswordFile()); err == nil {
		p.appPassword = strings.TrimSpace(string(text))
	}
	switch {
	case p.Adopted != "": // it has its own roles
	case p.first:
		p.appPassword = cmp.Or(p.appPassword, rand.Text())
		p.AppVerifier, err = postgres.SCRAMVerifier(p.appPassword)
	case p.existing != nil:
		role := regexp.MustCompile(`CREATE ROLE app LOGIN PASSWORD '(` + verifierPattern + `)'`)
		if m := role.FindSubmatch(p.existing); m != nil {
			p.AppVerifier = string(m[1])
		}
	case !regexp.MustCompile(`^(` + verifierPattern + `)?$`).MatchString(p.AppVerifier):
		err = flagError("token", "", "it has an invalid password verifier", tokenHint)
	}
	return err
}

// appPasswordFiles returns the file that must be written before the configuration, which has only the verifier.
func (p *plan) appPasswordFiles() []file {
	if !p.first || p.Restore || p.Adopted != "" {
		return nil
	}
	return []file{{path: p.appPasswordFile(), text: p.appPassword + "\n", group: -1, private: true, update: true}}
}

// findAppRole sets hasAppRole from the local server, if that is running. The files of a restored cluster, and of a host
// that has joined one, do not show whether init created its roles.
func (p *plan) findAppRole(ctx context.Context, m machine) {
	if p.AppVerifier != "" || p.Adopted != "" || m.postgres == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if server, running := findPostmaster(p.DataDir, m.postgres); running {
		const query = `SELECT to_json(EXISTS (SELECT FROM pg_database WHERE datname = 'app' AND datdba = to_regrole('app')))`
		_ = server.queryJSON(ctx, "postgres", query, &p.hasAppRole) // a failure leaves the guess from the settings
	}
}

// login returns the role of the connection strings, and its initial password or "" if another host has that. A restored
// cluster may have only the role admin. For an adopted cluster it returns a placeholder.
func (p *plan) login() (user, password string) {
	if p.Adopted != "" {
		return "ROLE", ""
	}
	if p.AppVerifier == "" && !p.hasAppRole {
		return adminUser, p.token.password(adminUser)
	}
	return appUser, p.appPassword
}

// database returns the database of the connection strings, or a placeholder for an adopted cluster.
func (p *plan) database() string {
	if p.Adopted != "" {
		return "DATABASE"
	}
	return appDatabase
}

// adminPassword returns the initial password of the role admin, or "" if the cluster was adopted and lacks that role.
func (p *plan) adminPassword() string {
	if p.Adopted != "" {
		return ""
	}
	return p.token.password(adminUser)
}

// roleCommands returns the arguments of psql in post_bootstrap. Neither role gets pg_signal_backend, with which it could
// end replication. As a member of app, admin can still end the applications' sessions. Ordinary roles may not connect
// to the database postgres, where they could hold the advisory lock without which pgBackRest 2.45 takes no backup.
func (p *plan) roleCommands() string {
	attributes := "CREATEDB"
	if p.PGVersion >= 16 { // before that, a role with CREATEROLE can run programs on the server
		attributes += " CREATEROLE"
	}
	return fmt.Sprintf(`-c "CREATE ROLE app LOGIN PASSWORD '%s'"
    -c "CREATE ROLE admin LOGIN %s PASSWORD '%s'"
    -c "GRANT app TO admin WITH ADMIN OPTION"
    -c "GRANT pg_monitor TO admin"
    -c "%s"
    -c "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC"
    -c "GRANT CONNECT ON DATABASE postgres TO pg_read_all_stats"
    -c "GRANT CONNECT ON DATABASE postgres TO %s"
    -c "CREATE DATABASE app OWNER app"`, p.AppVerifier, attributes, p.adminVerifier,
		pooler.ReserveRole(config.DefaultPoolerUser), config.DefaultPoolerUser)
}
