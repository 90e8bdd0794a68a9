package agent

import (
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
