// Package drill injects a fault into a healthy cluster while it writes like an application, and reports the outage,
// the errors and the lost rows that the writer observed. pghactl runs the drill; the agent provides the faults.
package drill

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
)

// Kind is the fault of a drill.
type Kind string

const (
	// Switchover moves the primary to the best standby.
	Switchover Kind = "switchover"
	// Crash kills the primary's postmaster with SIGKILL.
	Crash Kind = "crash"
	// Hang stops all of the primary's processes with SIGSTOP, until pgha.stall_timeout causes a failover.
	Hang Kind = "hang"
)

// doctorTimeout is longer than doctor's default, because a member that responds late would refuse the drill.
const doctorTimeout = 30 * time.Second

// Options describes a drill.
type Options struct {
	Kind Kind
	// Through is the connection string of the writer. libpq's environment variables complete it. If it is empty, the
	// writer connects to the members directly.
	Through string
	// Members, if set, verifies the members when the writer connects to them directly.
	Members *tls.Config
	// Limit is the longest acceptable outage. Zero accepts any.
	Limit time.Duration
	// Timeout is how long to wait for writes to resume after the fault.
	Timeout time.Duration
	// Requester names the person, for the record of the role change.
	Requester string
	// Examine returns the findings of pghactl doctor within timeout. A critical one refuses the drill.
	Examine func(ctx context.Context, state *cluster.State, timeout time.Duration) []cluster.Problem
	// Confirm is called after all checks and before the first change. Its error ends the drill.
	Confirm func(summary string) error
	// Progress receives one line for each step.
	Progress func(format string, args ...any)
}

// Validate returns an *admin.InvalidRequestError if an option is invalid.
func (o Options) Validate() error {
	switch {
	case o.Kind != Switchover && o.Kind != Crash && o.Kind != Hang:
		return errhint.With(admin.Invalidf("invalid --kind %q", o.Kind), "use %s, %s or %s", Switchover, Crash, Hang)
	case o.Limit < 0:
		return errhint.With(admin.Invalidf("invalid --limit %s", o.Limit), "use a duration such as 2s")
	case o.Timeout <= o.Limit:
		return errhint.With(admin.Invalidf("invalid --timeout %s", o.Timeout),
			"use a duration that is longer than --limit")
	case o.Through == "":
		return nil
	}
	_, err := parseDSN(o.Through)
	return err
}

func parseDSN(dsn string) (*pgx.ConnConfig, error) {
	config, err := pgx.ParseConfig(dsn)
	if err != nil { // its text can contain the password
		return nil, errhint.With(
			admin.Invalidf("invalid --through: could not parse the connection string or read its files"),
			"use the form 'host=db port=5000 user=app dbname=app', and check the PG… environment variables",
		)
	}
	return config, nil
}

// directDSN returns a connection string that lists all members and selects the writable one.
func directDSN(state *cluster.State) string {
	var hosts, ports []string
	for _, m := range state.Members {
		if host, port := m.HostPort(); host != "" {
			hosts, ports = append(hosts, host), append(ports, cmp.Or(port, "5432"))
		}
	}
	// A URL escapes the addresses, which come from the store.
	query := url.Values{
		"host": {strings.Join(hosts, ",")}, "port": {strings.Join(ports, ",")}, "target_session_attrs": {"read-write"},
	}
	return "postgres:///?" + query.Encode()
}

// Run checks the cluster, injects the fault and measures it. It returns an error if there is no result; use
// Result.Err to judge a result. The writer's table is dropped in either case.
func Run(ctx context.Context, client *admin.Client, state *cluster.State, o Options) (Result, error) {
	config, err := parseDSN(cmp.Or(o.Through, directDSN(state)))
	if err != nil {
		return Result{}, err
	}
	if o.Through == "" {
		postgres.TrustMembers(&config.Config, o.Members)
	}
	o.Progress("checking cluster %s", state.Scope)
	leader, err := checkCluster(ctx, client, state, o)
	if err != nil {
		return Result{}, err
	}
	w := newWriter(config)
	defer w.disconnect(ctx)
	before, err := checkRoute(ctx, client, leader, w)
	if err != nil {
		return Result{}, err
	}
	fault := map[Kind]string{
		Switchover: "switch over from " + leader.Name,
		Crash:      "kill PostgreSQL on " + leader.Name,
		Hang: fmt.Sprintf("hang PostgreSQL on %s until the failover (pgha.stall_timeout is %s)",
			leader.Name, state.Config.StallTimeout),
	}[o.Kind]
	if err := o.Confirm(fault + "; this interrupts the sessions of all applications"); err != nil {
		return Result{}, err
	}
	if err := w.createTable(ctx); err != nil {
		return Result{}, err
	}
	defer func() {
		if err := w.dropTable(ctx); err != nil {
			o.Progress("could not drop the table %s; drop it yourself: %s", w.table, err)
		}
	}()
	if err := w.checkUnpublished(ctx); err != nil {
		return Result{}, err
	}

	o.Progress("writing to the table %s", w.table)
	err = w.writeAround(ctx, before, o.Timeout, func(ctx context.Context) error {
		o.Progress("injecting the fault: %s", fault)
		return inject(ctx, client, state, leader, o)
	})
	if err != nil {
		return Result{}, err
	}
	present, err := w.presentRows(ctx)
	if err != nil {
		return Result{}, err
	}
	result := w.log.result(present)
	result.Cluster = state.Scope
	result.Kind = o.Kind
	result.From = leader.Name
	result.LimitSeconds = o.Limit.Seconds()
	if after, err := client.Load(ctx); err == nil { // the measurement is valid without it
		result.To = after.Leader.Name
	}
	return result, nil
}

