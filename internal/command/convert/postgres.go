package convert

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/config"
)

// memberRules returns the first lines of pg_hba.conf, which admit the members and keep everyone else from their roles.
func memberRules(method string) []any {
	return []any{
		"local all all trust",
		"local replication all trust",
		"hostssl replication all all " + method + " clientcert=verify-ca",
		"hostssl all @/run/postgresql/member-roles all " + method + " clientcert=verify-ca",
		"host all @/run/postgresql/member-roles all reject",
	}
}

// pgHba translates the lines of pg_hba.conf that concern applications.
func (c *converter) pgHba(f field) {
	var rules []any
	for _, item := range f.items() {
		rule := item.text()
		switch words := strings.Fields(rule); {
		case len(words) < 4:
			item.fail("a line of pg_hba.conf")
		case words[0] == "local" || words[1] == "replication":
			item.note(Dropped, "the chart has its own rules for local and replication connections")
		case slices.Contains(words[3:], "pam"):
			item.note(Dropped, "the image has no PAM module for OAuth")
		default:
			if slices.Contains(words[3:], "trust") {
				item.note(Action, "this rule requires no password; remove it from pgHba unless that is intended")
			}
			rules = append(rules, rule)
		}
	}
	if len(rules) > 0 {
		c.values.set("pgHba", append(memberRules("scram-sha-256"), rules...))
		f.note(Changed, "pgHba begins with the rules for the members; the superuser cannot log in from other pods")
	}
}

// parameters adds PostgreSQL parameters.
func (c *converter) parameters(f field) {
	all, _ := c.values["parameters"].(map[string]any)
	if all == nil {
		all = map[string]any{}
	}
	for _, name := range f.keys() {
		switch parameter := f.child(name); {
		case strings.HasPrefix(name, "archive_") && name != "archive_timeout", name == "restore_command":
			parameter.drop(Dropped, "the value backup controls WAL archiving")
		case slices.Contains([]string{"ssl", "ssl_ca_file", "ssl_cert_file", "ssl_key_file"}, name):
			parameter.drop(Dropped, "the value tls controls certificates")
		default:
			if strings.HasSuffix(name, "_preload_libraries") {
				parameter.note(Action, "add the libraries that are not part of PostgreSQL to the image")
			}
			all[name] = parameter.take()
		}
	}
	c.values.set("parameters", all)
}

// patroniSettings translates Patroni's dynamic settings, other than the postgresql section.
func (c *converter) patroniSettings(f field) {
	mode := f.get("synchronous_mode")
	if mode.value == "quorum" {
		c.values.set("synchronousMode", mode.text())
	} else if mode.enabled() {
		c.values.set("synchronousMode", "on")
	}
	if strict := f.get("synchronous_mode_strict").enabled(); c.values["synchronousMode"] != nil {
		c.values.set("strict", strict) // unlike the chart, no source is strict by default
	}
	c.timing(f.get("ttl"), f.get("loop_wait"), f.get("retry_timeout"))
	for _, key := range []string{
		"maximum_lag_on_failover", "maximum_lag_on_syncnode", "synchronous_node_count", "failsafe_mode",
		"check_timeline",
		"primary_start_timeout", "primary_stop_timeout", "slots", "ignore_slots", "member_slots_ttl",
	} {
		c.values.set("settings."+key, f.get(key).take())
	}
}

// timing translates the three settings that depend on each other. If one is given, the others get Patroni's defaults,
// because it may not fit the chart's.
func (c *converter) timing(ttl, loopWait, retryTimeout field) {
	given := slices.DeleteFunc([]field{ttl, loopWait, retryTimeout}, func(f field) bool { return !f.present() })
	if len(given) == 0 {
		return
	}
	lease, wait := ttl.number(1, 30), loopWait.number(1, 10)
	c.values.set("settings.ttl", lease)
	c.values.set("settings.loop_wait", wait)
	c.values.set("settings.retry_timeout", retryTimeout.number(1, max(1, min(10, (lease-wait)/2))))
	given[0].note(Changed, "for pgha's defaults, remove ttl, loop_wait and retry_timeout from settings")
}

// reservedRole returns why the chart and the agents reject a role with this name, or "" if they accept it.
func (c *converter) reservedRole(name string) string {
	switch {
	case name == "postgres":
		return "this role is reserved; the Secret " + c.Release + "-credentials has the superuser's password"
	case name == "replicator":
		return "the members use this role for replication; declare another role for your replication clients"
	case name == config.DefaultPoolerUser || name == "pgha_monitor":
		return "pgha manages this role; declare a role with another name"
	case name == "public" || name == "none" || strings.HasPrefix(name, "pg_"):
		return "PostgreSQL reserves this name; declare a role with another name"
	default:
		return ""
	}
}

// addRole declares a role with a generated password. options are the words of CREATE ROLE, in any case. It returns nil
// for a role that cannot be declared.
func (c *converter) addRole(f field, name string, options []string) values {
	if reason := c.reservedRole(name); reason != "" {
		f.note(Dropped, "%s", reason)
		return nil
	}
	role := values{"name": name, "password": "generate"}
	attributes := []string{"superuser", "createdb", "createrole", "replication", "bypassrls"}
	for i := 0; i < len(options); i++ {
		word := strings.ToLower(options[i])
		switch {
		case slices.Contains(attributes, word):
			role[word] = true
		case word == "nologin":
			role["login"] = false
			delete(role, "password")
		case word == "login" || word == "inherit" || slices.Contains(attributes, strings.TrimPrefix(word, "no")):
		case word == "connection" && i+2 < len(options):
			limit, err := strconv.Atoi(options[i+2])
			if err != nil {
				f.fail("a number after CONNECTION LIMIT")
			}
			role["connection_limit"], i = limit, i+2
		default:
			// The following words may be this option's arguments, such as a password.
			f.note(Dropped, "option %d and those after it have no counterpart; set them with ALTER ROLE", i+1)
			i = len(options)
		}
	}
	if role["password"] != nil && (role["superuser"] != nil || role["replication"] != nil) {
		c.privilegedLogins = append(c.privilegedLogins, f)
	}
	c.values.add("roles", role)
	return role
}

// checkPoolerLogins reports the declared roles that cannot log in through the pooler, if there is one.
func (c *converter) checkPoolerLogins() {
	if pooler, _ := c.values["pooler"].(map[string]any); pooler["enabled"] == nil {
		return
	}
	for _, f := range c.privilegedLogins {
		f.note(Action, "superusers and replication roles cannot log in through the pooler; "+
			"connect this role to the Service %s, or remove superuser and replication from it in roles", c.Release)
	}
}

// addDatabase declares a database, unless it is declared already, and returns the declaration.
func (c *converter) addDatabase(name string) values {
	all, _ := c.values["databases"].([]any)
	for _, item := range all {
		if database, _ := item.(map[string]any); database["name"] == name {
			return database
		}
	}
	database := values{"name": name}
	c.values.add("databases", database)
	return database
}
