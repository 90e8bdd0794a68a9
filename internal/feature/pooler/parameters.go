package pooler

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// tracking describes the parameters that PgBouncer keeps for each client, and sets on the server connection that the
// client gets. A reset must not change them, because PgBouncer would not set them again.
type tracking struct {
	names []string // in lower case
	// unreported is set if PgBouncer also sets those that the server does not report, from a client's startup packet.
	unreported bool
	// statement matches one statement of the query with which PgBouncer sets them.
	statement *regexp.Regexp
}

func newTracking(settings row, version int) tracking {
	names := []string{"application_name", "client_encoding", "datestyle", "standard_conforming_strings", "timezone"}
	extra, isSet := settings["track_extra_parameters"]
	if !isSet && version >= 120 || version >= 126 {
		names = append(names, "intervalstyle")
	}
	if version >= 126 {
		names = append(names, "default_transaction_read_only", "scram_iterations", "search_path")
	}
	return tracking{
		names:      append(names, strings.Fields(strings.ReplaceAll(strings.ToLower(extra), ",", " "))...),
		unreported: version >= 126,
		statement:  regexp.MustCompile(`^(?:SET ([\w.]+)=((?:[^;']|'[^']*')+)|RESET ([\w.]+));`),
	}
}

// parameters holds the tracked parameters of one server connection, by their names in lower case.
type parameters struct {
	tracking
	// reported has the values from the server, and assigned the SQL values that PgBouncer has given the others.
	reported, assigned map[string]string
}

func (p *parameters) report(name, value string) {
	if name = strings.ToLower(name); slices.Contains(p.names, name) {
		p.reported[name] = value
	}
}

// apply records a query that has succeeded, and returns true, if it has the form of PgBouncer's own.
//
// A client can send the same query. PgBouncer then learns the value from the server, or else from status.
func (p *parameters) apply(query string) (status *pgproto3.ParameterStatus, ok bool) {
	assigned := maps.Clone(p.assigned)
	for query != "" {
		match := p.statement.FindStringSubmatch(query)
		if match == nil {
			return nil, false
		}
		name, value := strings.ToLower(match[1]+match[3]), match[2]
		switch _, isReported := p.reported[name]; {
		case isReported:
		case !p.unreported || !slices.Contains(p.names, name):
			return nil, false
		case value == "":
			delete(assigned, name)
		default:
			if assigned[name] = value; name == "search_path" { // PgBouncer uses only this value without quoting it
				status = &pgproto3.ParameterStatus{Name: name, Value: value}
			}
		}
		query = query[len(match[0]):]
	}
	p.assigned = assigned
	return status, true
}

// restoreSQL returns the statements that set the parameters again, each after a semicolon.
func (p *parameters) restoreSQL() string {
	var sql strings.Builder
	separator := "; SELECT "
	for _, name := range slices.Sorted(maps.Keys(p.reported)) {
		fmt.Fprintf(&sql, "%spg_catalog.set_config(%s, E%s, false)", separator, quote(name),
			quote(strings.ReplaceAll(p.reported[name], `\`, `\\`)))
		separator = ", "
	}
	for name, value := range p.assigned {
		fmt.Fprintf(&sql, "; SET %s=%s", name, value)
	}
	return sql.String()
}
