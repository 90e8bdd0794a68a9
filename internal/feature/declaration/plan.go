// Package declaration makes the roles and databases in PostgreSQL match a config.Declaration: on request of pghactl
// apply, and continuously for pgha.declaration. It compares the declaration with the catalogs each time and keeps no
// state of its own, so a run that was interrupted at any point is completed by the next one, on any member.
package declaration

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/passwords"
)

// Action is the kind of a Change.
type Action string

// The actions.
const (
	Create Action = "create"
	Alter  Action = "alter"
	Drop   Action = "drop"
)

const (
	kindRole     = "role"
	kindDatabase = "database"
)

// Change is one difference between a declaration and the server. Its JSON form is documented output of pghactl.
type Change struct {
	Action Action `json:"action"`
	Kind   string `json:"kind"` // role or database
	Name   string `json:"name"`
	Detail string `json:"detail,omitempty"`
}

// String returns the change as a line of a diff.
func (c Change) String() string {
	line := fmt.Sprintf("%s %s %s", map[Action]string{Create: "+", Alter: "~", Drop: "-"}[c.Action], c.Kind, c.Name)
	if c.Detail != "" {
		line += ": " + c.Detail
	}
	return line
}

// Plan lists what applying a declaration changes. It contains no secrets.
type Plan struct {
	Changes []Change `json:"changes"`
	// Credentials maps each role whose credentials are written to their location.
	Credentials map[string]string `json:"credentials,omitempty"`
	// Unavailable lists the roles whose password is left unchanged, because the leader does not have it.
	Unavailable []string `json:"unavailable_passwords,omitempty"`
	Warnings    []string `json:"warnings,omitempty"`
}

// planner compares a declaration with the server, and collects the steps in the order in which they run.
type planner struct {
	Plan
	decl       *config.Declaration
	local      *config.Config
	loginStore passwords.LoginStore
	connect    func(ctx context.Context, database string) (*pgx.Conn, error)
	changed    func(ctx context.Context, role, password string)
	unused     func(context.Context) []int // see Register
	conn       *pgx.Conn
	have       *catalog
	refused    config.Problems

	logins        map[string]passwords.Login
	passwords     map[string]string // that roleSQL sets, by role
	roleSQL       []string          // these three run in one transaction
	revokeSQL     []string
	grantSQL      []string
	databases     []databaseWork
	privilegeSQL  []string
	schemas       []roleSchema
	dropDatabases []string
	dropRoleSQL   []string
}

func quote(name string) string { return pgx.Identifier{name}.Sanitize() }

func (p *planner) add(action Action, kind, name, format string, args ...any) {
	p.Changes = append(p.Changes, Change{action, kind, name, fmt.Sprintf(format, args...)})
}

func (p *planner) refuse(path, value, format string, args ...any) {
	p.refused = append(p.refused, p.decl.Problem(path, value, format, args...))
}

// plan changes nothing. If the declaration cannot be applied, the error has the type config.Problems.
func (p *planner) plan(ctx context.Context) (err error) {
	if found := p.decl.Validate(); len(found) > 0 {
		return found
	}
	if p.have, err = readCatalog(ctx, p.conn, p.decl); err != nil {
		return err
	}
	if err := p.have.readUses(ctx, p.conn, p.decl, p.unused); err != nil {
		return err
	}
	return p.compare(ctx)
}

