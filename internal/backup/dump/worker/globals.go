package worker

import (
	"regexp"
	"slices"
	"strings"
)

// createRole matches the two lines with which pg_dumpall defines a role.
var createRole = regexp.MustCompile(`(?m)^CREATE ROLE (\w+|(?:"[^"\n]*")+);\n(ALTER ROLE .* WITH .*;\n)`)

// rewriteGlobals adapts the output of pg_dumpall --globals-only, so that a running cluster can load it with
// ON_ERROR_STOP: a role may already exist, and agentRoles keep their passwords and attributes.
func rewriteGlobals(script string, agentRoles []string) string {
	return createRole.ReplaceAllStringFunc(script, func(definition string) string {
		m := createRole.FindStringSubmatch(definition)
		identifier, alter := m[1], m[2]
		name := identifier
		if name[0] == '"' {
			name = strings.ReplaceAll(name[1:len(name)-1], `""`, `"`)
		}
		if slices.Contains(agentRoles, name) {
			alter = ""
		}
		quote := "$role$"
		for strings.Contains(identifier, quote) {
			quote = "$_" + quote[1:]
		}
		return "DO " + quote + " BEGIN CREATE ROLE " + identifier + "; EXCEPTION WHEN duplicate_object THEN NULL; END " +
			quote + ";\n" + alter
	})
}
