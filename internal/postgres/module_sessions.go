package postgres

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/procfs"
)

// clientSession identifies a session. PIDs are reused.
type clientSession struct {
	PID   int       `json:"pid"`
	Start time.Time `json:"start"`
}

const (
	// sessionsQuery lists the processes of a primary that are connected to a database. It avoids pg_stat_activity, whose
	// cost grows with the square of their number.
	sessionsQuery = `SELECT json_agg(json_build_object('pid', pg_stat_get_backend_pid(id),
  'start', pg_stat_get_backend_start(id)))
 FROM pg_stat_get_backend_idset() id WHERE pg_stat_get_backend_dbid(id) <> 0 AND NOT pg_is_in_recovery()`
	// clientsQuery selects the clients that have finished their login, and so have loaded their libraries. The agent's
	// own sessions load none, because it cancels its probe commits.
	clientsQuery = `SELECT ARRAY(SELECT a.pid FROM unnest($1::int[]) p, pg_stat_get_activity(p) a
 WHERE a.backend_type = 'client backend' AND a.application_name <> '` + applicationName + `'
  AND (a.query_start IS NOT NULL OR a.wait_event = 'ClientRead') ORDER BY 1)`
)

// ModuleSessions finds the sessions that lack the module although it is configured: those that are older than the
// setting, and those for which it is overridden. It is not safe for concurrent use.
type ModuleSessions struct {
	server *Server
	loaded map[clientSession]bool
}

// NewModuleSessions returns a ModuleSessions for s.
func NewModuleSessions(s *Server) *ModuleSessions { return &ModuleSessions{server: s} }

// Problems returns at most one problem.
func (m *ModuleSessions) Problems(ctx context.Context) ([]problem.Problem, error) {
	if _, altered := m.server.Config.AlteredParameters()[sessionPreloadSetting]; altered {
		return []problem.Problem{problem.New(problem.ModuleNotLoaded,
			"ALTER SYSTEM has set %s, so sessions do not load pgha's module", sessionPreloadSetting).
			WithRemedy("set your libraries with pghactl edit-config -p %s=…; then, "+problem.InPsql+
				"ALTER SYSTEM RESET %[1]s; SELECT pg_reload_conf();", sessionPreloadSetting)}, nil
	}
	lacking, err := m.lacking(ctx)
	if err != nil {
		return nil, fmt.Errorf("could not list the sessions: %w", err)
	}
	if len(lacking) == 0 {
		return nil, nil
	}
	const listed = 5
	pids := strings.ReplaceAll(strings.Trim(fmt.Sprint(lacking[:min(listed, len(lacking))]), "[]"), " ", ", ") +
		pick(len(lacking) > listed, ", …", "")
	return []problem.Problem{problem.New(problem.ModuleNotLoaded,
		"pgha's module is not loaded in %s (PID %s)", english.Plural(len(lacking), "session", ""), pids).
		WithRemedy("reconnect these clients; if their role or database sets %s, reset it there, and set it with "+
			"pghactl edit-config", sessionPreloadSetting)}, nil
}

// lacking returns the PIDs of the clients' sessions without the module.
func (m *ModuleSessions) lacking(ctx context.Context) (pids []int, err error) {
	var sessions []clientSession
	if err := m.server.Status.queryRow(ctx, sessionsQuery, &sessions); err != nil {
		return nil, err
	}
	loaded := make(map[clientSession]bool, len(sessions))
	for _, s := range sessions {
		if m.loaded[s] || !lacksModule(s.PID) {
			loaded[s] = true
		} else {
			pids = append(pids, s.PID)
		}
	}
	m.loaded = loaded
	if len(pids) == 0 {
		return nil, nil
	}
	err = m.server.Status.withConn(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, clientsQuery, pids).Scan(&pids)
	})
	return slices.DeleteFunc(pids, func(pid int) bool { return !lacksModule(pid) }), err // it may have been logging in
}

// lacksModule reports whether a process is known to run without the module. PostgreSQL shows only a session's own
// libraries.
func lacksModule(pid int) bool {
	mapped, err := os.ReadFile(procfs.Path(pid, "maps"))
	if err != nil || bytes.Contains(mapped, []byte("/"+ModuleName)) {
		return false
	}
	return bytes.Contains(mapped, []byte("[stack]")) // the list of a process that is exiting ends early
}
