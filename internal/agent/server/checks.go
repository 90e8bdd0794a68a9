package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// Periodic checks detect faults that would otherwise go unnoticed: settings that did not take effect, a failing
// archiver, and logins that a rewind or clone would need. Each is reported as a problem until it is fixed.
const (
	archiverInterval = 5 * time.Second
	obstacleInterval = 10 * time.Second // check for blocked writes
	obstacleRecheck  = 2 * time.Second
	settingsInterval = 5 * time.Minute
	// A changed password has no effect until the next failover, which it then turns into an outage.
	accessInterval = 45 * time.Second
	// accessDelay postpones the login test after a change, so that it does not compete with a failover.
	accessDelay  = 5 * time.Second
	checkTimeout = 10 * time.Second
	// oldSnapshotAge is longer than most reports.
	oldSnapshotAge = 30 * time.Minute
)

// checks runs the periodic checks of the local server.
type checks struct {
	*journal.Tracker
	pg              checkedServer
	archiver        archiverChecker
	settings        func() *Settings
	lastObservation func() *postgres.Observation
	// reload makes the server reload its configuration. observeNow observes it again.
	reload     func(context.Context) error
	observeNow func(context.Context)

	// archiveWithheld is set while MayArchive withholds archive_command, which has a problem of its own.
	archiveWithheld atomic.Bool

	waits []postgres.CommitWait // from the last check for blocked writes; such checks do not overlap

	mu        sync.Mutex
	loaded    time.Time // load time of the configuration that was checked
	checkedAt election.Instant
	changed   []string // settings changed since then
	accessFor string   // the leader and revision for which logins are tested
	accessAt  election.Instant
	passwords [3]string // of the last login test
}

// SourceUnloadable is the source of the problems that make PostgreSQL ignore every reload.
const SourceUnloadable = "unloadable configuration"

// archiverChecker is the part of postgres.Archive that the checks use.
type archiverChecker interface {
	ArchiverProblem(ctx context.Context, log string) ([]problem.Problem, error)
}

// checkedServer is the part of postgres.Checks that the checks use.
type checkedServer interface {
	Options() postgres.Options
	Overridden(ctx context.Context) (postgres.Overridden, error)
	ExpiringPasswords(ctx context.Context) (problems []problem.Problem, err error)
	OldSnapshots(ctx context.Context, held time.Duration) (problems []problem.Problem, err error)
	FailoverRisks(ctx context.Context, rewinds bool) (problems []problem.Problem, err error)
	ChangedTLSFile(ctx context.Context) (file string, err error)
	CanStart(ctx context.Context) error
	CheckAccess(ctx context.Context, src postgres.Source, itself, rewind bool) (problems []problem.Problem)
	FullDisks() []problem.Problem
	WriteProblems(ctx context.Context, before []postgres.CommitWait) (postgres.WriteProblems, error)
}

// recheck schedules a settings check and a login test.
func (c *checks) recheck(changed []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loaded, c.accessFor = time.Time{}, ""
	c.changed = append(c.changed, changed...)
}

// idle reports whether the server responds and no job is running.
func (f *Facts) idle(v *election.View) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	observed := f.Responding && !f.Unread() && v.Local.Server == election.ServerRunning
	return observed && v.Job.Kind == election.JobNone && !v.Stopping
}

// settingsWork checks the settings after each reload and periodically.
func (c *checks) settingsWork(v *election.View) task.Work {
	loaded := c.lastObservation().ConfLoadTime
	c.mu.Lock()
	defer c.mu.Unlock()
	if loaded.Equal(c.loaded) && v.Now-c.checkedAt < settingsInterval {
		return nil
	}
	c.loaded, c.checkedAt = loaded, v.Now
	return c.checkSettings
}

