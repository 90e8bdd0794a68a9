// Package damage checks the pages of a member on request, accepts acknowledgments of damage, and moves the primary role
// from a damaged member to a checked standby. The agent collects the other evidence, and package election keeps a
// damaged copy from replacing a sound one.
package damage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// Kind is the kind of the operation that checks the pages of its member. It has Params and a Result, and fails if
	// a page is damaged.
	Kind = "check-pages"
	// AcknowledgePath is the route that discards a member's evidence of damage. It returns an Acknowledgment.
	AcknowledgePath = "/pgha/damage/acknowledge"
	// DefaultRate is the default of Params.MaxRate.
	DefaultRate = "100M"

	reportPath    = "/pgha/damage/report"
	reportTimeout = 10 * time.Second
	maxEvidence   = 1024 // bytes
)

// Params are the parameters of a page check.
type Params struct {
	// MaxRate limits the reading, in the format of pg_basebackup's --max-rate.
	MaxRate string `json:"max_rate,omitempty"`
}

// Result describes a page check that has found no damage.
type Result struct {
	Bytes int64 `json:"bytes"`
}

// Acknowledgment has the evidence that was discarded, if there was any.
type Acknowledgment struct {
	Member   string `json:"member"`
	Evidence string `json:"evidence"`
}

// finding is the request to reportPath.
type finding struct {
	Evidence string `json:"evidence"`
}

// Register adds the page check, the routes and the handover. It returns the function with which this member reports
// damage that it has found on the source of a clone.
func Register(host *feature.Host, client *admin.Client) func(ctx context.Context, member, evidence string) {
	host.AddOperation(feature.Operation{
		Kind: Kind, Run: checkPages,
		Validate: func(params json.RawMessage) error {
			_, err := parseRate(params)
			return err
		},
	})
	feature.Route[feature.NoBody, Acknowledgment]{
		Method: http.MethodPost, Path: AcknowledgePath, Access: api.Admin,
		Action: "acknowledge the damaged pages of $member",
		Serve: func(*http.Request, feature.NoBody) (Acknowledgment, error) {
			a := Acknowledgment{Member: host.Member.State().Name, Evidence: host.Postgres.Data.Damage().Evidence}
			host.Log.Info("an operator acknowledged damaged pages", zap.String("evidence", a.Evidence))
			return a, host.Postgres.Data.AcknowledgeDamage()
		},
	}.Mount(host)
	feature.Route[finding, feature.NoBody]{
		Method: http.MethodPost, Path: reportPath, Access: api.Admin,
		Action: "report damaged pages on $member",
		Serve: func(_ *http.Request, f finding) (feature.NoBody, error) {
			evidence := safetext.Truncate(f.Evidence, maxEvidence)
			return feature.NoBody{}, host.Postgres.Data.RecordDamage(evidence, time.Now())
		},
	}.Mount(host)
	// It is not LeaderOnly, because the handover would end its context.
	host.AddService(feature.Service{Name: "handover of a damaged primary", Run: (&handover{admin: client}).run})
	return func(ctx context.Context, member, evidence string) { report(ctx, host.Env, member, evidence) }
}

func report(ctx context.Context, env feature.Env, member, evidence string) {
	members := dcs.Decode(env.Snapshot())
	m, ok := members.Member(member)
	if !ok || !m.IsPgha() { // the source of a standby cluster is no member
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	_, err := feature.Call[feature.NoBody](ctx, env.Agents, http.MethodPost, client.To(m), reportPath, finding{evidence})
	if err != nil {
		env.Log.Warn("could not report damaged pages to their member; run pghactl check-pages",
			zap.String("member", member), zap.Error(err))
	}
}

// parseRate returns the rate in the parameters of a check, in kB/s.
func parseRate(raw json.RawMessage) (int, error) {
	p := Params{MaxRate: DefaultRate}
	if len(raw) > 0 {
		if err := json.Unmarshal(raw, &p); err != nil {
			return 0, fmt.Errorf(`expected the parameter "max_rate": %w`, err)
		}
	}
	rate, err := pgoptions.ParseRate(p.MaxRate)
	if err != nil {
		return 0, fmt.Errorf("max_rate: %q: %w", p.MaxRate, err)
	}
	return rate, nil
}

func checkPages(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
	rate, err := parseRate(run.Params)
	if err != nil {
		return nil, err
	}
	members := dcs.Decode(env.Snapshot())
	self, _ := members.Member(env.Member.State().Name)
	src, err := postgres.ParseSource(self.Name, self.ConnURL)
	if err != nil {
		return nil, err
	}
	run.Report(feature.Progress{Message: "waiting for a checkpoint on " + self.Name})
	size, err := env.Postgres.Sources.CheckPages(ctx, src, rate, func(done, total int64) {
		run.Report(feature.Progress{Message: "checking " + self.Name, Done: done, Total: total, Unit: "bytes"})
	})
	if found, ok := errors.AsType[*postgres.DamageError](err); ok {
		return nil, errors.Join(found, env.Postgres.Data.RecordDamage(found.Detail, time.Now()))
	}
	if err != nil {
		return nil, err
	}
	run.Report(feature.Progress{})
	return Result{Bytes: size}, nil
}

// HandoverBlocked is the code of the problem that this package reports.
const HandoverBlocked problem.Code = "damage_handover_blocked"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: HandoverBlocked, Severity: problem.Warning, Title: "the damaged primary cannot hand over",
		Explanation: "A primary with damaged pages hands over once, to a standby that passes a page check, and never " +
			"in maintenance mode. The summary names what prevents that.",
		Action: "Remove the obstacle, or run `pghactl check-pages` and `pghactl switchover`. If every member is " +
			"damaged, see [Data is damaged](../how-to/disaster-recovery.md#data-is-damaged).",
	}}
}

