// Package prewarm loads the pages in the primary's shared buffers into those of a switchover's candidate, while the
// primary still serves clients (pgha.prewarm). The leader lists the pages with pg_buffercache, and the candidate's
// agent reads them with pg_prewarm. The package creates nothing: it skips the databases that lack either extension.
package prewarm

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// Path is the route that loads a Batch into the shared buffers of a member.
const Path = "/pgha/prewarm"

const (
	// hookTimeout exceeds the maximum of pgha.prewarm, because a hook that times out refuses the switchover.
	hookTimeout = 2 * time.Minute
	// batchTimeout limits one request on the candidate, where a long statement could delay replay.
	batchTimeout = 30 * time.Second
	// A batch has at most batchPages pages, or batchRanges ranges. The latter keeps the body far below 1 MiB.
	batchPages  = 32768
	batchRanges = 8192
)

// Batch is the body of a request. The slices have one element for each range of consecutive pages.
type Batch struct {
	Database  string   `json:"database"`
	Relations []uint32 `json:"relations"` // OIDs, which are the same on all members
	Forks     []string `json:"forks"`
	First     []int64  `json:"first"`
	Last      []int64  `json:"last"`

	pages int64
}

// Result is the response to a Batch.
type Result struct {
	Pages int64 `json:"pages"`
}

type prewarmer struct{ feature.Env }

// Register adds both sides: the leader's hook, which never refuses the switchover, and the candidate's route.
func Register(host *feature.Host) {
	p := &prewarmer{host.Env}
	host.AddStopHook(feature.StopHook{Name: "prewarm", PrepareTimeout: hookTimeout, Prepare: p.prepare})
	feature.Route[Batch, Result]{
		Method: http.MethodPost, Path: Path, Access: restapi.Member, Timeout: batchTimeout, Serve: p.serve,
	}.Mount(host)
}

func (p *prewarmer) prepare(ctx context.Context, env feature.Env, stop feature.PlannedStop) error {
	limit := env.Settings().Dynamic.Maintenance.Prewarm
	if limit == 0 || stop.Kind != feature.StopSwitchover || stop.Required || stop.Successor == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start := time.Now()
	candidate, _ := env.Snapshot().Get(dcs.MemberKey(stop.Successor))
	pages, err := p.run(ctx, dcs.DecodeMemberData(candidate).APIURL)
	log := env.Log.With(zap.String("candidate", stop.Successor), zap.Int64("pages", pages),
		zap.Duration("duration", time.Since(start)))
	switch {
	case err == nil:
		log.Info("prewarmed the switchover candidate")
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		log.Info("prewarming reached its time limit; continuing the switchover")
	default:
		log.Warn("could not prewarm the switchover candidate; continuing the switchover", zap.Error(err))
	}
	return nil
}

var errNoExtensions = errors.New("no database has the extensions pg_buffercache and pg_prewarm in a " +
	"schema that a superuser owns; create both in such a schema in the databases to prewarm")

// run returns the number of pages that the candidate has loaded. A failure in one database does not skip the others.
func (p *prewarmer) run(ctx context.Context, apiURL string) (pages int64, err error) {
	databases, err := p.databases(ctx)
	if err != nil {
		return 0, fmt.Errorf("could not list the databases: %w", err)
	}
	var errs []error
	found := false
	for _, database := range databases {
		batches, ok, err := p.cachedPages(ctx, database)
		found = found || ok
		for i := 0; i < len(batches) && err == nil; i++ {
			var loaded Result
			loaded, err = feature.Call[Result](ctx, p.Agents, http.MethodPost, apiURL, Path, batches[i])
			pages += loaded.Pages
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("database %q: %w", database, err))
		}
		if ctx.Err() != nil {
			return pages, ctx.Err()
		}
	}
	if !found && len(errs) == 0 {
		return 0, errNoExtensions
	}
	return pages, errors.Join(errs...)
}

func (p *prewarmer) serve(r *http.Request, batch Batch) (Result, error) {
	pages, err := p.load(r.Context(), batch)
	if err != nil {
		return Result{}, feature.Refuse(http.StatusServiceUnavailable, "failed", err)
	}
	return Result{Pages: pages}, nil
}