// accessWork tests logins after a change of leader or configuration, and periodically.
func (c *checks) accessWork(v *election.View) task.Work {
	leader, known := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	if !known || leader.ConnURL == "" {
		return nil
	}
	if leader.Name == v.Self.Name && !v.LeaderLease.Held() {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := fmt.Sprint(leader.ConnURL, v.Store.Cluster.Leader.ModRevision); now != c.accessFor {
		c.accessFor, c.accessAt = now, v.Now+accessDelay
	}
	// A login may be why the standby does not stream, and a reported failure must end with its cause.
	if v.Local.Role == pgstate.RoleStandby && !v.Local.Streaming || c.Has("access") {
		c.accessAt = min(c.accessAt, v.Now+accessDelay)
	}
	o := c.pg.Options()
	passwords := [3]string{o.Superuser.Password, o.Replication.Password, o.Rewind.Password}
	// The advice to reset a password is wrong from the moment at which a rotation has delivered the new one.
	if outdated := c.Has("access") && passwords != c.passwords; v.Now < c.accessAt && !outdated {
		return nil
	}
	c.accessAt, c.passwords = v.Now+accessInterval, passwords
	return func(ctx context.Context) error { return c.checkAccess(ctx, v, leader) }
}

func (c *checks) checkArchiver(ctx context.Context) error {
	found, err := c.archiver.ArchiverProblem(ctx, logFile(c.pg.Options()))
	if err != nil {
		return err
	}
	if c.archiveWithheld.Load() {
		found = nil
	}
	c.SetProblemsWhile("archiver", whileServerUp, found...)
	return nil
}

// checkSettings reports settings that are not in effect. It logs a change as applied only when the server uses it.
func (c *checks) checkSettings(ctx context.Context) error {
	o, err := c.pg.Overridden(ctx)
	if err != nil {
		return err
	}
	c.SetProblemsWhile("settings in effect", whileServerUp, o.Global...)
	c.SetProblemsWhile(SourceUnloadable, whileServerUp, o.Unloadable...)
	if ending, err := c.pg.ExpiringPasswords(ctx); err == nil {
		c.SetProblems("passwords", ending...)
	}
	if risks, err := c.pg.FailoverRisks(ctx, c.settings().Effective.UsePgRewind); err == nil {
		c.SetProblems("database settings", risks...)
	}
	file, err := c.pg.ChangedTLSFile(ctx)
	if err == nil && file != "" {
		c.Log.Info("reloading PostgreSQL to use a renewed certificate", zap.String("file", file))
		if err := c.reload(ctx); err != nil {
			return err
		}
	}
	if file != "" || c.Has("certificate") {
		err := c.pg.CanStart(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil: // PostgreSQL keeps the old certificate
			c.SetProblems("certificate", problem.New(problem.CertificateInvalid,
				"PostgreSQL would not start again with the renewed certificate: %v", err).
				WithRemedy("fix the certificate or key file before the next restart"))
		default:
			c.SetProblems("certificate")
		}
	}
	c.mu.Lock()
	changed := c.changed
	c.changed = nil
	c.mu.Unlock()
	slices.Sort(changed)
	changed = slices.Compact(changed)
	for _, name := range changed {
		for _, own := range o.Scoped[name] {
			c.ReportEvent("setting.elsewhere", own)
		}
	}
	c.SetProblems("replica methods", c.settings().cloneMethodProblems()...)
	cfg := c.settings().Config
	c.SetProblems("listen host",
		loopbackOnly(cfg.PostgreSQL, cfg.RestAPI, func(host string) ([]string,
			error,
		) {
			return net.DefaultResolver.LookupHost(ctx, host)
		})...)
	c.SetProblems("listen", missingListeners(cfg.PostgreSQL, func(address string) error {
		conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})...)
	c.observeNow(ctx)
	if applied := appliedSettings(changed, o, c.lastObservation().PendingRestart); len(applied) > 0 {
		c.Log.Info("configuration applied", zap.Strings("settings", applied))
	}
	return nil
}

// appliedSettings returns the changed settings that are in effect in the server and its sessions.
func appliedSettings(changed []string, o postgres.Overridden, waiting []postgres.PendingSetting) []string {
	return slices.DeleteFunc(changed, func(name string) bool {
		return slices.Contains(o.Names, name) ||
			slices.ContainsFunc(waiting, func(p postgres.PendingSetting) bool { return p.Name == name })
	})
}

func (c *checks) checkAccess(ctx context.Context, v *election.View, leader election.Member) error {
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return err
	}
	problems := c.pg.CheckAccess(ctx, src, leader.Name == v.Self.Name, v.Policy.UseRewind)
	if ctx.Err() != nil {
		return ctx.Err() // canceled; the result is meaningless
	}
	c.SetProblems("access", problems...)
	return nil
}

// obstacleWork makes check due once per obstacleInterval. It is always due while source has a problem, which must end
// with its cause, and while the server is down, which the check may explain.
func (c *checks) obstacleWork(source string, check task.Work) func(*election.View) task.Work {
	var next election.Instant
	return func(v *election.View) task.Work {
		if v.Now < next && !c.Has(source) && v.Local.Server == election.ServerRunning {
			return nil
		}
		next = v.Now + obstacleInterval
		return check
	}
}

func (c *checks) findOldSnapshots(ctx context.Context) error {
	found, err := c.pg.OldSnapshots(ctx, oldSnapshotAge)
	c.SetProblemsWhile("snapshots", func(v *election.View) bool { return whileServerUp(v) && whileNoPrimary(v) }, found...)
	return err
}

// findFullDisks checks the disks of a standby or a stopped server, which would only show lag or failed starts.
func (c *checks) findFullDisks(context.Context) error {
	found := c.pg.FullDisks()
	for i := range found {
		found[i].Severity = problem.Warning // clients can still write to the primary
	}
	c.SetProblemsWhile("disk", whileNoPrimary, found...)
	return nil
}

// findObstacles checks whether clients can write to a leader whose server responds.
func (c *checks) findObstacles(ctx context.Context) error {
	found, err := c.pg.WriteProblems(ctx, c.waits)
	if err != nil && len(found.Writes) == 0 {
		return err // keep the previous result
	}
	c.waits = found.Waits
	c.SetProblemsWhile(SourceWrites, whileServingClients, found.Writes...)
	c.SetProblemsWhile("clients", whileServingClients, found.Partial...)
	return err
}

// SourceWrites is the source of the problems that make all writes on the leader fail.
const SourceWrites = "writes"

// The conditions under which the result of a check remains valid.

func whileServerUp(v *election.View) bool { return v.Local.Server != election.ServerDown }

// whileNoPrimary ends at a promotion, after which SourceWrites covers the same problems.
func whileNoPrimary(v *election.View) bool {
	return !whileServerUp(v) || v.Local.Role != pgstate.RolePrimary
}

// whileServingClients includes an unresponsive server, because a full disk may be the reason for that.
func whileServingClients(v *election.View) bool {
	return election.LeadsRunning(v) || v.Local.Server == election.ServerUnresponsive
}

func untilBootstrapped(v *election.View) bool {
	return v.Store.Cluster.Initialize.State != election.BootstrapDone
}

func (s *serverData) reportBootstrapFailure(err error) {
	s.SetProblemsWhile("initdb",
		untilBootstrapped, problem.New(problem.BootstrapFailed, "could not bootstrap the cluster: %v", err).
			WithRemedy("%s", cmp.Or(errhint.Of(err), "check the bootstrap section of this member's configuration file")))
}