// compare collects the steps that turn p.have into p.decl, which must be valid.
func (p *planner) compare(ctx context.Context) (err error) {
	p.passwords = map[string]string{}
	p.Changes = []Change{}
	p.Credentials = map[string]string{}
	p.logins = map[string]passwords.Login{}
	for i, r := range p.decl.Roles {
		switch path := fmt.Sprintf("roles[%d]", i); {
		case passwords.IsMemberRole(p.local, r.Name):
			p.refuse(path+".name", r.Name, "the members use this role (postgresql.authentication): remove the entry; "+
				"pghactl rotate-password changes its password")
		case r.Name == p.local.Pgha.Poolers.UserName():
			p.refuse(path+".name", r.Name, "%s", config.PoolerRoleRefusal)
		case r.Absent():
			p.planRoleDrop(path, r.Name)
		default:
			err = p.planRole(ctx, path, r)
		}
		if err != nil {
			return fmt.Errorf("could not inspect role %s: %w", r.Name, err)
		}
	}
	for i, db := range p.decl.Databases {
		if path := fmt.Sprintf("databases[%d]", i); db.Absent() {
			p.planDatabaseDrop(path, db.Name)
		} else {
			err = p.planDatabase(ctx, path, db)
		}
		if err != nil {
			return fmt.Errorf("could not inspect database %s: %w", db.Name, err)
		}
	}
	if len(p.refused) > 0 {
		return p.refused
	}
	return nil
}

// execute carries out the plan. Passwords are stored before they are set, so that none is lost. Drops come last, so
// that they happen only if everything else has succeeded.
func (p *planner) execute(ctx context.Context) error {
	for role, login := range p.logins {
		unconfirmed, err := p.loginStore.Save(ctx, role, login)
		if err != nil {
			return fmt.Errorf("could not store the credentials of role %s: %w", role, err)
		}
		for _, reason := range unconfirmed {
			p.Warnings = append(p.Warnings, fmt.Sprintf("could not copy the password of role %s to %s", role, reason))
		}
	}
	if err := p.transaction(ctx, slices.Concat(p.roleSQL, p.revokeSQL, p.grantSQL)); err != nil {
		return fmt.Errorf("could not change the roles: %w", err)
	}
	for role, password := range p.passwords {
		p.changed(ctx, role, password)
	}
	for _, work := range p.databases {
		if err := p.executeDatabase(ctx, work); err != nil {
			return err
		}
	}
	if err := p.transaction(ctx, p.privilegeSQL); err != nil {
		return fmt.Errorf("could not grant privileges on databases: %w", err)
	}
	for _, s := range p.schemas {
		err := p.inDatabase(ctx, s.database, func(tx pgx.Tx) error {
			return execAll(ctx, tx, []string{"CREATE SCHEMA IF NOT EXISTS AUTHORIZATION " + quote(s.role)})
		})
		if err != nil {
			return fmt.Errorf("could not create the schema of role %s in database %s: %w", s.role, s.database, err)
		}
	}
	if err := p.endUnusedSessions(ctx); err != nil {
		return fmt.Errorf("could not end the poolers' idle sessions: %w", err)
	}
	for _, name := range p.dropDatabases {
		if _, err := p.conn.Exec(ctx, "DROP DATABASE "+quote(name)); err != nil {
			return fmt.Errorf("could not drop database %s: %w", name, err)
		}
	}
	if err := p.transaction(ctx, p.dropRoleSQL); err != nil {
		return fmt.Errorf("could not drop the roles: %w", err)
	}
	for _, r := range p.decl.Roles {
		if r.Absent() {
			if err := p.loginStore.Remove(ctx, r.Name); err != nil {
				return fmt.Errorf("could not remove the credentials of role %s: %w", r.Name, err)
			}
		}
	}
	return nil
}

// endUnusedSessions ends the sessions that poolers keep for the databases and roles to drop.
func (p *planner) endUnusedSessions(ctx context.Context) error {
	if len(p.dropDatabases)+len(p.dropRoleSQL) == 0 {
		return nil
	}
	_, err := p.conn.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
 WHERE pid = ANY ($1::int[]) AND state = 'idle' AND (datname::text = ANY ($2) OR usename::text = ANY ($3))`,
		p.unused(ctx), p.dropDatabases, slices.Collect(maps.Keys(p.have.roleUses)))
	return err
}

func (p *planner) transaction(ctx context.Context, statements []string) error {
	if len(statements) == 0 {
		return nil
	}
	return pgx.BeginFunc(ctx, p.conn, func(tx pgx.Tx) error { return execAll(ctx, tx, statements) })
}

func execAll(ctx context.Context, tx pgx.Tx, statements []string) error {
	for _, sql := range statements {
		if _, err := tx.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}
