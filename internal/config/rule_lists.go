package config

import (
	"slices"
	"strings"
)

// RuleList is a setting with lines of pg_hba.conf or pg_ident.conf. Only PostgreSQL can validate them.
type RuleList struct {
	Path  string
	Ident bool
	Lines []string
}

func (o PostgresOptions) ruleLists(section string) (lists []RuleList) {
	for key, lines := range map[string][]string{
		"pg_hba": o.PgHBA, "pg_hba_primary": o.PgHBAPrimary, "pg_hba_replica": o.PgHBAReplica,
		"pg_hba_standby_leader": o.PgHBAStandbyLeader,
		"pg_ident":              o.PgIdent, "pg_ident_primary": o.PgIdentPrimary, "pg_ident_replica": o.PgIdentReplica,
		"pg_ident_standby_leader": o.PgIdentStandbyLeader,
	} {
		if len(lines) > 0 {
			lists = append(lists, RuleList{section + "." + key, strings.HasPrefix(key, "pg_ident"), lines})
		}
	}
	slices.SortFunc(lists, func(a, b RuleList) int { return strings.Compare(a.Path, b.Path) })
	return lists
}

// RuleLists returns the lists in the member's file, including those for a new cluster's settings.
func (c *Config) RuleLists() []RuleList {
	lists := c.PostgreSQL.ruleLists("postgresql")
	if c.Bootstrap != nil && len(c.Bootstrap.PgHBA) > 0 {
		lists = append(lists, RuleList{Path: "bootstrap.pg_hba", Lines: c.Bootstrap.PgHBA})
	}
	add := func(section string, doc map[string]any) {
		raw, _ := encodeJSON(doc) // validated by Load
		d, _, _ := ParseDynamic(raw)
		lists = append(lists, d.PostgreSQL.ruleLists(section+".postgresql")...)
	}
	if c.Bootstrap != nil {
		add("bootstrap.dcs", c.Bootstrap.DCS)
	}
	add(declaredPath, c.Pgha.Declared)
	return lists
}

// ChangedRuleLists returns the lists that the dynamic configuration after adds or changes.
func ChangedRuleLists(before, after []byte) []RuleList {
	was, _, _ := ParseDynamic(before) // an invalid configuration has none
	next, _, _ := ParseDynamic(after)
	old := was.PostgreSQL.ruleLists("postgresql")
	return slices.DeleteFunc(next.PostgreSQL.ruleLists("postgresql"), func(l RuleList) bool {
		return slices.ContainsFunc(old, func(o RuleList) bool { return o.Path == l.Path && slices.Equal(o.Lines, l.Lines) })
	})
}