// checkCluster returns the leader, or an error if the cluster is not healthy enough for a drill.
func checkCluster(ctx context.Context, client *admin.Client, state *cluster.State, o Options) (cluster.Member, error) {
	refuse := func(reason, hint string) (cluster.Member, error) {
		return cluster.Member{}, errhint.With(fmt.Errorf("drill refused: %s; nothing was changed", reason), "%s", hint)
	}
	if c := state.Config; o.Kind == Hang {
		switch needed := stallDuration(c.StallTimeout, c.LoopWait); {
		case c.StallTimeout == 0:
			return refuse("pgha.stall_timeout is 0, so a hung server would not be replaced",
				"to turn it on, run: pghactl edit-config "+state.Scope+" --set pgha.stall_timeout=15")
		case o.Timeout <= needed:
			return refuse(fmt.Sprintf("the failover can take %s to begin, but --timeout is %s", needed, o.Timeout),
				"use a longer --timeout")
		}
	}
	inspect := "for details, run: pghactl doctor " + state.Scope
	// The doctor and the preflight checks decide whether these prevent a drill.
	const tolerated = cluster.PatroniMember | cluster.MemberNotRunning | cluster.ParameterRejected | cluster.PendingRestart
	if err := state.CheckDisturbance(cluster.Disturbance{Tolerates: tolerated}); err != nil {
		return refuse(err.Error(), inspect)
	}
	for _, f := range o.Examine(ctx, state, doctorTimeout) {
		if f.Severity == problem.Critical {
			return refuse("critical finding: "+f.Summary, inspect)
		}
	}
	// A crash can end in a failover, so it needs a candidate too.
	for _, check := range client.Preflight(ctx, state, cluster.Move{Leader: state.Leader.Name}) {
		if check.Severity == problem.Critical {
			return refuse(check.Summary, cmp.Or(check.Remedy, inspect))
		}
	}
	leader, _ := state.LeadingMember()
	if o.Kind != Switchover && !leader.IsPgha() {
		return refuse("the leader "+leader.Name+" runs Patroni", "use --kind switchover")
	}
	return leader, nil
}

// checkRoute returns the start time of the leader's server, or an error unless the writer reaches that server. A system
// identifier would also match a restored copy of the cluster.
func checkRoute(ctx context.Context, client *admin.Client, leader cluster.Member, w *writer) (time.Time, error) {
	reached, err := w.serverStart(ctx)
	if err != nil {
		return reached, errhint.With(fmt.Errorf("could not connect the drill's writer: %w", err),
			"check --through; as in psql, PGUSER, PGPASSWORD and PGDATABASE complete it")
	}
	want, err := client.PostmasterStart(ctx, leader)
	if err == nil && !reached.Equal(want) {
		err = errhint.With(fmt.Errorf("drill refused: the writer reached a server other than the primary %s; "+
			"nothing was changed", leader.Name), "use the address on which applications write to this cluster")
	}
	return reached, err
}

func inject(ctx context.Context, client *admin.Client, state *cluster.State, leader cluster.Member, o Options) error {
	if o.Kind == Switchover {
		move := cluster.Move{Leader: leader.Name, Requester: strings.TrimSpace(o.Requester + " (drill)")}
		_, err := client.Switchover(ctx, state, move, o.Timeout)
		return err
	}
	if o.Kind == Hang {
		return injectHang(ctx, client, leader, o)
	}
	record, err := client.StartOperation(ctx, leader, crashKind, nil)
	if err == nil {
		_, err = client.WaitOperation(ctx, record.ID, func(feature.Record) {})
	}
	return err
}

