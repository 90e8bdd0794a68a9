package pooler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
)

// StatusPath is the REST API's route for Manager.Status.
const StatusPath = "/pgha/poolers"

// maxLoginRetry is the highest server_login_retry, in seconds, that is not reported.
const maxLoginRetry = 1

// maxWaitWithoutServer is how long, in seconds, clients may wait in a pool that has no server connection.
const maxWaitWithoutServer = 5

// The values of Status.State.
const (
	StateRunning     = "running"
	StatePausedByUs  = "paused by pgha"
	StatePaused      = "paused" // as a whole or at least one database, by someone else
	StateUnavailable = "unavailable"
)

// Status describes one PgBouncer. Its JSON form is documented output of pghactl.
type Status struct {
	Address string `json:"address"`
	State   string `json:"state"`
	Version string `json:"version,omitempty"`
	// Supervised is set if `pgha-agent pooler` runs it.
	Supervised bool   `json:"supervised"`
	PoolMode   string `json:"pool_mode,omitempty"`
	// OnMember is set if it is one of the poolers that every member runs (pgha.poolers.on_members).
	OnMember bool `json:"on_member,omitempty"`
	// Clients includes those that are Waiting for a server connection.
	Clients  int               `json:"clients"`
	Waiting  int               `json:"waiting"`
	Servers  int               `json:"servers"`
	Problems []problem.Problem `json:"problems,omitempty"`
	// BlockedBy describes the sessions on which a pause has timed out within blockersShown.
	BlockedBy []string `json:"blocked_by,omitempty"`

	stalledRoles []string
}

// blockersShown is how long Status reports the sessions on which a pause has timed out.
const blockersShown = 30 * time.Second

type blockers struct {
	sessions []string
	at       time.Time
}

// publicProblems is like Problems, but names no role or database, because anybody can read an agent's problems. It
// leaves out a pooler that was available in the previous list, which may only be restarting.
func publicProblems(list, previous []Status) (problems []problem.Problem) {
	for _, s := range list {
		for _, p := range s.Problems {
			if p.Code == PoolerStalled {
				p.Summary = "pooler " + s.Address + " has waiting clients and no server connection for them; " +
					"pghactl poolers names their role"
			}
			failed := func(old Status) bool { return old.Address == s.Address && old.State == StateUnavailable }
			if !preventsPause(p) || slices.ContainsFunc(previous, failed) {
				problems = append(problems, p)
			}
		}
	}
	return problems
}

// Problems returns the problems of all poolers.
func Problems(list []Status) (problems []problem.Problem) {
	for _, s := range list {
		problems = append(problems, s.Problems...)
	}
	return problems
}

// Status inspects all poolers, and checks everything that a pause needs. It changes nothing.
func (m *Manager) Status(ctx context.Context) []Status {
	targets := m.open(ctx, m.opts.Settings())
	defer closeAll(targets)
	each(targets, func(t *target) error {
		if rows, err := t.query(ctx, "SHOW VERSION"); err == nil && len(rows) == 1 {
			t.settings["version"] = rows[0]["version"]
		}
		if markerIn(t.settings).pausing() {
			return nil // the route is changing
		}
		// Older versions would log an error for each inspection.
		t.foreignPause = versionNumber(t.settings["version"]) >= 119 && t.pausedAsWhole(ctx)
		return t.checkRoutes(ctx)
	})
	list := []Status{}
	for _, t := range targets {
		s := t.status()
		s.OnMember = m.opts.Settings().OnMembers && !t.optional
		stored, _ := m.blockers.Load(t.Address)
		if b, ok := stored.(blockers); ok && time.Since(b.at) < blockersShown {
			s.BlockedBy = b.sessions
		}
		list = append(list, s)
	}
	return list
}

func (t *target) status() Status {
	s := Status{
		Address: t.Address, State: StateRunning, Supervised: t.supervised(),
		PoolMode: printable(t.settings["pool_mode"]),
		Version:  printable(strings.TrimPrefix(t.settings["version"], "PgBouncer ")),
	}
	for _, pool := range t.pools {
		s.Waiting += int(pool.number("cl_waiting"))
		s.Clients += int(pool.number("cl_active") + pool.number("cl_waiting"))
		s.Servers += pool.servers()
	}
	s.Problems = versions.Check(versions.Found{Program: versions.PgBouncer, Version: s.Version, At: t.Address})
	switch {
	case t.err != nil:
		s.State = StateUnavailable
		s.Problems = append(s.Problems, t.problem())
		return s
	case markerIn(t.settings).pausing():
		s.State = StatePausedByUs
	case t.foreignPause, slices.ContainsFunc(t.databases, func(db row) bool { return db["paused"] == "1" }):
		s.State = StatePaused
	default:
		s.addStalledPools(t.member, t.pools)
	}
	if retry := t.settings.number("server_login_retry"); retry > maxLoginRetry {
		s.Problems = append(s.Problems, Codes().New(PoolerSlowRetry,
			"pooler %s rejects clients for %g s after a failed login to the server", t.Address, retry).
			WithRemedy("set server_login_retry = 0.1 in pgbouncer.ini"))
	}
	return s
}

