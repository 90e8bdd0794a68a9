package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// accessLines splits items into lines of pg_hba.conf or pg_ident.conf. An item may hold several lines, and a trailing
// backslash continues a line.
func accessLines(items []string) []string {
	text := strings.ReplaceAll(strings.Join(items, "\n"), "\r", "")
	text = strings.TrimSuffix(strings.ReplaceAll(text, "\\\n", ""), `\`)
	lines := []string{}
	for line := range strings.SplitSeq(text, "\n") {
		line = strings.TrimSpace(line)
		if line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

// accessWords splits a line into tokens as PostgreSQL does: quotes protect spaces and #, and a list continues after a
// comma.
func accessWords(line string) (words []string) {
	var word strings.Builder
	quoted := false
	inToken := false
	list := false
	end := func() {
		if inToken {
			words = append(words, word.String())
		}
		word.Reset()
		inToken = false
	}
	for _, c := range line {
		blank := c == ' ' || c == '\t'
		switch {
		case c == '"':
			quoted = !quoted
			inToken = true
			list = false
		case quoted:
			word.WriteRune(c)
		case c == '#':
			end()
			return words
		case blank && list: // "a, b" is one list
		case blank:
			end()
		default:
			inToken, list = true, c == ','
			word.WriteRune(c)
		}
	}
	end()
	return words
}

// HBARule is a line of pg_hba.conf. Its fields have no quotes.
type HBARule struct {
	Type, Databases, Users, Method string
	// Address is empty in a local rule. Network is valid if it is an IP address with a mask in the usual notation.
	Address string
	Network netip.Prefix
	Options []string
}

// ParseHBARule splits a line of pg_hba.conf into its fields, without validating them. It returns false for a comment, an
// include directive or an incomplete line.
func ParseHBARule(line string) (HBARule, bool) {
	words := accessWords(line)
	if len(words) < 4 {
		return HBARule{}, false
	}
	r, rest := HBARule{Type: words[0], Databases: words[1], Users: words[2]}, words[3:]
	if r.Type != "local" {
		r.Address, rest = rest[0], rest[1:]
		r.Network, _ = netip.ParsePrefix(r.Address)
		if len(rest) > 0 && (strings.ContainsAny(rest[0], ".:") || strings.Trim(rest[0], "0123456789") == "") { // a mask
			ip, _ := netip.ParseAddr(r.Address)
			mask, _ := netip.ParseAddr(rest[0])
			bits, _ := net.IPMask(mask.AsSlice()).Size() // zero for a mask with gaps, which then covers everything
			r.Address, r.Network, rest = r.Address+" "+rest[0], netip.PrefixFrom(ip, bits), rest[1:]
		}
	}
	if len(rest) == 0 {
		return HBARule{}, false
	}
	r.Method, r.Options = rest[0], rest[1:]
	return r, true
}

// MayCover reports whether the rule may apply to a client with the address ip. Host names and keywords always may.
func (r HBARule) MayCover(ip netip.Addr) bool {
	return r.Type != "local" && r.Address != "localhost" && (!r.Network.IsValid() || r.Network.Contains(ip))
}

// OnlyThisHost reports whether the rule applies only to clients on the server's host.
func (r HBARule) OnlyThisHost() bool {
	return slices.Contains([]string{"", "localhost", "samehost"}, r.Address) ||
		r.Network.Masked().Addr().IsLoopback()
}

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

// NewLockouts returns the pg_hba settings that would exclude the agent of the member with the configuration local, or
// its standbys if it has any, when the dynamic configuration changes from before to after. It omits those that already
// do, so that other settings remain editable.
func NewLockouts(local *Config, before, after []byte, hasStandbys bool) Problems {
	was, _, _ := ParseDynamic(before) // an invalid configuration has no pg_hba
	next, _, _ := ParseDynamic(after)
	old := lockouts(local, was, hasStandbys)
	return slices.DeleteFunc(lockouts(local, next, hasStandbys), func(w Problem) bool { return slices.Contains(old, w) })
}

// lockouts returns a warning for each list in effect that is certain to exclude the agent or replication.
func lockouts(local *Config, dyn Dynamic, hasStandbys bool) (found Problems) {
	e, users := Effective(local, dyn), local.PostgreSQL.Authentication
	if !e.ManageHBA {
		return nil
	}
	leader, suffix := RolePrimary, map[ServerRole]string{
		RolePrimary: "_primary", RoleReplica: "_replica", RoleStandbyLeader: "_standby_leader",
	}
	if dyn.StandbyCluster != nil {
		leader = RoleStandbyLeader
	}
	for _, role := range []ServerRole{leader, RoleReplica} {
		path, lines := "postgresql.pg_hba", e.For(role).PgHBA
		if lines == nil {
			continue
		}
		if e.byRole[role].PgHBA != nil {
			path += suffix[role]
		}
		add := func(format string, args ...any) {
			found.add(Problem{Kind: Doubtful, Path: path, Want: fmt.Sprintf(format, args...)})
		}
		agent := login{database: local.PostgreSQL.Database, user: users.Superuser.Username}
		if !agent.mayPass(lines, "local") && !agent.mayPass(lines, "host") {
			add(`no line admits the agent, so it could not manage PostgreSQL: add one such as "local all %s %s"`,
				cmp.Or(agent.user, "all"), "scram-sha-256")
		}
		standby := login{user: users.Replication.Username, replication: true}
		if hasStandbys && role == leader && !standby.mayPass(lines, "host") {
			add(`no line admits replication, so no standby could connect: add one such as "host replication %s %s"`,
				standby.user, "samenet scram-sha-256")
		}
	}
	return found
}

// login is a connection that pg_hba.conf must admit.
type login struct {
	database    string
	user        string // empty if unknown
	replication bool
}

// mayPass reports whether lines may admit l over a connection of the type "local" or "host". It returns true if that
// depends on addresses, encryption, groups, patterns or other files.
func (l login) mayPass(lines []string, connection string) bool {
	for _, line := range accessLines(lines) {
		words := accessWords(line)
		if len(words) > 0 && strings.HasPrefix(words[0], "include") {
			return true
		}
		if len(words) < 4 || !strings.HasPrefix(words[0], connection) {
			continue
		}
		databases, users := words[1], words[2]
		isDatabase := listsAny(databases, "all", l.database)
		mayBeDatabase := listsAny(databases, "sameuser", "samerole", "samegroup") || listsPrefix(databases, "@", "/")
		if l.replication { // "all" does not match
			isDatabase, mayBeDatabase = listsAny(databases, "replication"), listsPrefix(databases, "@")
		}
		isUser := listsAny(users, "all", l.user)
		mayBeUser := l.user == "" || listsPrefix(users, "@", "/", "+")
		if words[len(words)-1] != "reject" {
			if (isDatabase || mayBeDatabase) && (isUser || mayBeUser) {
				return true
			}
			continue
		}
		everywhere := words[0] == "local" || words[0] == "host" && words[3] == "all"
		if everywhere && isDatabase && isUser && !strings.Contains(line, `"`) { // a quoted keyword is a name
			return false
		}
	}
	return false
}

