package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/profile"
)

// Declaration is the content of a declaration file, which pghactl apply reads and pgha.declaration names.
type Declaration struct {
	Roles     []DeclaredRole     `yaml:"roles" json:"roles"`
	Databases []DeclaredDatabase `yaml:"databases" json:"databases"`
	// Origins maps a path such as roles[0].name to its file and line.
	Origins map[string]string `yaml:"-" json:"origins,omitempty"`
}

// Values of a declared object's keys.
const (
	StatePresent     = "present"
	StateAbsent      = "absent"
	PasswordGenerate = "generate"
)

// DeclaredRole is a role in a Declaration. Attributes that are nil or empty are left unchanged.
type DeclaredRole struct {
	Name            string `yaml:"name" json:"name"`
	State           string `yaml:"state" json:"state"`
	Password        string `yaml:"password" json:"password"` // PasswordGenerate or empty
	Login           *bool  `yaml:"login" json:"login"`
	Superuser       bool   `yaml:"superuser" json:"superuser"`
	CreateDB        bool   `yaml:"createdb" json:"createdb"`
	CreateRole      bool   `yaml:"createrole" json:"createrole"`
	Replication     bool   `yaml:"replication" json:"replication"`
	BypassRLS       bool   `yaml:"bypassrls" json:"bypassrls"`
	ConnectionLimit *int   `yaml:"connection_limit" json:"connection_limit"`
	// In lists all roles of which this one is a member. An empty list, unlike nil, revokes all memberships.
	In []string `yaml:"in" json:"in"`
	// Databases lists databases on which the role has all privileges.
	Databases []string `yaml:"databases" json:"databases"`
	// Schema gives the role a schema of its own name in each of Databases.
	Schema bool `yaml:"schema" json:"schema"`
}

// DeclaredDatabase is a database in a Declaration.
type DeclaredDatabase struct {
	Name       string   `yaml:"name" json:"name"`
	State      string   `yaml:"state" json:"state"`
	Owner      string   `yaml:"owner" json:"owner"`
	Extensions []string `yaml:"extensions" json:"extensions"`
	// InitSQL is SQL text. ParseDeclaration replaces the name of a file by its content.
	InitSQL string `yaml:"init_sql" json:"init_sql"`
}

// PoolerRoleRefusal is the reason and the remedy if a declaration has the role of the poolers.
const PoolerRoleRefusal = "pgha manages this role for the poolers (pgha.poolers): remove the entry, or choose another name"

const (
	maxNameBytes = 63 // PostgreSQL truncates longer identifiers
	// maxInitSQLBytes limits all scripts together, so that a declaration fits into a REST request and a ConfigMap.
	maxInitSQLBytes = 512 << 10
)

// ParseDeclaration decodes and validates a declaration file. readFile returns a file that init_sql names. If the text
// is valid YAML, an error has the type Problems.
func ParseDeclaration(name string, text []byte, readFile func(name string) ([]byte, error)) (*Declaration, error) {
	root, err := parseFile(name, text)
	if err != nil {
		return nil, err
	}
	decl, d := new(Declaration), newStrictDecoder()
	if n := root.get("settings"); n != nil {
		d.bad("settings", n, "a declaration has only roles and databases: move this section to pgha.declared in each "+
			"member's file, and do not only delete it; or, instead of pghactl apply, use pghactl edit-config --apply")
		root.remove("settings")
	}
	d.structure(bind("", decl), root)
	decl.Origins = d.origins
	for _, section := range []string{"roles", "databases"} {
		if list := root.get(section); list != nil {
			for i, item := range list.items {
				decl.Origins[fmt.Sprintf("%s[%d]", section, i)] = item.origin
			}
		}
	}
	if found := slices.Concat(root.mistakes, d.problems); len(found) > 0 {
		return nil, found
	}
	if found := slices.Concat(decl.readScripts(readFile), decl.Validate()); len(found) > 0 {
		return nil, found
	}
	return decl, nil
}

// ReadRelativeTo returns a function for ParseDeclaration that finds files in the directory of path.
func ReadRelativeTo(path string) func(name string) ([]byte, error) {
	return func(name string) ([]byte, error) {
		if !filepath.IsAbs(name) {
			name = filepath.Join(filepath.Dir(path), name)
		}
		return textfile.ReadFile(name)
	}
}

