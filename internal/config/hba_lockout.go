package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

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