// problem describes t.err.
func (t *target) problem() problem.Problem {
	host, port, _ := net.SplitHostPort(t.Address)
	p := Codes().New(PoolerSetupFailed, "pooler %s: %v", t.Address, t.err).
		WithEffect("it cannot be paused, so switchovers are refused").
		WithRemedy("%s", cmp.Or(t.hint, "check pgha.poolers and the log of PgBouncer"))
	p.Code = cmp.Or(t.code, p.Code)
	switch {
	case t.member == "":
		return p.About(versions.PgBouncer, host)
	case t.code == "", t.code == problem.LoginFailed:
		return p.About(problem.Pooler, t.member)
	}
	return problem.Unavailable(t.code, t.err, problem.Pooler, t.member, port)
}

// preventsPause reports whether p, a problem of a Status, is that of an unavailable pooler.
func preventsPause(p problem.Problem) bool { return p.Service != "" }

// servers returns the number of usable server connections in a row of SHOW POOLS.
func (r row) servers() int {
	return int(r.number("sv_active") + r.number("sv_idle") + r.number("sv_used") + r.number("sv_tested"))
}

// addStalledPools reports the first pool whose clients wait because it cannot connect to the primary.
func (s *Status) addStalledPools(member string, pools []row) {
	for _, pool := range pools {
		if pool.number("maxwait") < maxWaitWithoutServer || pool.servers() > 0 {
			continue
		}
		s.stalledRoles = append(s.stalledRoles, pool["user"])
		if len(s.stalledRoles) == 1 {
			s.Problems = append(s.Problems, Codes().New(PoolerStalled,
				"pooler %s has waiting clients and no server connection for role %s in database %s",
				s.Address, printable(pool["user"]), printable(pool["database"])).About("", member).
				WithRemedy(
					"if the role's password was changed, log in once through this pooler; otherwise see its log",
				))
		}
	}
}

// poolersTimeout exceeds the time in which an agent gives up on a pooler that does not respond.
const poolersTimeout = 8 * time.Second

// List returns the connection poolers as the leader sees them or, without a leader, as another member does. The list
// is empty if that member has none in pgha.poolers.
func List(ctx context.Context, c *admin.Client, state *cluster.State) ([]Status, error) {
	members := admin.LeaderFirst(state)
	if len(members) == 0 || !members[0].IsPgha() {
		return nil, errhint.With(errors.New("could not inspect the poolers: the leader does not run pgha"),
			"check the members: pghactl list %s", state.Scope)
	}
	list, err := admin.Get[[]Status](ctx, c, members[0], poolersTimeout, StatusPath)
	if err != nil {
		return nil, fmt.Errorf("could not inspect the poolers: %w", err)
	}
	return list, nil
}

// Exist is for admin.Checks. It reports whether the leader lists any pooler, whether that responds or not.
func Exist(ctx context.Context, c *admin.Client, state *cluster.State) (bool, error) {
	list, err := List(ctx, c, state)
	return len(list) > 0, err
}

// CheckMove is for admin.Checks. It returns the preflight checks of the poolers. If the leader does not report them, it
// still refuses a switchover for which it cannot pause them.
func CheckMove(ctx context.Context, c *admin.Client, state *cluster.State, move cluster.Move) (checks []cluster.Check) {
	hasPrimary := state.Leader.Present && !state.Config.StandbyCluster
	if move.Failover || move.WithoutPoolers || !hasPrimary {
		return nil
	}
	list, _ := List(ctx, c, state)
	for _, p := range Problems(list) {
		check := cluster.Check{Problem: problem.Problem{Severity: problem.Warning, Summary: p.Summary}}
		if preventsPause(p) && move.At.IsZero() {
			check.Severity = problem.Critical
			check.Remedy = p.Remedy + "\nto switch over without pausing the poolers, add --without-poolers"
		}
		checks = append(checks, check)
	}
	if len(list) > 0 && !slices.ContainsFunc(list, func(s Status) bool { return s.State == StateUnavailable }) {
		checks = append(checks, cluster.Check{Problem: problem.Problem{
			Severity: problem.Info,
			Summary:  fmt.Sprintf("all poolers respond (%d)", len(list)),
		}})
	}
	return checks
}
