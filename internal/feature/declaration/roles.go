package declaration

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
)

func (p *planner) roleWillExist(name string) bool {
	_, exists := p.have.role(name)
	return exists || p.decl.Role(name) != nil
}

// attributes returns the options of ALTER ROLE that turn have into want.
func attributes(have role, want config.DeclaredRole) (options []string) {
	login := have.Login || want.Password != ""
	if want.Login != nil {
		login = *want.Login
	}
	for _, a := range []struct {
		name       string
		have, want bool
	}{
		{"login", have.Login, login},
		{"superuser", have.Superuser, want.Superuser},
		{"createdb", have.CreateDB, want.CreateDB},
		{"createrole", have.CreateRole, want.CreateRole},
		{"replication", have.Replication, want.Replication},
		{"bypassrls", have.BypassRLS, want.BypassRLS},
	} {
		if a.want && !a.have {
			options = append(options, a.name)
		} else if a.have && !a.want {
			options = append(options, "no"+a.name)
		}
	}
	if limit := want.ConnectionLimit; limit != nil && *limit != have.ConnectionLimit {
		options = append(options, fmt.Sprintf("connection limit %d", *limit))
	}
	return options
}

func (p *planner) planRole(ctx context.Context, path string, want config.DeclaredRole) error {
	have, exists := p.have.role(want.Name)
	action := Alter
	if !exists {
		action, have.ConnectionLimit = Create, -1
	}
	options := attributes(have, want)
	details := slices.Clone(options)
	if want.Password != "" {
		password, detail, err := p.planPassword(ctx, have, want)
		if err != nil {
			return err
		}
		if password != "" {
			clause, err := postgres.PasswordClause(password)
			if err != nil {
				return err
			}
			options, p.passwords[want.Name] = append(options, clause), password
		}
		if detail != "" {
			details = append(details, detail)
		}
	}
	if !exists || len(options) > 0 {
		p.roleSQL = append(p.roleSQL,
			fmt.Sprintf("%s ROLE %s %s", action, quote(want.Name), strings.Join(options, " ")))
	}
	if !exists || len(details) > 0 {
		p.add(action, kindRole, want.Name, "%s", strings.Join(details, ", "))
	}
	p.planMemberships(path, have, want)
	p.planPrivileges(path, want)
	return p.planSchemas(ctx, want)
}

// roleSchema is a schema that a role gets in one database.
type roleSchema struct{ database, role string }

// planSchemas leaves an existing schema of the role's name alone, whoever owns it.
func (p *planner) planSchemas(ctx context.Context, want config.DeclaredRole) error {
	if !want.Schema {
		return nil
	}
	for _, name := range want.Databases {
		var found bool
		if have, _ := p.have.database(name); !have.fresh() {
			err := p.inDatabase(ctx, name, func(tx pgx.Tx) error {
				return tx.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1)",
					want.Name).Scan(&found)
			})
			if err != nil {
				return fmt.Errorf("database %s: %w", name, err)
			}
		}
		if !found {
			p.schemas = append(p.schemas, roleSchema{name, want.Name})
			p.add(Alter, kindRole, want.Name, "create its schema in database %s", name)
		}
	}
	return nil
}

// planPassword returns the password to set in PostgreSQL, if any, and describes the change.
func (p *planner) planPassword(
	ctx context.Context, have role, want config.DeclaredRole,
) (password, detail string, _ error) {
	stored, err := p.loginStore.Load(ctx, want.Name)
	unavailable := errors.Is(err, credential.ErrUnavailable)
	if unavailable && have.Verifier != "" { // applications are using it
		p.Unavailable = append(p.Unavailable, want.Name)
		return "", "", nil
	}
	if err != nil && !unavailable {
		return "", "", err
	}
	login := credential.Login{Password: stored.Password, Database: p.databaseOf(want)}
	switch {
	case stored.Password == "":
		login.Password = rand.Text()
		password, detail = login.Password, "generate a password"
		if have.Verifier != "" {
			detail = "replace its password by a generated one"
		}
	case !postgres.PasswordMatches(have.Verifier, stored.Password):
		password, detail = stored.Password, "set the stored password"
	case login != stored:
		detail = "update the connection details"
	}
	if login != stored {
		p.logins[want.Name], p.Credentials[want.Name] = login, p.loginStore.Location(want.Name)
	}
	return password, detail, nil
}

// databaseOf returns the database for a role's connection strings.
func (p *planner) databaseOf(r config.DeclaredRole) string {
	if len(r.Databases) > 0 {
		return r.Databases[0]
	}
	for _, db := range p.decl.Databases {
		if db.Owner == r.Name {
			return db.Name
		}
	}
	for _, db := range p.have.databases {
		if db.Name == "app" { // created by init, which closes the database postgres to ordinary roles
			return db.Name
		}
	}
	return "postgres"
}

