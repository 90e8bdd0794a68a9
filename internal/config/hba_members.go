package config

import (
	"slices"
	"strings"
)

// defaultClientHBA follows the rules of pgha.member_hba if no pg_hba is set.
func defaultClientHBA() []string {
	return []string{"local all all scram-sha-256", "hostssl all all all scram-sha-256"}
}

// keepsSuperuser reports whether the superuser's rules are the operator's. In an adopted cluster, applications may use
// that role, and the members need it only locally.
func (c *Config) keepsSuperuser() bool {
	return c.Bootstrap != nil && c.Bootstrap.Adopted && c.PostgreSQL.Authentication.Rewind.Username != ""
}

// memberRoles returns the roles with which the members log in to each other.
func (c *Config) memberRoles() (names []string) {
	users := c.PostgreSQL.Authentication
	if c.keepsSuperuser() {
		users.Superuser.Username = ""
	}
	for _, u := range []User{users.Superuser, users.Replication, users.Rewind} {
		if u.Username != "" && !slices.Contains(names, u.Username) {
			names = append(names, u.Username)
		}
	}
	return names
}

// memberHBA returns the lines that pgha.member_hba puts at the top of pg_hba.conf, or nil if it is off. They decide
// every network connection of the members' roles, so no later line can exclude those or waive their certificate.
func (c *Config) memberHBA() []string {
	if !c.Pgha.MemberHBA {
		return nil
	}
	quote := func(names ...string) string { return `"` + strings.Join(names, `","`) + `"` }
	users := c.PostgreSQL.Authentication
	superuser, members := quote(users.Superuser.Username), quote(c.memberRoles()...)
	lines := []string{"# The rules of pgha.member_hba"}
	if !c.keepsSuperuser() {
		lines = append(lines, "local all,replication "+superuser+" peer")
	}
	return append(lines,
		"hostssl replication "+quote(users.Replication.Username)+" all scram-sha-256 clientcert=verify-ca",
		"hostssl all "+members+" all scram-sha-256 clientcert=verify-ca",
		"host all,replication "+members+" all reject",
		"hostssl all "+quote(c.Pgha.Poolers.UserName())+" all scram-sha-256",
		"# The rules of postgresql.pg_hba",
	)
}

// prependMemberHBA puts the lines of pgha.member_hba in front of the list of each role.
func (e *EffectivePostgres) prependMemberHBA(local *Config) {
	first := local.memberHBA()
	if first == nil {
		return
	}
	e.PgHBA = slices.Concat(first, firstList(e.PgHBA, defaultClientHBA()))
	for role, files := range e.byRole {
		if files.PgHBA != nil {
			files.PgHBA = slices.Concat(first, files.PgHBA)
			e.byRole[role] = files
		}
	}
}

// preemptedRoles returns the roles that network rules among lines name in vain, because pgha.member_hba decides first.
func (c *Config) preemptedRoles(lines []string) (roles []string) {
	if !c.Pgha.MemberHBA {
		return nil
	}
	for _, role := range append(c.memberRoles(), c.Pgha.Poolers.UserName()) {
		if slices.ContainsFunc(accessLines(lines), func(line string) bool {
			words := accessWords(line)
			return len(words) > 2 && strings.HasPrefix(words[0], "host") && listsAny(words[2], role)
		}) {
			roles = append(roles, role)
		}
	}
	return roles
}
