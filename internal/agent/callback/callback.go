// Package callback runs the operator's callback scripts (postgresql.callbacks) when the server's state changes.
package callback

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
	"github.com/pgha/pgha/internal/restapi"
)

// Runner runs the user's scripts after events: command, action, role, cluster name (row H-211).
// The rules do not wait for them, and new ones end what still runs of the old (row H-212).
type Runner struct {
	host.Runtime
	*agentproblem.Tracker
	Run func(ctx context.Context, name, command string, args ...string) error
	// Commands are the scripts that the configuration has, role is what others are told of a server.
	Commands func() config.Callbacks
	Role     func(*election.Local) string
	Scope    string

	mu     sync.Mutex
	cancel context.CancelFunc
	ended  chan struct{} // closed when the last ones have ended; nil: there were none
	last   string        // the action that these were told of last
	// stopped: they have heard on_stop, and the job that stops the server goes on.
	stopped bool
	// demoted: the next start belongs to a demotion, of which the scripts have been told.
	demoted bool
	// told is the role that they heard of last; empty: this agent has told them nothing yet.
	told   string
	rights sync.Once // says that they can gain none
}

// Event is what a script is told.
type Event struct{ Action, Role string }

// ShutdownTimeout is how long the end of the agent waits for scripts that were told of the server's end: one of
// them may have to take an address off this machine.
const ShutdownTimeout = 10 * time.Second

// callbackTime is what one script may take.
const callbackTime = 10 * election.Minute

// AfterJob tells the scripts what a finished job changed (row H-213). The server has not been looked at since.
func (c *Runner) AfterJob(job election.Job, before election.Role, err error) {
	if err != nil {
		c.with(func(c *Runner) { c.stopped = false })
		return
	}
	now := election.Local{Server: election.ServerRunning, Role: election.RoleStandby}
	if job.Writable {
		now.Role = election.RolePrimary
	}
	c.Notify(c.after(job.Kind, before.String(), c.Role(&now))...)
}

// after says which events a job makes.
func (c *Runner) after(kind election.JobKind, before, role string) (events []Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.told == restapi.RoleStandbyLeader && before == restapi.RoleReplica {
		before = c.told
	}
	stopped := c.stopped
	c.stopped = false
	switch kind {
	case election.JobStart, election.JobClone:
		switch {
		case c.demoted:
		case role != restapi.RolePrimary && (c.told == restapi.RolePrimary || c.told == demotedRole): // it crashed, or was fenced
			events = []Event{{"on_role_change", role}}
		default:
			events = []Event{{"on_start", role}}
		}
		c.demoted = false
	case election.JobPromote:
		if c.told == role {
			return nil // when it began
		}
		events = []Event{{"on_role_change", role}}
	case election.JobStop:
		if stopped {
			return nil
		}
		return []Event{{"on_stop", before}}
	case election.JobDemote, election.JobHandOver:
		c.demoted, role = true, restapi.RoleReplica
		events = []Event{{"on_stop", before}, {"on_role_change", role}}
		if stopped {
			events = events[1:]
		}
	case election.JobRestart:
		events = []Event{{"on_restart", role}}
	case election.JobNone, election.JobBootstrap, election.JobRewind, election.JobCompare:
		return nil
	}
	c.told = role
	return events
}

func (c *Runner) with(fn func(*Runner)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fn(c)
}

// ShutDown says that a leader's server has shut down cleanly, and another member is about to get the leader key: whoever takes an address
// off this machine can do so before that one has it.
func (c *Runner) ShutDown() []Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	return []Event{{"on_stop", cmp.Or(c.told, restapi.RolePrimary)}}
}

// demotedRole is what scripts are told of a leader that gave up, and whose server is down.
const demotedRole = "demoted"

// WithoutJob says what changed without a job (row H-213). A leader whose server is down gives up the leader key, or is about to: whoever moves an
// address must not wait until that server is up again, nor until another member leads. Or a member of a standby cluster came to lead it, or
// does so no more.
func (c *Runner) WithoutJob(v *election.View, p *election.Plan) []Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	if v.Stopping || v.Job.Kind != election.JobNone {
		return nil
	}
	standbyRoles := []string{restapi.RoleStandbyLeader, restapi.RoleReplica}
	switch now := v.Policy.PublishedRole(&v.Local, v.Own.Held()); {
	case c.told == restapi.RolePrimary && v.Local.Server == election.ServerDown && (!v.Own.Held() || releasesLeader(p)):
		c.told = demotedRole
	case v.Local.Server == election.ServerRunning && now != c.told && slices.Contains(standbyRoles, now) && slices.Contains(standbyRoles, c.told):
		c.told = now
	default:
		return nil
	}
	return []Event{{"on_role_change", c.told}}
}

