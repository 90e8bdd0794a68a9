package declaration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

// Path is the REST route that plans or applies a declaration. It takes a Request and returns a Plan.
const Path = "/pgha/apply"

// ApplyTimeout limits one run, including init_sql.
const ApplyTimeout = 10 * time.Minute

const (
	lockTimeout  = 10 * time.Second
	pollInterval = time.Second
	// checkInterval is how often the leader compares an unchanged declaration with the server.
	checkInterval = 30 * time.Second
	maxRetryDelay = 5 * time.Minute
)

// Request is the body of a request to Path.
type Request struct {
	Declaration *config.Declaration `json:"declaration"`
	// DryRun only returns the plan.
	DryRun bool `json:"dry_run"`
	// Approved lists the changes that the client has seen. If the plan now has another one, nothing is changed.
	Approved []Change `json:"approved"`
}

// Applier applies declarations on the leader.
type Applier struct {
	env     feature.Env
	rotator Rotator
	poolers Poolers
	// applied holds the DeclaredID of the last successful run for pgha.declaration.
	applied atomic.Value
}

// Rotator is the part of passwords.Rotator that declarations share: the sessions, the passwords and the lock.
type Rotator struct {
	// Connect opens a superuser session in a local database, by default the agent's.
	Connect    func(ctx context.Context, database string) (*pgx.Conn, error)
	LoginStore func() credential.LoginStore
	// Changed is called after the password of a role was set in PostgreSQL.
	Changed func(ctx context.Context, role, password string)
	// Busy has the size 1, and is held by everything that changes roles.
	Busy *semaphore.Weighted
}

// Poolers is the part of pooler.Manager that declarations need.
type Poolers interface {
	// UnusedSessions returns the process IDs of the sessions that poolers keep without a client. They do not prevent a
	// drop.
	UnusedSessions(ctx context.Context) []int
	// InstallLookup lets the poolers' clients log in to a new database.
	InstallLookup(ctx context.Context)
}

// Register adds the service for pgha.declaration and the route Path. Declarations and rotations take turns.
func Register(host *feature.Host, rotator Rotator, poolers Poolers) *Applier {
	a := &Applier{env: host.Env, rotator: rotator, poolers: poolers}
	host.AddService(a.Service())
	host.AddService(ownRolesService())
	a.route().Mount(host)
	return a
}

// Pending reports whether pgha.declaration has roles or databases that this member has not applied yet as the leader.
func (a *Applier) Pending() bool {
	local := &a.env.Settings().Config.Pgha
	return local.Objects.HasObjects() && a.applied.Load() != local.DeclaredID
}

// run plans d and, if approve returns true, executes the plan.
func (a *Applier) run(
	ctx context.Context, d *config.Declaration, approve func(Plan) (bool, error),
) (_ Plan, err error) {
	ctx, cancel := context.WithTimeout(ctx, ApplyTimeout)
	defer cancel()
	if err := a.rotator.Busy.Acquire(ctx, 1); err != nil {
		return Plan{}, fmt.Errorf("another change of roles or databases is still running: %w", err)
	}
	defer a.rotator.Busy.Release(1)
	if err := feature.RequirePrimary(a.env.Member); err != nil {
		return Plan{}, err
	}
	p := &planner{
		decl: d, local: a.env.Settings().Config, unused: a.poolers.UnusedSessions,
		loginStore: a.rotator.LoginStore(), connect: a.rotator.Connect, changed: a.rotator.Changed,
	}
	if p.conn, err = p.connectTo(ctx, ""); err != nil {
		return Plan{}, fmt.Errorf("could not connect to the primary: %w", err)
	}
	defer func() { _ = p.conn.Close(ctx) }()
	if err := p.plan(ctx); err != nil {
		return Plan{}, err
	}
	if ok, err := approve(p.Plan); !ok {
		return p.Plan, err
	}
	log := a.env.Log.Named("declaration")
	for _, c := range p.Changes {
		log.Info("applying a declared change", zap.String("action", string(c.Action)), zap.String(c.Kind, c.Name),
			zap.String("detail", c.Detail))
	}
	err = p.execute(ctx)
	if slices.ContainsFunc(p.databases, func(w databaseWork) bool { return w.create }) {
		a.poolers.InstallLookup(ctx)
	}
	return p.Plan, err
}

// Apply carries out a request. If the declaration is refused, the error has the type config.Problems.
func (a *Applier) Apply(ctx context.Context, req Request) (Plan, error) {
	if found := conflicts(req.Declaration, a.env.Settings().Config.Pgha.Objects); len(found) > 0 {
		return Plan{}, found
	}
	return a.run(ctx, req.Declaration, req.approves)
}

// approves reports whether the request allows p to be executed.
func (r Request) approves(p Plan) (bool, error) {
	for _, c := range p.Changes {
		if !r.DryRun && !slices.Contains(r.Approved, c) {
			return false, errhint.With(fmt.Errorf("the plan has changed (%s); nothing was changed", c),
				"repeat the command")
		}
	}
	return !r.DryRun, nil
}