const (
	// retryInterval follows a failed check or switchover, because each attempt reads a whole standby.
	retryInterval  = 5 * time.Minute
	switchoverWait = 2 * time.Minute

	requester = "pgha (damaged data)"
	source    = "handover"
)

// handover requests an ordinary switchover, which the leader's rules validate, so it loses no commits. The primary
// role cannot move back and forth, because a damaged member is never a candidate.
type handover struct {
	admin *admin.Client
	// failed has the last failed attempt for each standby.
	failed map[string]failure
}

type failure struct {
	at     time.Time
	reason string
}

func (h *handover) run(ctx context.Context, env feature.Env) error {
	h.failed = map[string]failure{}
	due := func() bool { return env.Member.State().Writable && env.Postgres.Data.Damage().Evidence != "" }
	for range env.Every(ctx, feature.TickInterval, due) {
		reason := ""
		if due() && env.Member.LeaderFor() > 0 {
			reason = h.try(ctx, env)
		}
		if reason == "" {
			env.Problems.Clear(source)
			continue
		}
		env.Problems.Set(source, Codes().New(HandoverBlocked, "this damaged member stays the primary: %s", reason).
			WithRemedy("run pghactl switchover --candidate NAME; if data checksums are on, first find a sound "+
				"standby with pghactl check-pages"))
	}
	return nil
}

// try checks one standby and hands over to it. It returns the reason why that is impossible, or "".
func (h *handover) try(ctx context.Context, env feature.Env) (reason string) {
	if env.Postgres.Data.Damage().HandedOver {
		return "it has already begun a handover once"
	}
	state, err := h.admin.Load(ctx)
	if err != nil {
		return "the consensus store is unavailable"
	}
	standbys, reason := candidates(state)
	for _, m := range standbys {
		if last := h.failed[m.Name]; time.Since(last.at) < retryInterval {
			reason = cmp.Or(reason, last.reason)
			continue
		}
		check, err := h.admin.StartOperation(ctx, m, Kind, nil)
		if err != nil { // for example, an operator's check is running
			reason = cmp.Or(reason, err.Error())
			continue
		}
		env.Problems.Clear(source)
		env.Log.Warn("the primary has damaged pages; checking a standby before a switchover",
			zap.String("candidate", m.Name), zap.Uint64("operation", check.ID))
		if _, err = h.admin.WaitOperation(ctx, check.ID, func(feature.Record) {}); err == nil {
			err = h.switchOver(ctx, env, m)
		}
		if err != nil {
			h.failed[m.Name] = failure{time.Now(), err.Error()}
			return err.Error()
		}
		return ""
	}
	return reason
}

// switchOver hands over to a standby that has passed the check, unless the situation has changed during the check.
func (h *handover) switchOver(ctx context.Context, env feature.Env, checked cluster.Member) error {
	state, err := h.admin.Load(ctx)
	if err != nil {
		return err
	}
	self, data := env.Member.State().Name, env.Postgres.Data
	standbys, _ := candidates(state)
	same := func(m cluster.Member) bool { return m.Name == checked.Name && m.DataID == checked.DataID }
	if state.Leader.Name != self || data.Damage().Evidence == "" || !slices.ContainsFunc(standbys, same) {
		return nil
	}
	before, _ := data.ReadPIDFile() // without it, a failure counts as a demotion
	h.setHandedOver(env, true)
	move := cluster.Move{Leader: self, Candidate: checked.Name, Requester: requester}
	if _, err := h.admin.Switchover(ctx, state, move, switchoverWait); err != nil {
		if h.wasRefused(ctx, env, state.Leader, before.PID) {
			h.setHandedOver(env, false)
		}
		return fmt.Errorf("the switchover to %s did not succeed: %w", checked.Name, err)
	}
	return nil
}

// wasRefused reports whether the request has ended before the demotion: the leader key and the postmaster are the same.
// Any other failure may have interrupted the clients, so it is not repeated.
func (h *handover) wasRefused(ctx context.Context, env feature.Env, leader election.Leader, postmaster int) bool {
	now, err := h.admin.Load(ctx)
	if err != nil || now.Leader.ModRevision != leader.ModRevision || !now.Failover.IsZero() {
		return false
	}
	running, err := env.Postgres.Data.ReadPIDFile()
	return err == nil && running.PID == postmaster && env.Member.State().Writable
}

// setHandedOver only logs a failure, because a failing disk is a reason to hand over.
func (h *handover) setHandedOver(env feature.Env, done bool) {
	if err := env.Postgres.Data.SetHandedOver(done); err != nil {
		env.Log.Warn("could not record the handover of a damaged primary", zap.Error(err))
	}
}

// candidates returns the standbys that could take over, least degraded first, or else the reason why none can.
func candidates(state *cluster.State) (standbys []cluster.Member, reason string) {
	switch {
	case state.Config.Pause:
		return nil, "the cluster is in maintenance mode"
	case !state.Failover.IsZero() && state.Failover.ScheduledAt.IsZero():
		return nil, "another switchover is in progress"
	}
	standbys = slices.DeleteFunc(state.Eligible(cluster.Move{}), func(m cluster.Member) bool {
		streams := m.State == election.StateRunning && m.ReplicationState == "streaming"
		return !streams || !m.IsPgha() || m.Damaged() || m.RefusesSessions
	})
	if len(standbys) == 0 {
		return nil, "no eligible standby without damage is streaming"
	}
	slices.SortStableFunc(standbys, func(a, b cluster.Member) int {
		return cmp.Or(cmp.Compare(len(a.Degraded), len(b.Degraded)),
			cmp.Compare(b.Member.Tags.FailoverPriority, a.Member.Tags.FailoverPriority))
	})
	return standbys, ""
}
