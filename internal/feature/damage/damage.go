// Package damage checks the pages of a member on request, accepts acknowledgments of damage, and moves the primary role
// from a damaged member to a checked standby. The agent collects the other evidence, and package election keeps a
// damaged copy from replacing a sound one.
package damage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/restapi"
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
		Method: http.MethodPost, Path: AcknowledgePath, Access: restapi.Admin,
		Action: "acknowledge the damaged pages of $member",
		Serve: func(*http.Request, feature.NoBody) (Acknowledgment, error) {
			a := Acknowledgment{Member: host.Member.State().Name, Evidence: host.Postgres.Data.Damage().Evidence}
			host.Log.Info("an operator acknowledged damaged pages", zap.String("evidence", a.Evidence))
			return a, host.Postgres.Data.AcknowledgeDamage()
		},
	}.Mount(host)
	feature.Route[finding, feature.NoBody]{
		Method: http.MethodPost, Path: reportPath, Access: restapi.Admin,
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
	_, err := feature.Call[feature.NoBody](ctx, env.Agents, http.MethodPost, m.APIURL, reportPath, finding{evidence})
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
