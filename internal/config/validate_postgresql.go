package config

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

func (v *validator) postgreSQL() {
	v.users(v.c.PostgreSQL.Authentication)
	v.postgresOptions(v.c.PostgreSQL.PostgresOptions)
}

func (v *validator) users(a Authentication) {
	const section = "postgresql.authentication."
	if a.Replication.Username == "" {
		v.missing(section+"replication.username", "the user that standbys connect as, e.g. replicator")
	}
	for _, user := range []struct {
		key string
		u   User
	}{{"superuser", a.Superuser}, {"replication", a.Replication}, {"rewind", a.Rewind}} {
		path := section + user.key
		if v.origin(path) == "" {
			continue
		}
		if user.u.Username == "" && user.u.Password.IsSet() && user.key == "rewind" {
			v.missing(path+".username", "a user name for the password")
		}
		if user.u.GSSEncMode == "require" {
			v.warn(path+".gssencmode",
				"the agent's own sessions do not support GSSAPI encryption, and require TLS instead")
		}
		if strings.ContainsAny(user.u.Password.Reveal(), "\x00\n") {
			v.wrong(path+".password",
				"expected a password without line breaks or NUL bytes; quote it if it ends with a newline")
		}
	}
}

func (v *validator) postgresOptions(o PostgresOptions) {
	const section = "postgresql"
	v.options(section+".basebackup", &v.c.PostgreSQL.BaseBackup, pgoptions.BaseBackup())
	v.options(section+".rewind", &v.c.PostgreSQL.Rewind, pgoptions.Rewind())
	v.hba(section+".pg_hba", o.PgHBA)
	v.hba(section+".pg_hba_primary", o.PgHBAPrimary)
	v.hba(section+".pg_hba_replica", o.PgHBAReplica)
	v.hba(section+".pg_hba_standby_leader", o.PgHBAStandbyLeader)
	for _, w := range lockouts(v.c, Dynamic{}, true) {
		v.c.Warnings.add(w)
	}
	for _, name := range sortedKeys(o.Parameters) {
		v.parameterName(section+".parameters."+name, name)
		if want := misplacedParameter(name); want != "" {
			v.mistake(Problem{Kind: UnknownKey, Path: section + ".parameters." + name, Want: want})
		}
	}
}

func (v *validator) parameterName(path, name string) {
	if !regexp.MustCompile(`^[a-z_][a-z0-9_$]*(\.[a-z_][a-z0-9_$]*)*$`).MatchString(name) {
		v.wrong(path, "not a valid PostgreSQL parameter name: expected letters, digits and underscores")
	}
}

// hba rejects lines that would prevent the server from starting.
func (v *validator) hba(path string, lines []string) {
	for i, line := range lines {
		if err := checkAccess(line); err != nil {
			v.bad(fmt.Sprintf("%s[%d]", path, i), line, err.Error())
		}
	}
}

// options reduces a list to the options that the program gets. Dropped options are recorded as ignored, and invalid
// ones as errors.
func (v *validator) options(path string, list *CommandOptions, program pgoptions.Program) {
	pass, dropped, refused := list.filter(path, program, 0)
	*list = pass
	for _, p := range dropped {
		v.c.Ignored = append(v.c.Ignored, p.Path+": "+p.Want)
	}
	for _, p := range refused {
		p.Origin = cmp.Or(v.origin(p.Path), v.origin(path))
		v.found = append(v.found, p)
	}
}

// initOptions records problems with initdb's options as mistakes. They do not affect an existing cluster, and prevent a
// bootstrap.
func (v *validator) initOptions(list CommandOptions) {
	const path = "bootstrap.initdb"
	_, dropped, refused := list.filter(path, pgoptions.InitDB(), 0)
	for _, p := range dropped {
		if text := p.Path + ": " + p.Want; !slices.Contains(v.c.Ignored, text) {
			v.c.Ignored = append(v.c.Ignored, text)
		}
	}
	for _, p := range refused {
		p.Origin = cmp.Or(v.origin(p.Path), v.origin(path))
		v.mistake(p)
	}
}

func (v *validator) bootstrap() {
	b := v.c.Bootstrap
	if b == nil {
		return
	}
	v.initOptions(b.InitDB)
	b.PgHBA = slices.DeleteFunc(b.PgHBA, func(line string) bool {
		err := checkAccess(line)
		if err != nil {
			v.mistake(Problem{Path: "bootstrap.pg_hba", Value: quoteValue(line), Want: err.Error()})
		}
		return err != nil
	})
	v.dataSource(b)
	if b.DataSource == nil && b.Method != "initdb" && b.Methods[b.Method].Command == "" {
		v.warn("bootstrap.method", "%s: this member can join a cluster but cannot bootstrap one, because "+
			"bootstrap.%s.command is not set", quoteValue(b.Method), b.Method)
	}
	if dyn, ok := v.dynamic("bootstrap.dcs", b.DCS); ok {
		b.StandbyCluster, b.Adopted = dyn.StandbyCluster != nil, dyn.Adopted != ""
		if b.StandbyCluster && b.DataSource != nil {
			v.bad(dataSourcePath, "", "given together with bootstrap.dcs.standby_cluster: keep one")
		}
		v.margin(b, dyn)
	}
}

// dynamic parses a section as the agents will later parse /config. It is stricter, because the author can still correct
// the file.
func (v *validator) dynamic(section string, doc map[string]any) (Dynamic, bool) {
	raw, err := encodeJSON(doc)
	if err != nil || doc == nil {
		return Dynamic{}, false // values that come from YAML always have a JSON form
	}
	dyn, warnings, err := ParseDynamic(raw)
	if err != nil {
		var found Problems
		if !errors.As(err, &found) {
			v.wrong(section, err.Error())
		}
		for _, p := range found {
			p.Path = join(section, p.Path)
			p.Origin = v.origin(p.Path)
			v.found = append(v.found, p)
		}
		return Dynamic{}, false
	}
	for _, p := range slices.Concat(warnings, Effective(Default(), dyn).Warnings) {
		p.Path = join(section, p.Path)
		if p.Kind == Invalid || p.Kind == Harmful || p.Kind == UnknownKey {
			v.mistake(p)
		} else {
			v.c.Warnings.add(p)
		}
	}
	return dyn, true
}

// margin checks the safety margin against the ttl that the same file gives a new cluster.
func (v *validator) margin(b *Bootstrap, dyn Dynamic) {
	const path = "pgha.safety_margin"
	m := v.c.Pgha.SafetyMargin
	if m == 0 || b.DCS["ttl"] == nil {
		return
	}
	low, high := marginFloor(dyn.TTL), marginCeiling(dyn.TTL)
	if m < low || m > high {
		v.warn(path, "%s: with a ttl of %s (bootstrap.dcs.ttl) the margin is limited to between %s and %s",
			m, dyn.TTL, low, high.Round(1e7))
	}
}
