package server

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

// What nobody notices while all is well is looked at now and then: whether the server has the settings that it was given, whether
// log gets to the archive, whether a rewind and a fresh copy would be let in. What is wrong is a problem until it is mended.
const (
	archiverLook = 10 * time.Second
	obstacleLook = 10 * time.Second // whether clients can write
	settingsLook = 5 * time.Minute
	// A login is a line in many a server's log, and one that fails is always.
	accessLook  = time.Hour
	accessAgain = time.Minute
	// accessCalm is how long a change must be over before logins are tried: a failover has more urgent ones.
	accessCalm = 5 * time.Second
	checkTime  = 10 * time.Second
)

// checkups do that for the own server.
type checkups struct {
	*agentproblem.Tracker
	pg       examined
	settings func() *Settings
	seen     func() *postgres.Observation
	// reload has the server read its files, lookAgain looks at it.
	reload    func(context.Context) error
	lookAgain func(context.Context)

	waits []postgres.CommitWait // at the last look for what keeps clients from writing, one at a time

	mu        sync.Mutex
	loaded    time.Time // the server's configuration that was looked at
	lookedAt  election.Instant
	changed   []string // settings that were changed since
	accessFor string   // the leader and the configuration for which logins are tried
	accessAt  election.Instant
}

// examined is the server that they ask (internal/postgres).
type examined interface {
	Options() postgres.Options
	ArchiverTrouble(ctx context.Context, log string) ([]problem.Problem, error)
	Overridden(ctx context.Context) (postgres.Overridden, error)
	RunningOut(ctx context.Context) (problems []problem.Problem, err error)
	Doubts(ctx context.Context, rewinds bool) (problems []problem.Problem, err error)
	Renewed(ctx context.Context) (file string, err error)
	CanStart(ctx context.Context) error
	TryAccess(ctx context.Context, src postgres.Source, itself, rewind bool) (problems []problem.Problem)
	FullDisks() []problem.Problem
	Obstacles(ctx context.Context, before []postgres.CommitWait) (postgres.Obstacles, error)
}

// recheck has settings compared and logins tried soon.
func (c *checkups) recheck(changed []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loaded, c.accessFor = time.Time{}, ""
	c.changed = append(c.changed, changed...)
}

// calm says that the server answers and nothing is being done to it.
func (f *Facts) calm(v *election.View) bool {
	f.Lock()
	defer f.Unlock()
	return f.Answering && !f.Unread && v.Local.Server == election.ServerRunning && v.Job.Kind == election.JobNone && !v.Stopping
}

// settingsWork compares settings after each reload, and now and then.
func (c *checkups) settingsWork(v *election.View) task.Work {
	loaded := c.seen().ConfLoadTime
	c.mu.Lock()
	defer c.mu.Unlock()
	if loaded.Equal(c.loaded) && v.Now-c.lookedAt < settingsLook {
		return nil
	}
	c.loaded, c.lookedAt = loaded, v.Now
	return c.checkSettings
}

// accessWork tries logins when somebody else leads or the configuration changed, and now and then.
func (c *checkups) accessWork(v *election.View) task.Work {
	leader, known := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	if !known || leader.ConnURL == "" || leader.Name == v.Self.Name && !v.Own.Held() {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := fmt.Sprint(leader.ConnURL, v.Store.Cluster.Leader.ModRevision); now != c.accessFor {
		c.accessFor, c.accessAt = now, v.Now+accessCalm
	}
	if v.Now < c.accessAt {
		return nil
	}
	c.accessAt = v.Now + accessLook
	return func(ctx context.Context) error { return c.checkAccess(ctx, v, leader) }
}

func (c *checkups) checkArchiver(ctx context.Context) error {
	found, err := c.pg.ArchiverTrouble(ctx, logFile(c.pg.Options()))
	if err != nil {
		return err
	}
	c.SetProblemsWhile("archiver", whileServerUp, found...)
	return nil
}

// checkSettings says of a change that it is applied when the server has it, and only then.
func (c *checkups) checkSettings(ctx context.Context) error {
	o, err := c.pg.Overridden(ctx)
	if err != nil {
		return err
	}
	c.SetProblemsWhile("settings in effect", whileServerUp, o.Standing...)
	if ending, err := c.pg.RunningOut(ctx); err == nil {
		c.SetProblems("passwords", ending...)
	}
	if doubts, err := c.pg.Doubts(ctx, c.settings().Effective.UsePgRewind); err == nil {
		c.SetProblems("database settings", doubts...)
	}
	file, err := c.pg.Renewed(ctx)
	if err == nil && file != "" {
		c.Log.Info("a certificate was renewed: the server reads it", zap.String("file", file))
		if err := c.reload(ctx); err != nil {
			return err
		}
	}
	if file != "" || c.Has("certificate") {
		err := c.pg.CanStart(ctx)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil: // it keeps the old one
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
		for _, own := range o.Elsewhere[name] {
			c.ReportEvent("setting.elsewhere", own)
		}
	}
	c.SetProblems("replica methods", c.settings().whyNoCopy()...)
	cfg := c.settings().Config
	c.SetProblems("listen host",
		onlyHere(cfg.PostgreSQL, cfg.RestAPI, func(host string) ([]string,
			error) {
			return net.DefaultResolver.LookupHost(ctx, host)
		})...)
	c.SetProblems("listen", unheard(cfg.PostgreSQL, func(address string) error {
		conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})...)
	c.lookAgain(ctx)
	if applied := inForce(changed, o, c.seen().PendingRestart); len(applied) > 0 {
		c.Log.Info("configuration applied", zap.Strings("settings", applied))
	}
	return nil
}

// inForce are those of the changed settings that the server and its sessions have now.
func inForce(changed []string, o postgres.Overridden, waiting []postgres.PendingSetting) []string {
	return slices.DeleteFunc(changed, func(name string) bool {
		return slices.Contains(o.Names, name) ||
			slices.ContainsFunc(waiting, func(p postgres.PendingSetting) bool { return p.Name == name })
	})
}

func (c *checkups) checkAccess(ctx context.Context, v *election.View, leader election.Member) error {
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return err
	}
	problems := c.pg.TryAccess(ctx, src, leader.Name == v.Self.Name, v.Policy.UseRewind)
	if ctx.Err() != nil {
		return ctx.Err() // called off, which says nothing of logins
	}
	c.SetProblems("access", problems...)
	if len(problems) > 0 {
		c.mu.Lock()
		c.accessAt = c.Clock() + accessAgain
		c.mu.Unlock()
	}
	return nil
}

// findFullDisks is for a standby, which would only seem to lag.
func (c *checkups) findFullDisks(context.Context) error {
	found := c.pg.FullDisks()
	for i := range found {
		found[i].Severity = problem.Warning // clients can still write to the primary
	}
	c.SetProblemsWhile("disk", whileStandbyUp, found...)
	return nil
}

// findObstacles finds out why clients of a leader cannot write although its server answers.
func (c *checkups) findObstacles(ctx context.Context) error {
	found, err := c.pg.Obstacles(ctx, c.waits)
	if err != nil && len(found.Writes) == 0 {
		return err // what was found before stands
	}
	c.waits = found.Waits
	c.SetProblemsWhile(SourceWrites, whileServingClients, found.Writes...)
	c.SetProblemsWhile("clients", whileServingClients, found.Else...)
	return err
}
