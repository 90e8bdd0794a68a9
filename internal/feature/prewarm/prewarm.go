// Package prewarm loads the pages in the primary's shared buffers into those of a switchover's candidate, while the
// primary still serves clients (pgha.prewarm). The leader lists the pages with pg_buffercache, and the candidate's agent
// reads them with pg_prewarm. The package creates nothing: it skips the databases that lack either extension.
package prewarm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi/client"
)

// Path is the route of Prewarmer.ServeHTTP.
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

// Prewarmer has both sides: Hook runs on the leader, and ServeHTTP on the candidate.
type Prewarmer struct {
	// Connect opens a superuser session in a local database. An empty name selects the agent's database.
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// Limit returns the current value of pgha.prewarm.
	Limit func() time.Duration
	// APIURL returns the address of a member's agent.
	APIURL func(member string) string
	Agents *client.Client
}

// Hook returns the hook that prewarms the candidate of a requested switchover. It never refuses the switchover.
func (p *Prewarmer) Hook() feature.StopHook {
	return feature.StopHook{Name: "prewarm", PrepareTimeout: hookTimeout, Prepare: p.prepare}
}

func (p *Prewarmer) prepare(ctx context.Context, env feature.Env, stop feature.PlannedStop) error {
	limit := p.Limit()
	if limit == 0 || stop.Kind != feature.StopSwitchover || stop.Required || stop.Successor == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start := time.Now()
	pages, err := p.run(ctx, p.APIURL(stop.Successor))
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
func (p *Prewarmer) run(ctx context.Context, apiURL string) (pages int64, err error) {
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
			var n int64
			n, err = p.send(ctx, apiURL, batches[i])
			pages += n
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

func (p *Prewarmer) send(ctx context.Context, apiURL string, batch Batch) (int64, error) {
	response, err := p.Agents.Do(ctx, http.MethodPost, apiURL, Path, batch)
	if err == nil {
		err = response.Err()
	}
	var result Result
	if err == nil {
		err = json.Unmarshal(response.Body, &result)
	}
	return result.Pages, err
}

// ServeHTTP loads a Batch into the local server's shared buffers.
func (p *Prewarmer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var batch Batch
	if err := json.NewDecoder(r.Body).Decode(&batch); err != nil {
		respond(w, http.StatusBadRequest, failure("invalid", err))
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), batchTimeout)
	defer cancel()
	pages, err := p.load(ctx, batch)
	if err != nil {
		respond(w, http.StatusServiceUnavailable, failure("failed", err))
		return
	}
	respond(w, http.StatusOK, Result{Pages: pages})
}

func failure(code string, err error) any {
	return map[string]any{"error": map[string]string{"code": code, "message": err.Error()}}
}

func respond(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // the client has gone
}