func (p *planner) planMemberships(path string, have role, want config.DeclaredRole) {
	if want.In == nil {
		return
	}
	var groups []string
	for _, m := range p.have.memberships {
		if m.Member != want.Name {
			continue
		}
		if !slices.Contains(want.In, m.Group) {
			p.revokeSQL = append(p.revokeSQL, p.revoke(m, want)...)
			if !slices.Contains(groups, m.Group) {
				p.add(Alter, kindRole, want.Name, "revoke membership in %s", m.Group)
			}
		}
		groups = append(groups, m.Group)
	}
	for _, group := range want.In {
		if !p.roleWillExist(group) {
			p.refuse(path+".in", group, "no such role: declare it under roles, or correct the name")
		} else if !slices.Contains(groups, group) {
			sql := fmt.Sprintf("GRANT %s TO %s", quote(group), quote(want.Name))
			// without options, GRANT would not change the membership that the group's creator has
			if p.have.major >= 16 {
				sql += fmt.Sprintf(" WITH SET true, INHERIT %t", !have.NoInherit)
			}
			p.grantSQL = append(p.grantSQL, sql)
			p.add(Alter, kindRole, want.Name, "grant membership in %s", group)
		}
	}
}

// revoke returns the statements that end a membership. From version 16, each grantor's grant is separate, and a role
// with CREATEROLE administers the roles that it has created through the ADMIN option, which it therefore keeps.
func (p *planner) revoke(m membership, member config.DeclaredRole) []string {
	what := quote(m.Group) + " FROM " + quote(m.Member)
	if p.have.major < 16 {
		return []string{"REVOKE " + what}
	}
	what += " GRANTED BY " + quote(m.Grantor)
	if m.Admin && member.CreateRole {
		return []string{"REVOKE INHERIT OPTION FOR " + what, "REVOKE SET OPTION FOR " + what}
	}
	return []string{"REVOKE " + what}
}

func (p *planner) planPrivileges(path string, want config.DeclaredRole) {
	for _, name := range want.Databases {
		have, exists := p.have.database(name)
		if !exists && p.decl.Database(name) == nil {
			p.refuse(path+".databases", name, "no such database: declare it under databases, or correct the name")
			continue
		}
		owner := p.ownerOf(name)
		// The privileges of an owner pass to the next owner.
		if owner != want.Name && (have.Owner == want.Name || !slices.Contains(have.Granted, want.Name)) {
			p.privilegeSQL = append(p.privilegeSQL,
				fmt.Sprintf("GRANT ALL ON DATABASE %s TO %s", quote(name), quote(want.Name)))
			p.add(Alter, kindRole, want.Name, "grant all privileges on database %s", name)
		}
	}
}

// ownerOf returns the owner that a database will have, or "" for a new database of the superuser.
func (p *planner) ownerOf(name string) string {
	if db := p.decl.Database(name); db != nil && db.Owner != "" {
		return db.Owner
	}
	have, _ := p.have.database(name)
	return have.Owner
}

// planRoleDrop refuses if anything depends on the role that the declaration does not also remove.
func (p *planner) planRoleDrop(path, name string) {
	if _, exists := p.have.role(name); !exists {
		return
	}
	var uses []string
	for _, d := range p.have.roleUses[name].dependencies {
		switch {
		case p.decl.Database(d.Inside).Absent(), p.decl.Database(d.Database).Absent():
		case d.Database != "" && !d.Owned:
			p.dropRoleSQL = append(p.dropRoleSQL,
				fmt.Sprintf("REVOKE ALL ON DATABASE %s FROM %s", quote(d.Database), quote(name)))
		case d.Database != "":
			if owner := p.ownerOf(d.Database); owner == "" || owner == name {
				uses = append(uses, "it owns database "+d.Database)
			}
		case d.Inside == "":
			uses = append(uses, "tablespaces, parameters or grants refer to it")
		case d.Owned:
			uses = append(uses, fmt.Sprintf("it owns objects in database %s (%d)", d.Inside, d.Count))
		default:
			uses = append(uses, fmt.Sprintf("it has privileges in database %s (%d)", d.Inside, d.Count))
		}
	}
	for _, m := range p.have.memberships {
		member := p.decl.Role(m.Member)
		revoked := member != nil && member.In != nil // the list cannot name an absent role
		if m.Group == name && !revoked && !member.Absent() {
			uses = append(uses, "role "+m.Member+" is a member")
		}
	}
	if p.have.roleUses[name].connected {
		uses = append(uses, "it has open sessions")
	}
	if len(uses) > 0 {
		p.refuse(path+".state", config.StateAbsent, "role %s is in use: %s; remove these uses, for example with "+
			"REASSIGN OWNED and DROP OWNED", name, strings.Join(uses[:min(len(uses), 5)], ", "))
	}
	p.dropRoleSQL = append(p.dropRoleSQL, "DROP ROLE "+quote(name))
	p.add(Drop, kindRole, name, "")
}
