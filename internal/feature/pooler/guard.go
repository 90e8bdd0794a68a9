package pooler

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgha/pgha/internal/base/wait"
)

const (
	// dumpQuery is the first query of pg_dump, pg_dumpall and pg_restore, and is in the header of each SQL dump. These
	// programs rely on settings that they make outside a transaction. Without them, a dump can silently lack the rows
	// that a policy hides, and a restore can choose the wrong tablespace or owner.
	dumpQuery = "SELECT pg_catalog.set_config('search_path', '', false)"

	// resetQuery is like DISCARD ALL, but keeps the statements that PgBouncer has prepared. RESET ALL is first, because
	// it removes a short statement_timeout.
	resetQuery = "RESET ALL; RESET ROLE; CLOSE ALL; UNLISTEN *; SELECT pg_catalog.pg_advisory_unlock_all(); " +
		"DISCARD TEMP; DISCARD SEQUENCES"
	// deallocateQuery removes the statements of the SQL command PREPARE.
	deallocateQuery = `DO $$DECLARE n pg_catalog.text; BEGIN
FOR n IN SELECT name FROM pg_catalog.pg_prepared_statements WHERE from_sql
LOOP EXECUTE pg_catalog.format('DEALLOCATE %I', n); END LOOP; END$$`
	// maxResets is how often a reset is tried. A client's cancel request or timeout can interrupt one.
	maxResets = 3
	// maxStatements bounds guard.statements, and maxName is the prefix of a name that the server distinguishes.
	maxStatements, maxName = 1000, 63

	codeNotSupported  = "0A000"
	codeWarning       = "01000"
	codeNoConnections = "55000" // at login: the database does not allow connections
)

var errDump = errors.New("the client is a dump or a restore")

// residue is a set of the kinds of session state that a transaction may have left.
type residue uint8

const (
	anyState residue = 1 << iota
	sqlPrepared
	lockOrListen
	// pathOrRole is a session's search_path or role. Without a warning, a client would not notice that it has lost them.
	pathOrRole
)

// residueOfTag returns what a command may have left, by the tag of its CommandComplete message.
func residueOfTag(tag []byte) residue {
	switch string(bytes.TrimSuffix(tag, []byte{0})) {
	case "SET", "RESET", "DECLARE CURSOR", "DO", "CALL":
		return anyState
	case "PREPARE":
		return sqlPrepared
	case "LISTEN":
		return lockOrListen
	}
	return 0
}

// residueOfText returns what a query may leave that no tag shows. A false match only costs a reset.
func (g *guard) residueOfText(query []byte, truncated bool) (r residue) {
	if truncated {
		r = anyState
	}
	g.lower = append(g.lower[:0], query...)
	sql := g.lower
	for i, c := range sql {
		if 'A' <= c && c <= 'Z' {
			sql[i] += 'a' - 'A'
		}
	}
	if rest, ok := bytes.CutPrefix(sql, []byte("set ")); ok {
		rest = bytes.TrimPrefix(rest, []byte("session "))
		isPath := bytes.HasPrefix(rest, []byte("search_path")) || bytes.HasPrefix(rest, []byte("schema "))
		if isPath && !g.keepsPath || bytes.HasPrefix(rest, []byte("role ")) {
			r |= pathOrRole
		}
	}
	if bytes.Contains(sql, []byte("advisory_lock")) { // not pg_advisory_xact_lock
		return r | lockOrListen
	}
	contains := func(word string) bool { return bytes.Contains(sql, []byte(word)) }
	temporary := []string{"pg_temp", "temporary", "temp ", "temp\t", "temp\n", "temp\r"}
	if contains("set_config") || contains("pg_settings") || contains("temp") && slices.ContainsFunc(temporary, contains) {
		r |= anyState
	}
	return r
}