// injectHang returns when the hung server has been killed or resumed. If ctx ends first, it requests that it be
// resumed.
func injectHang(ctx context.Context, client *admin.Client, leader cluster.Member, o Options) error {
	// Both requests have their own timeouts. Without the response to the first, the operation could not be canceled.
	uninterrupted := context.WithoutCancel(ctx)
	record, err := client.StartOperation(uninterrupted, leader, hangKind, nil)
	if err != nil {
		return err
	}
	if _, err = client.WaitOperation(ctx, record.ID, func(feature.Record) {}); err != nil && ctx.Err() != nil {
		o.Progress("ending the hang on %s", leader.Name)
		if err := client.CancelOperation(uninterrupted, record.ID); err != nil {
			o.Progress("could not end the hang; the agent ends it after pgha.stall_timeout: %s", err)
		}
	}
	return err
}

// Result is what the writer observed. Its JSON form is documented output of pghactl.
type Result struct {
	Cluster string `json:"cluster"`
	Kind    Kind   `json:"kind"`
	// From and To are the leaders before and after the fault. To is empty if the store could not be read.
	From string `json:"from"`
	To   string `json:"to"`
	// OutageSeconds is the longest time between two acknowledged writes that ended after the fault.
	OutageSeconds float64 `json:"outage_seconds"`
	LimitSeconds  float64 `json:"limit_seconds,omitempty"`
	Acknowledged  int     `json:"acknowledged_writes"`
	// Errors counts the failed connection attempts and writes. Causes groups them, in order of first occurrence.
	Errors int     `json:"errors"`
	Causes []Cause `json:"error_causes"`
	// Lost counts the acknowledged rows that the primary lacks afterward.
	Lost int `json:"lost_rows"`
}

// Cause is a group of errors.
type Cause struct {
	Text  string `json:"text"`
	Count int    `json:"count"`
}

// Err returns an error if rows were lost or the outage exceeded the limit.
func (r Result) Err() error {
	switch {
	case r.Lost > 0:
		return errhint.With(fmt.Errorf("drill failed: %d of %d acknowledged rows were lost", r.Lost, r.Acknowledged),
			"to prevent this, run: pghactl edit-config %s --set synchronous_mode=quorum", r.Cluster)
	case r.LimitSeconds > 0 && r.OutageSeconds > r.LimitSeconds:
		return errhint.With(
			fmt.Errorf("drill failed: the outage of %.3fs exceeds --limit %gs", r.OutageSeconds, r.LimitSeconds),
			"for the cluster's share of it, run: pghactl history %s", r.Cluster,
		)
	}
	return nil
}

// Print writes the result for a person.
func (r Result) Print(w io.Writer) {
	leader := r.From + " -> " + cmp.Or(r.To, "unknown")
	if r.From == r.To {
		leader = r.From + " (restarted)"
	}
	fmt.Fprintf(w, "Drill:      %s of cluster %s\nLeader:     %s\nOutage:     %.3fs\nLost rows:  %d of %d acknowledged\nErrors:     %d\n",
		r.Kind, r.Cluster, leader, r.OutageSeconds, r.Lost, r.Acknowledged, r.Errors)
	for _, c := range r.Causes {
		fmt.Fprintf(w, "%8d x  %.88s\n", c.Count, c.Text)
	}
}

// writeLog records the outcome of each write.
type writeLog struct {
	acks   []ack
	causes []Cause
	// fault is when the injection began.
	fault time.Time
}

type ack struct {
	id int64
	at time.Time
}

// maxCauses bounds the groups of errors, whose texts come from the server.
const maxCauses = 10

func (l *writeLog) fail(err error, connecting bool) {
	text := "connection lost"
	if failed, ok := errors.AsType[*pgconn.PgError](err); ok {
		text = failed.Message + " (SQLSTATE " + failed.Code + ")"
	} else if pgconn.Timeout(err) {
		text = "timeout"
	} else if connecting {
		text = "could not connect to a writable server"
	}
	find := func() int { return slices.IndexFunc(l.causes, func(c Cause) bool { return c.Text == text }) }
	if find() < 0 && len(l.causes) >= maxCauses {
		text = "other errors"
	}
	if find() < 0 {
		l.causes = append(l.causes, Cause{Text: text})
	}
	l.causes[find()].Count++
}

// result compares the log with the rows that are present.
func (l *writeLog) result(present map[int64]bool) Result {
	r := Result{Acknowledged: len(l.acks), Causes: append([]Cause{}, l.causes...)}
	var outage time.Duration
	for i, a := range l.acks {
		if !present[a.id] {
			r.Lost++
		}
		if i > 0 && a.at.After(l.fault) {
			outage = max(outage, a.at.Sub(l.acks[i-1].at))
		}
	}
	r.OutageSeconds = outage.Round(time.Millisecond).Seconds()
	for _, c := range l.causes {
		r.Errors += c.Count
	}
	return r
}