// Problem returns a problem with the value at path, or with the object at path if value is empty.
func (d *Declaration) Problem(path, value, format string, args ...any) Problem {
	p := Problem{Path: path, Want: fmt.Sprintf(format, args...), Origin: d.Origins[path]}
	if value != "" {
		p.Value = quoteValue(value)
	}
	return p
}

// Role returns the declared role of that name, or nil.
func (d *Declaration) Role(name string) *DeclaredRole {
	if i := slices.IndexFunc(d.Roles, func(r DeclaredRole) bool { return r.Name == name }); i >= 0 {
		return &d.Roles[i]
	}
	return nil
}

// Database returns the declared database of that name, or nil.
func (d *Declaration) Database(name string) *DeclaredDatabase {
	if i := slices.IndexFunc(d.Databases, func(db DeclaredDatabase) bool { return db.Name == name }); i >= 0 {
		return &d.Databases[i]
	}
	return nil
}

// HasObjects reports whether d declares a role or a database. d may be nil.
func (d *Declaration) HasObjects() bool { return d != nil && len(d.Roles)+len(d.Databases) > 0 }

// Absent reports whether the role is declared with state: absent. r may be nil.
func (r *DeclaredRole) Absent() bool { return r != nil && r.State == StateAbsent }

// Absent reports whether the database is declared with state: absent. db may be nil.
func (db *DeclaredDatabase) Absent() bool { return db != nil && db.State == StateAbsent }

func (d *Declaration) readScripts(readFile func(string) ([]byte, error)) (found Problems) {
	total := 0
	for i := range d.Databases {
		script, path := &d.Databases[i].InitSQL, fmt.Sprintf("databases[%d].init_sql", i)
		if name := *script; strings.EqualFold(filepath.Ext(name), ".sql") && !strings.ContainsAny(name, "\n;") {
			text, err := readFile(name)
			if err != nil {
				found = append(found, d.Problem(path, name,
					"could not read the file: %v; put it next to the declaration", err))
			}
			*script = string(text)
		}
		if !utf8.ValidString(*script) || strings.ContainsRune(*script, 0) {
			found = append(found, d.Problem(path, "", "expected SQL text in UTF-8"))
		}
		total += len(*script)
		if total > maxInitSQLBytes {
			return append(found, d.Problem(path, "", "the scripts exceed %d kB: load data with psql",
				maxInitSQLBytes>>10))
		}
	}
	return found
}

// Validate returns the mistakes in the roles and databases that can be found without a server.
func (d *Declaration) Validate() Problems {
	v := declarationValidator{d: d, first: map[string]string{}}
	for i := range d.Roles {
		v.role(fmt.Sprintf("roles[%d]", i), &d.Roles[i])
	}
	for i := range d.Databases {
		v.database(fmt.Sprintf("databases[%d]", i), &d.Databases[i])
	}
	return v.found
}

type declarationValidator struct {
	d     *Declaration
	first map[string]string // the path at which each object was first declared
	found Problems
}

func (v *declarationValidator) bad(path, value, format string, args ...any) {
	v.found = append(v.found, v.d.Problem(path, value, format, args...))
}

func (v *declarationValidator) names(path string, names ...string) {
	for i, name := range names {
		if name == "" || len(name) > maxNameBytes || strings.ContainsFunc(name, unicode.IsControl) {
			v.bad(path, name, "expected a name of 1 to %d bytes without control characters", maxNameBytes)
		} else if slices.Contains(names[:i], name) {
			v.bad(path, name, "listed twice: remove one")
		}
	}
}

// object checks the keys that all objects have. bare reports that no other key is set.
func (v *declarationValidator) object(kind, path, name, state string, bare bool) {
	if name == "" {
		v.bad(path, "", "missing: expected the key name")
		return
	}
	v.names(path+".name", name)
	if first, twice := v.first[kind+" "+name]; twice {
		v.bad(path+".name", name, "duplicate %s, first declared in %s: merge the two entries", kind, first)
	} else {
		v.first[kind+" "+name] = path
	}
	switch state {
	case "", StatePresent:
	case StateAbsent:
		if !bare {
			v.bad(path+".state", state, "the %s would be dropped, but it has other keys: keep only name and state",
				kind)
		}
	default:
		v.bad(path+".state", state, "expected present or absent")
	}
}

var roleNamePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]*$`)

func (v *declarationValidator) role(path string, r *DeclaredRole) {
	v.object("role", path, r.Name, r.State, reflect.DeepEqual(*r, DeclaredRole{Name: r.Name, State: r.State}))
	if strings.HasPrefix(r.Name, "pg_") || r.Name == "public" || r.Name == "none" {
		v.bad(path+".name", r.Name, "PostgreSQL reserves this name: choose another")
	}
	switch r.Name {
	case DefaultPoolerUser:
		v.bad(path+".name", r.Name, "%s", PoolerRoleRefusal)
	case profile.MonitorRole:
		v.bad(path+".name", r.Name,
			"pgha's monitoring setup manages this role: remove the entry, or choose another name")
	}
	switch {
	case r.Password == "":
	case r.Password != PasswordGenerate: // do not show it
		v.bad(path+".password", "",
			"expected generate; to choose the password, use pghactl rotate-password --password-file")
	case r.Name != "" && !roleNamePattern.MatchString(r.Name):
		v.bad(path+".name", r.Name, "with a generated password it names a directory or a Secret: "+
			"start with a letter or digit, and use only letters, digits and _.-")
	}
	if n := r.ConnectionLimit; n != nil && (*n < -1 || *n > 1<<30) {
		v.bad(path+".connection_limit", fmt.Sprint(*n), "expected a number of connections, or -1 for no limit")
	}
	v.names(path+".in", r.In...)
	for _, group := range r.In {
		if group == r.Name {
			v.bad(path+".in", group, "a role cannot be a member of itself: remove it from the list")
		} else if v.d.Role(group).Absent() {
			v.bad(path+".in", group, "that role is declared absent: remove it from the list")
		}
	}
	if r.Schema && len(r.Databases) == 0 {
		v.bad(path+".schema", "true", "the schema is created in the role's databases: list them under databases")
	}
	v.names(path+".databases", r.Databases...)
	for _, db := range r.Databases {
		if v.d.Database(db).Absent() {
			v.bad(path+".databases", db, "that database is declared absent: remove it from the list")
		}
	}
}

func (v *declarationValidator) database(path string, db *DeclaredDatabase) {
	v.object("database", path, db.Name, db.State, db.Owner+db.InitSQL == "" && db.Extensions == nil)
	isTemplate := db.Name == "template0" || db.Name == "template1"
	dropsPostgres := db.Name == "postgres" && db.Absent()
	if isTemplate || dropsPostgres {
		v.bad(path+".name", db.Name, "PostgreSQL needs this database as it is: remove the entry")
	}
	if db.Owner != "" {
		v.names(path+".owner", db.Owner)
	}
	if v.d.Role(db.Owner).Absent() {
		v.bad(path+".owner", db.Owner, "that role is declared absent: choose another owner")
	}
	v.names(path+".extensions", db.Extensions...)
}

// declaration reads the file in pgha.declaration. A mistake in it must not keep a member from starting, so it only
// suspends everything that this member declares.
func (v *validator) declaration() {
	g := &v.c.Pgha
	if !filepath.IsAbs(g.Declaration) {
		return
	}
	g.Objects = nil
	text, err := textfile.ReadFile(g.Declaration)
	if err == nil {
		g.Objects, err = ParseDeclaration(g.Declaration, text, ReadRelativeTo(g.Declaration))
	}
	found, ok := errors.AsType[Problems](err)
	if err != nil && !ok {
		found = Problems{{Path: "pgha.declaration", Want: err.Error()}}
	}
	for _, p := range found {
		v.mistake(p)
	}
	g.DeclaredID = g.declaredID()
}

// declaredID returns the fingerprint of all that the member declares, or "" if that is nothing or is unknown.
func (g *Pgha) declaredID() string {
	settings := g.Declared
	if g.Declaration != "" && settings == nil {
		settings = map[string]any{} // members of all versions compare their fingerprints
	}
	switch {
	case g.Declaration != "" && g.Objects == nil:
		return ""
	case g.Objects.HasObjects():
		return fingerprint(map[string]any{
			"settings":  settings,
			"roles":     g.Objects.Roles,
			"databases": g.Objects.Databases,
		})
	}
	return fingerprint(settings)
}
