package agent

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// reporter forwards the member's activity to the log, `pghactl why`, the metrics and the callbacks.
type reporter struct {
	*journal.Tracker
	scripts  *callback.Runner
	progress *server.Progress
	metrics  *metrics
	outcomes *outcomes
	publish  func()
}

var _ member.Reporter = (*reporter)(nil)

func (p *reporter) Result(message string)           { p.Journal.Result(message) }
func (p *reporter) Refused(reason string)           { p.Journal.Refused(reason) }
func (p *reporter) Publish()                        { p.publish() }
func (p *reporter) Reply(id uint64, outcome string) { p.outcomes.deliver(id, outcome) }

// Happened reports an event of the member as a problem.
func (p *reporter) Happened(id, message string) {
	if id == "etcd.stray_leader" {
		p.ReportEvent(id, problem.New(problem.EtcdKeyInvalid, "%s", message).ForKey(dcs.KeyLeader).
			WithRemedy("find out what wrote this key"))
		return
	}
	p.ReportEvent(id,
		problem.New(problem.RequestFailed, "%s", message).WithRemedy("fix the cause and repeat the request"))
}

func (p *reporter) JobStarts(job election.Job) {
	p.progress.Begin()
	p.Log.Info("job started", zap.String("job", string(job.Kind)), zap.String("detail", job.Detail))
}

func (p *reporter) JobAdvances(bytes int64) { p.progress.Add(bytes) }

func (p *reporter) JobEnds(job election.Job, before pgstate.Role, took time.Duration, err error) {
	p.scripts.AfterJob(job, before, err)
	p.metrics.job(job.Kind, err, took)
	if err != nil {
		p.Log.Warn("job failed", zap.String("job", string(job.Kind)), zap.Duration("took", took),
			zap.String("class", string(server.Classify(err))), zap.Error(err))
		return
	}
	p.Log.Info("job completed", zap.String("job", string(job.Kind)), zap.Duration("took", took))
}

// outcomes delivers the results of commands to the requests that wait for them.
type outcomes struct {
	mu      sync.Mutex
	last    uint64
	pending map[uint64]chan string // by command ID
}

// register allocates a command ID and a channel for its outcome.
func (o *outcomes) register() (command uint64, outcome <-chan string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pending == nil {
		o.pending = make(map[uint64]chan string)
	}
	o.last++
	ch := make(chan string, 1)
	o.pending[o.last] = ch
	return o.last, ch
}

// deliver sends the outcome of a command. Later outcomes for the same command are ignored.
func (o *outcomes) deliver(command uint64, outcome string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if ch, ok := o.pending[command]; ok {
		delete(o.pending, command)
		ch <- outcome // never blocks: the channel has capacity 1
	}
}

// heartbeatLog holds the most recent heartbeat log line.
type heartbeatLog struct {
	line string
	at   election.Instant
}

// logHeartbeat logs the member's status in Patroni's wording (row H-008), once per loop_wait and on every change.
// Existing alerts match these lines or their absence.
func (a *Agent) logHeartbeat(v *election.View, p *election.Plan) {
	enabled := false
	deduplicate := false
	storeDown := false
	a.facts.With(func(f *server.Facts) {
		enabled = f.Config.Pgha.HeartbeatLog
		deduplicate = f.Config.Log.DeduplicateHeartbeatLogs
		storeDown = f.StoreErr() != ""
	})
	line, steady := heartbeatMessage(v, p, storeDown)
	last := &a.heartbeatLog
	if !enabled || line == last.line &&
		(deduplicate || v.Now-last.at < v.Policy.LoopWait-member.TickSlack(v.Policy.LoopWait)) {
		return
	}
	last.line, last.at = line, v.Now
	if !steady {
		a.Log.Info(fmt.Sprintf("Lock owner: %s; I am %s", cmp.Or(v.Store.Cluster.Leader.Name, "None"), v.Self.Name))
	}
	a.Log.Info(line)
}

// heartbeatMessage returns the member's status. steady is true for a leader or standby that has nothing to do.
func heartbeatMessage(v *election.View, p *election.Plan, storeDown bool) (message string, steady bool) {
	leaderRole := "leader"
	if v.Policy.StandbyCluster {
		leaderRole = "standby leader"
	}
	leader, runs := v.Store.Cluster.Leader.Name, v.Local.Server == election.ServerRunning
	anotherLeads := leader != "" && leader != v.Self.Name
	switch {
	case hasAction[election.Promote](p):
		message = "promoted self to leader by acquiring session lock"
	case hasAction[election.Demote](p) && storeDown:
		message = "demoted self because DCS is not accessible and I was a leader"
	case hasAction[election.Demote](p):
		message = "demoting self because I do not have the lock and I was a leader"
	case v.Job.Kind != election.JobNone:
		message = string(v.Job.Kind) + " in progress"
	case storeDown:
		message = "DCS is not accessible"
	case runs && v.LeaderLease.Held() && (v.Local.Role == pgstate.RolePrimary) != v.Policy.StandbyCluster:
		steady = true
		message = fmt.Sprintf("no action. I am (%s), the %s with the lock", v.Self.Name, leaderRole)
	case runs && v.Local.Role == pgstate.RoleStandby && anotherLeads:
		steady = true
		message = fmt.Sprintf("no action. I am (%s), a secondary, and following a %s (%s)",
			v.Self.Name, leaderRole, leader)
	default:
		message = p.Reason
	}
	if v.Policy.Pause {
		message = "PAUSE: " + message
	}
	return message, steady
}

// hasAction reports whether p contains an action of type T.
func hasAction[T election.Action](p *election.Plan) bool {
	return slices.ContainsFunc(p.Actions, func(act election.Action) bool { _, is := act.(T); return is })
}