// guard keeps the clients that share one server connection from affecting each other. It refuses dumps and restores.
// And if a transaction may have left session state, it resets the session before PgBouncer receives the ReadyForQuery
// on which it passes the connection to the next client.
//
// PgBouncer's server_reset_query_always would instead add up to two round trips to every transaction. It also destroys
// the unnamed statement, which drivers such as lib/pq prepare in one round trip and execute in the next.
type guard struct {
	*relay
	requests, responses *wire
	// refused is set when the session is being ended because of dumpQuery.
	refused atomic.Bool

	// mu protects the fields of this group.
	mu      sync.Mutex
	residue residue
	// pending counts the requests whose ReadyForQuery is outstanding, and syncs the Sync messages since the last
	// Execute or Query. unsynced is set between an extended query's first message and its Sync.
	pending, syncs int
	unsynced       bool
	// copyIn is set from the server's CopyInResponse, and copySyncs from the client's end of the COPY, in either order.
	// Only a server that has begun the COPY has ignored these Sync messages.
	copyIn    bool
	copySyncs int
	// statements holds the prepared statements that leave a residue, by name. Those that do not fit are in unlisted,
	// which then applies to every statement.
	statements map[string]residue
	unlisted   residue
	// keepsPath is set if PgBouncer keeps each client's search_path.
	keepsPath bool
	lower     []byte // buffer of residueOfText
	// assignment is the only pending request, if that is a query that begins with SET or RESET.
	assignment string

	// Only forwardResponses uses these. resets counts the attempts of the reset in progress, which is for resetting.
	// failed is set if there was an error since the last ReadyForQuery.
	parameters       parameters
	resets           int
	resetting        residue
	loggedIn, failed bool
}

func newGuard(r *relay, pool, server net.Conn) *guard {
	return &guard{
		relay: r, requests: newWire(pool, server), responses: newWire(server, pool),
		statements: map[string]residue{},
		parameters: parameters{r.tracking, map[string]string{}, map[string]string{}},
	}
}

// forwardRequests runs until a connection fails. After errDump, the server closes its connection.
func (g *guard) forwardRequests() error {
	for typeSize := 0; ; typeSize = 1 {
		m, err := g.requests.peek(typeSize)
		if err != nil {
			return err
		}
		if g.guarded && m.kind == 'Q' && bytes.HasPrefix(m.body, []byte(dumpQuery)) {
			g.refused.Store(true)
			return cmp.Or(g.requests.send(&pgproto3.Terminate{}), errDump)
		}
		if g.guarded {
			g.observeRequest(m)
		}
		if err := g.requests.forward(m); err != nil {
			return err
		}
	}
}

func (g *guard) observeRequest(m message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	first, rest, _ := bytes.Cut(m.body, []byte{0})
	g.assignment = ""
	switch m.kind {
	case 'Q': // Query
		alone := g.pending == 0 && !g.unsynced && g.residue == 0 && !m.truncated
		if alone && (bytes.HasPrefix(first, []byte("SET ")) || bytes.HasPrefix(first, []byte("RESET "))) {
			g.assignment = string(first)
		}
		g.residue |= g.residueOfText(first, m.truncated)
		fallthrough
	case 'F': // FunctionCall
		g.pending++
		g.syncs, g.unsynced = 0, false
	case 'S': // Sync
		g.pending++
		g.syncs++
		g.unsynced = false
	case 'c', 'f': // CopyDone, CopyFail
		g.copySyncs, g.syncs = g.syncs, 0
		g.discountSyncs()
	case 'P': // Parse
		g.recordStatement(statementName(first), g.residueOfText(rest, m.truncated))
		g.unsynced = true
	case 'B': // Bind
		name, _, _ := bytes.Cut(rest, []byte{0})
		g.residue |= g.statements[string(statementName(name))] | g.unlisted
		g.unsynced = true
	case 'E': // Execute
		g.syncs, g.unsynced = 0, true
	case 'C': // Close
		if name, isStatement := bytes.CutPrefix(first, []byte("S")); isStatement {
			delete(g.statements, string(statementName(name)))
		}
		g.unsynced = true
	case 'D': // Describe
		g.unsynced = true
	}
}

func statementName(name []byte) []byte { return name[:min(len(name), maxName)] }

func (g *guard) recordStatement(name []byte, r residue) {
	if len(name) == 0 { // a named statement cannot be replaced
		delete(g.statements, "")
	}
	switch {
	case r == 0:
	case len(g.statements) < maxStatements:
		g.statements[string(name)] |= r
	default:
		g.unlisted = anyState
	}
}

// discountSyncs removes the Sync messages that the server has ignored from pending. Removing others would start a reset
// while a request is outstanding, and the client would take the reset's result for that of its request.
func (g *guard) discountSyncs() {
	if g.copyIn {
		g.pending, g.copySyncs = max(0, g.pending-g.copySyncs), 0
	}
}