func releasesLeader(p *election.Plan) bool {
	return slices.ContainsFunc(p.Actions, func(a election.Action) bool { _, ok := a.(election.ReleaseLeader); return ok })
}

// FoundRunning says which event it is that a new agent takes over a server.
func (c *Runner) FoundRunning(v *election.View) []Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := v.Local
	if c.told != "" || v.Job.Kind != election.JobNone || l.Server != election.ServerRunning || l.Role == election.RoleUnknown ||
		l.Role == election.RolePrimary && !v.Own.Held() {
		return nil
	}
	c.told = v.Policy.PublishedRole(&l, v.Own.Held())
	return []Event{{"on_start", c.told}}
}

// CheckPrivileges says once that scripts cannot use sudo, if there are any: they would fail when they are needed.
func (c *Runner) CheckPrivileges(e config.EffectivePostgres) {
	scripts := e.Callbacks != (config.Callbacks{}) || e.PrePromote != "" || e.BeforeStop != ""
	if on, err := unix.PrctlRetInt(unix.PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0); !scripts || err != nil || on == 0 {
		return
	}
	c.rights.Do(func() {
		c.Log.Warn("callbacks cannot gain rights: the service has NoNewPrivileges, so sudo and other setuid programs fail in them; if one " +
			"needs that: `systemctl edit pgha-agent`, add the lines [Service] and NoNewPrivileges=no, and restart the agent")
	})
}

// Notify runs the configured scripts for these events, one after the other. A change of the role does not end what was told of the stop before it.
func (c *Runner) Notify(events ...Event) {
	if len(events) == 0 {
		return
	}
	ctx, cancel := context.WithCancel(c.Life())
	ended := make(chan struct{})
	var before chan struct{}
	if events[0].Action != "on_reload" { // which has a slot of its own
		c.with(func(c *Runner) {
			stop := cancel
			switch {
			case c.cancel == nil:
			case c.last == "on_stop" && events[0].Action == "on_role_change":
				earlier := c.cancel
				before, stop = c.ended, func() { earlier(); cancel() }
			default:
				c.cancel()
			}
			c.cancel, c.ended, c.last = stop, ended, events[len(events)-1].Action
		})
	}
	c.Go(func(context.Context) {
		defer close(ended)
		defer cancel()
		if before != nil {
			<-before
		}
		for _, e := range events {
			c.script(ctx, e)
		}
	})
}

func (c *Runner) script(ctx context.Context, e Event) {
	all := c.Commands()
	command := map[string]string{
		"on_start": all.OnStart, "on_stop": all.OnStop, "on_restart": all.OnRestart,
		"on_reload": all.OnReload, "on_role_change": all.OnRoleChange,
	}[e.Action]
	if command == "" || ctx.Err() != nil {
		return
	}
	ended := c.ReportSlow("callbacks", agentproblem.StalledAfter, problem.New(problem.ScriptSlow,
		"the callback %s has been running for more than %s, and delays later callbacks",
		e.Action, agentproblem.Minutes(agentproblem.StalledAfter)).
		WithRemedy("check the script; it is killed after %s", agentproblem.Minutes(callbackTime)).
		WithField("timeout_seconds", callbackTime.Seconds()))
	cctx, cancel := context.WithTimeout(ctx, callbackTime)
	defer cancel()
	err := c.Run(cctx, e.Action, command, e.Action, e.Role, c.Scope)
	ended()
	if err != nil && !errors.Is(err, context.Canceled) {
		c.ReportEvent("callback.failed",
			problem.New(problem.CallbackFailed, "the callback for %s %s failed: %v", e.Action, e.Role, err).
				WithRemedy("fix the script; it is not retried for this event"))
	}
}

// Await lets the scripts finish before the agent ends, and them with it. alive shows meanwhile that the agent lives: else it is ended.
func (c *Runner) Await(ctx context.Context, alive func()) {
	var ended chan struct{}
	if c.with(func(c *Runner) { ended = c.ended }); ended == nil {
		return
	}
	for range ShutdownTimeout / time.Second {
		select {
		case <-ended:
			return
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
			alive()
		}
	}
	c.Log.Warn("callbacks still run, and end with the agent", zap.Duration("after", ShutdownTimeout))
}
