package backlog

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// PlanPath is the route that returns the Files that a member would give up.
	PlanPath = "/pgha/archive/backlog"
	// DropPath is the route that gives them up. It takes a Request, and returns the Files that were dropped.
	DropPath = "/pgha/archive/drop"
	// DropTimeout limits a request to DropPath, which includes a checkpoint.
	DropTimeout = 5 * time.Minute
)

// Files describes the unarchived WAL of a member. Its JSON form is documented output of pghactl.
type Files struct {
	Member string `json:"member"`
	Count  int    `json:"files"`
	Bytes  int64  `json:"bytes"`
	First  string `json:"first,omitempty"`
	Last   string `json:"last,omitempty"`
}

// Request is the body of DropPath.
type Request struct {
	// Through is the Last of the plan. Later files are kept.
	Through string `json:"through"`
}

var walFileName = lazy.Regexp(`^[0-9A-F]{8}[0-9A-Za-z.]{8,40}$`)

func (l *Limiter) mountRoutes(host *feature.Host) {
	feature.Route[feature.NoBody, Files]{
		Method: http.MethodGet, Path: PlanPath, Access: api.Admin,
		Serve: func(r *http.Request, _ feature.NoBody) (Files, error) { return l.plan(r.Context(), host.Env) },
	}.Mount(host)
	feature.Route[Request, Files]{
		Method: http.MethodPost, Path: DropPath, Access: api.Admin, Timeout: DropTimeout, Strict: true,
		Action: "discard the unarchived WAL of $member",
		Serve: func(r *http.Request, req Request) (Files, error) {
			if !walFileName().MatchString(req.Through) {
				return Files{}, feature.BadRequest(fmt.Errorf("through: %q is not the name of a WAL file; use the "+
					"value of last from GET %s", req.Through, PlanPath))
			}
			return l.giveUp(r.Context(), host.Env, req.Through)
		},
	}.Mount(host)
}

// backlogs returns the files that wait for a running archiver, and those that no archiver works on.
func (l *Limiter) backlogs(ctx context.Context, env feature.Env) (queued, stranded pgstate.ArchiveBacklog, err error) {
	state := env.Member.State()
	if state.Running {
		if queued, err = l.observe(ctx); err != nil {
			return queued, stranded, err
		}
	}
	stranded.Stalled = true
	stranded.Waiting, stranded.SegmentSize, err = l.Server.Stranded(pgstate.SlotName(state.Name))
	return queued, stranded, err
}

func describe(member string, names []string, segmentSize int64) Files {
	if len(names) == 0 {
		return Files{Member: member}
	}
	return Files{member, len(names), int64(len(names)) * segmentSize, slices.Min(names), slices.Max(names)}
}

func (l *Limiter) plan(ctx context.Context, env feature.Env) (Files, error) {
	queued, stranded, err := l.backlogs(ctx, env)
	all := strings.Repeat("F", 24)
	names := slices.Concat(election.WALToGiveUp(queued, all).Paths, election.WALToGiveUp(stranded, all).Paths)
	return describe(env.Member.State().Name, names, stranded.SegmentSize), err
}

// giveUp drops the unarchived files up to the named one, and records the gap.
func (l *Limiter) giveUp(ctx context.Context, env feature.Env, through string) (Files, error) {
	queued, stranded, err := l.backlogs(ctx, env)
	if err != nil {
		return Files{}, err
	}
	marked, deleted := election.WALToGiveUp(queued, through), election.WALToGiveUp(stranded, through)
	if why := election.GiveUpViolation(queued, through, marked.Paths) +
		election.GiveUpViolation(stranded, through, deleted.Paths); why != "" {
		return Files{}, guardError(marked.Rule, why)
	}
	member := env.Member.State().Name
	gone, err := l.Server.DeleteStranded(pgstate.SlotName(member), deleted.Paths)
	// A stopped member's files can be mere copies of WAL that the archive or the leader has.
	cluster := dcs.Decode(env.Snapshot())
	copies := cluster.Leader.Present && cluster.Leader.Name != member && cluster.Status.Unarchived != 0
	l.record(slices.DeleteFunc(stranded.Waiting, func(s pgstate.WaitingSegment) bool {
		return copies && s.End > cluster.Status.Inherited
	}), gone)
	if err == nil && len(marked.Paths) > 0 {
		var names []string
		names, err = l.Server.Drop(marked.Paths)
		l.record(queued.Waiting, names)
		gone, err = append(gone, names...), errors.Join(err, l.Server.Checkpoint(ctx))
	}
	files := describe(member, gone, stranded.SegmentSize)
	if files.Count > 0 {
		env.Log.Warn("dropped unarchived WAL at the request of an operator", zap.String("rule", string(marked.Rule)),
			zap.String("first", files.First), zap.String("last", files.Last), zap.Int("segments", files.Count))
	}
	_ = l.storeGap(ctx, env) // Run retries
	return files, err
}