// forwardResponses runs until a connection fails or ctx ends.
func (g *guard) forwardResponses(ctx context.Context) {
	for {
		m, err := g.responses.peek(1)
		pass := false
		if err == nil {
			pass, err = g.observeResponse(ctx, m)
		}
		if err == nil && pass {
			err = g.responses.forward(m)
		} else if err == nil {
			err = g.responses.skip(m)
		}
		if err != nil {
			break
		}
	}
	if g.refused.Load() {
		_ = g.responses.send(&pgproto3.ErrorResponse{
			Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: codeNotSupported,
			Message: "dumps, restores and other programs that clear search_path cannot use a transaction pool",
			Hint:    "Connect to " + g.sessionAddress + " instead.",
		})
	}
	_ = g.responses.flush() // the connection is closed in any case
}

// observeResponse reports whether PgBouncer is to receive m.
func (g *guard) observeResponse(ctx context.Context, m message) (pass bool, err error) {
	switch m.kind {
	case 'S': // ParameterStatus
		var p pgproto3.ParameterStatus
		if p.Decode(m.body) == nil {
			g.parameters.report(p.Name, p.Value)
		}
		return true, nil
	case 'E': // ErrorResponse
		var e pgproto3.ErrorResponse
		if !g.loggedIn && e.Decode(m.body) == nil && (e.Code == codeNoDatabase || e.Code == codeNoConnections) {
			wait.Sleep(ctx, g.loginDelay) // PgBouncer opens one connection of a pool at a time
		}
		g.failed = true
	case 'C': // CommandComplete
		if r := residueOfTag(m.body); r != 0 && g.resets == 0 {
			g.mu.Lock()
			g.residue |= r
			g.mu.Unlock()
		}
	case 'G': // CopyInResponse
		g.mu.Lock()
		g.copyIn = true
		g.discountSyncs()
		g.mu.Unlock()
	case 'Z': // ReadyForQuery
		if g.loggedIn = true; g.guarded {
			return g.ready(string(m.body) == "I")
		}
	}
	return g.resets == 0, nil
}

// ready handles a ReadyForQuery. If it starts a reset, the reset's own ReadyForQuery takes the place of this one.
func (g *guard) ready(idle bool) (pass bool, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	failed := g.failed
	if g.failed = false; g.resets == 0 {
		g.pending = max(0, g.pending-1)
	} else if failed {
		g.residue |= g.resetting
	}
	if g.copyIn = false; failed || g.pending == 0 {
		g.copySyncs = 0
	}
	_, g.keepsPath = g.parameters.reported["search_path"]
	if g.assignment != "" && g.resets == 0 && idle && !failed {
		status, ok := g.parameters.apply(g.assignment)
		if ok {
			g.residue = 0
		}
		if status != nil {
			err = g.responses.send(status)
		}
	}
	if g.residue == 0 || !idle || g.pending > 0 || g.unsynced { // in the last cases, the client keeps the connection
		g.resets = 0
		return true, err
	}
	if g.resets == maxResets {
		return false, errors.New("could not reset the session")
	}
	if g.resets == 0 && g.residue&(lockOrListen|pathOrRole) != 0 {
		err = g.responses.send(g.warning())
	}
	g.resets++
	g.resetting, g.residue = g.residue, 0
	return false, errors.Join(err, g.requests.send(&pgproto3.Query{String: g.resetSQL()}))
}

func (g *guard) warning() *pgproto3.NoticeResponse {
	lost, remedy := "advisory locks and LISTEN", ""
	if g.residue&lockOrListen == 0 {
		lost, remedy = "SET search_path and SET ROLE", "use ALTER ROLE ... SET, or "
	}
	return &pgproto3.NoticeResponse{
		Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: codeWarning,
		Message: "in a transaction pool, " + lost + " end with the transaction",
		Hint:    "To keep them, " + remedy + "connect to " + g.sessionAddress + ".",
	}
}

func (g *guard) resetSQL() string {
	if g.resetting&sqlPrepared != 0 {
		return resetQuery + "; " + deallocateQuery + g.parameters.restoreSQL()
	}
	return resetQuery + g.parameters.restoreSQL()
}