// listsAny reports whether a comma-separated list has one of the names.
func listsAny(list string, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return strings.Contains(","+list+",", ","+name+",") })
}

// listsPrefix reports whether an item of a comma-separated list begins with one of the prefixes.
func listsPrefix(list string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.Contains(","+list, ","+prefix) })
}

// LocksOutProxy reports whether clients of the proxy at the address ip lose their access when the settings change from
// before to after. It considers the roles and databases that after admits from other hosts, because the exclusion of the
// others is intended. If there are none, it considers those of before.
func LocksOutProxy(before, after Dynamic, ip netip.Addr) bool {
	check := func(was, next []string) bool {
		was = accessLines(firstList(was, before.PostgreSQL.PgHBA, defaultClientHBA()))
		next = accessLines(firstList(next, after.PostgreSQL.PgHBA, defaultClientHBA()))
		logins := firstList(remoteLogins(next), remoteLogins(was))
		was, next = rulesFor(was, ip), rulesFor(next, ip)
		return slices.ContainsFunc(logins, func(l login) bool { return l.mayPass(was, "host") && !l.mayPass(next, "host") })
	}
	return check(before.PostgreSQL.PgHBAPrimary, after.PostgreSQL.PgHBAPrimary) ||
		check(before.PostgreSQL.PgHBAReplica, after.PostgreSQL.PgHBAReplica)
}

// remoteLogins returns the pairs of database and role that lines admit from other hosts.
func remoteLogins(lines []string) (logins []login) {
	for _, line := range lines {
		r, ok := ParseHBARule(line)
		if !ok || r.OnlyThisHost() || r.Method == "reject" || r.Databases == "replication" {
			continue
		}
		for database := range strings.SplitSeq(r.Databases, ",") {
			for user := range strings.SplitSeq(r.Users, ",") {
				logins = append(logins, login{database: database, user: user})
			}
		}
	}
	return logins
}

// rulesFor returns the lines that may apply to a TLS connection from ip. Those that certainly do get the address "all".
func rulesFor(lines []string, ip netip.Addr) (rules []string) {
	for _, line := range lines {
		switch r, ok := ParseHBARule(line); {
		case ok && (!r.MayCover(ip) || r.Type == "hostnossl"):
		case r.Network.IsValid() || r.Address == "all":
			rules = append(rules, fmt.Sprintf("host %s %s all %s", r.Databases, r.Users, r.Method))
		default:
			rules = append(rules, line)
		}
	}
	return rules
}