// conflicts returns the objects of d that the members declare differently. The leader would revert them.
func conflicts(d, members *config.Declaration) (found config.Problems) {
	if members == nil {
		return nil
	}
	const remedy = "the members' pgha.declaration has a different entry, which would revert this one: change it there"
	for i, r := range d.Roles {
		if other := members.Role(r.Name); other != nil && !reflect.DeepEqual(r, *other) {
			found = append(found, d.Problem(fmt.Sprintf("roles[%d].name", i), r.Name, remedy))
		}
	}
	for i, db := range d.Databases {
		if other := members.Database(db.Name); other != nil && !reflect.DeepEqual(db, *other) {
			found = append(found, d.Problem(fmt.Sprintf("databases[%d].name", i), db.Name, remedy))
		}
	}
	return found
}

func (a *Applier) route() feature.Route[Request, Plan] {
	return feature.Route[Request, Plan]{
		Method: http.MethodPost, Path: Path, Access: api.Admin, Timeout: ApplyTimeout, Serve: a.serve,
		Action: "apply a declaration",
		Strict: true, // a key from a newer pghactl must not be ignored
	}
}

// serve responds to a refused declaration with the status 422, and one problem per line of the message.
func (a *Applier) serve(r *http.Request, req Request) (Plan, error) {
	if req.Declaration == nil {
		return Plan{}, feature.BadRequest(errors.New("could not decode the request: it has no declaration"))
	}
	plan, err := a.Apply(r.Context(), req)
	if req.DryRun {
		api.NoChange(r.Context())
	}
	var changes []string
	for _, c := range plan.Changes {
		changes = append(changes, c.String())
	}
	api.DescribeChange(r.Context(), "", strings.Join(changes, "\n"))
	if _, refused := errors.AsType[config.Problems](err); refused {
		return plan, feature.Refuse(http.StatusUnprocessableEntity, "declaration_refused", err)
	} else if err != nil {
		return plan, feature.Refuse(http.StatusConflict, "apply_failed", err)
	}
	return plan, nil
}

// Service returns the service that applies pgha.declaration: after a promotion, after each change, and periodically.
func (a *Applier) Service() feature.Service {
	return feature.Service{Name: "declared roles and databases", LeaderOnly: true, Run: a.keepApplied}
}

func (a *Applier) keepApplied(ctx context.Context, env feature.Env) error {
	const source = "declaration"
	defer env.Problems.Clear(source)
	var last *config.Config // a reload also repeats a failed attempt immediately
	var next time.Time
	backoff := wait.Backoff{Min: 2 * pollInterval, Max: maxRetryDelay}
	for range env.Every(ctx, pollInterval, func() bool { return a.env.Settings().Config.Pgha.Objects.HasObjects() }) {
		c, state := a.env.Settings().Config, env.Member.State()
		switch {
		case !c.Pgha.Objects.HasObjects(), state.Paused:
			env.Problems.Clear(source)
		case !state.Writable, c == last && time.Now().Before(next):
		default:
			other := cluster.Decode(a.env.Snapshot(), c.Scope).DeclaresOtherwise(c.Name, c.Pgha.DeclaredID)
			if other != "" {
				env.Problems.Set(source, problem.New(problem.DeclaredConfigNotApplied,
					"pgha.declaration: %s and %s have different declarations, so neither is applied", c.Name, other).
					WithRemedy("give all members the same file, then run pghactl reload"))
				break
			}
			problems, ok := a.applyOwn(ctx, c.Pgha.Objects)
			if ctx.Err() != nil {
				return nil // the service was stopped
			}
			env.Problems.Set(source, problems...)
			if ok || c != last {
				backoff.Reset()
			}
			last, next = c, time.Now().Add(backoff.Next())
			if ok {
				next = time.Now().Add(checkInterval)
				a.applied.Store(c.Pgha.DeclaredID)
			}
		}
	}
	return nil
}

// notApplied blames the declaration only if it was refused, or if PostgreSQL rejected one of its statements.
func notApplied(err error) problem.Problem {
	p := problem.New(problem.DeclaredObjectsNotApplied, "could not apply pgha.declaration: %s",
		safetext.Truncate(strings.ReplaceAll(err.Error(), "\n", "; "), 1000))
	_, mistake := errors.AsType[config.Problems](err)
	if failure, ok := errors.AsType[*pgconn.PgError](err); ok {
		// These classes are lost connections, deadlocks, exhausted resources, locks, cancellations and I/O errors.
		mistake = !slices.ContainsFunc([]string{"08", "40", "53", "55P03", "57", "58"}, func(class string) bool {
			return strings.HasPrefix(failure.Code, class)
		})
	}
	remedy := "the leader retries; if the problem persists, fix the cause that it names"
	if mistake {
		p.Setting, remedy = "pgha.declaration", "correct the declaration on all members, then run pghactl reload"
	}
	return p.WithRemedy("%s", cmp.Or(errhint.Of(err), remedy))
}

func (a *Applier) applyOwn(ctx context.Context, d *config.Declaration) (problems []problem.Problem, ok bool) {
	plan, err := a.run(ctx, d, func(Plan) (bool, error) { return true, nil })
	if err != nil {
		return []problem.Problem{notApplied(err)}, false
	}
	for _, role := range plan.Unavailable {
		problems = append(problems, problem.New(problem.PasswordUnavailable,
			"the leader does not have the password of role %s, which remains valid", role).
			WithRemedy("read it on the member that generated it, or run pghactl rotate-password %s", role))
	}
	return problems, true
}
