// Package restore performs point-in-time recovery of one member while the cluster keeps serving. It plans a restore
// from the backup catalog, records an operator's requests in the consensus store, and carries out the steps on the
// restored member. The rules in internal/election decide when each step runs, and when the restored member may lead.
package restore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/restapi"
)

// Plan describes how a target is reached. It is stored in etcd and contains no secrets.
type Plan struct {
	Target config.RecoveryTarget `json:"target"`
	Backup repo.Backup           `json:"backup"`
	// Timeline is the timeline whose history is replayed, and End the end of its archived WAL at the time of planning.
	Timeline pgstate.Timeline `json:"timeline"`
	End      pgstate.LSN      `json:"end_lsn"`
	// Truncated is true if WAL after End exists but is not in the archive. A time target must then be confirmed by a
	// later commit, because the time at which a segment was archived does not show which commits it holds.
	Truncated bool `json:"truncated,omitempty"`
	// WALBytes is the estimated amount of WAL to replay.
	WALBytes int64 `json:"wal_bytes"`
	// ArchiveTimeline is the highest timeline in the archive.
	ArchiveTimeline pgstate.Timeline `json:"archive_timeline"`
	// Seconds is a rough estimate of the duration.
	Seconds int64 `json:"estimated_seconds"`
	// Declared is the ID from pgha.restore, or empty if an operator requested the restore.
	Declared string    `json:"declared_id,omitempty"`
	Created  time.Time `json:"created_at"`
}

// PlanOf decodes the plan of a restore.
func PlanOf(r election.Restore) (Plan, error) {
	var p Plan
	if err := json.Unmarshal([]byte(r.Plan), &p); err != nil {
		return p, fmt.Errorf("could not read the plan of the restore from the consensus store: %w", err)
	}
	return p, nil
}

// PlanRequest is the body of a request to PlanPath.
type PlanRequest struct {
	Target config.RecoveryTarget `json:"target"`
	// InPlace additionally requires that the current data could be restored from the repository.
	InPlace bool `json:"in_place,omitempty"`
}

// PlanPath is the REST endpoint that plans a restore. It accepts POST and changes no data.
const PlanPath = "/pgha/restore/plan"

// errNoTool is returned if the cluster has no backups to restore.
var errNoTool = errors.New("pgha.backup names no backup tool: configure backups with pghactl edit-config")

// Register connects local to the backup tool, and adds the route PlanPath and the task for pgha.restore. progress
// receives the current step of local.
func Register(
	host *feature.Host, backups *backup.Manager, local *Local, progress func(step string, done, total int64),
) {
	local.Tool, local.Progress = backups.Tool, progress
	planner := Planner{
		Tool:     backups.Tool,
		Member:   host.Member,
		Snapshot: host.Snapshot,
		Major:    host.Postgres.Data.MajorVersion,
	}
	planner.route().Mount(host)
	declared := &Declared{
		Planner: planner, Store: host.Store, State: host.Postgres.Data,
		Settings: func() config.Restore { return host.Settings().Dynamic.Restore },
	}
	host.AddTask(declared.Task())
}

// Planner plans restores on an agent, which has the credentials of the repository.
type Planner struct {
	// Tool returns the configured backup tool, or nil.
	Tool   func() repo.Tool
	Member feature.Member
	// Snapshot returns the last snapshot of the consensus store.
	Snapshot func() dcs.Snapshot
	// Major returns the major version of the local data directory.
	Major func() (int, error)
}

// Plan selects the backup and the timeline for a target. On the primary it first archives the current WAL segment, so
// that the target may be as recent as the request. A target that cannot be reached gives a *repo.TargetError.
func (p Planner) Plan(ctx context.Context, req PlanRequest) (Plan, error) {
	if err := req.Target.Validate(func(key string) string { return key }); err != nil {
		return Plan{}, err
	}
	tool := p.Tool()
	if tool == nil {
		return Plan{}, errNoTool
	}
	// A copy has the system identifier of the original, so the backups would match.
	if id, _ := ownership.Key.In(p.Snapshot()); id.Withheld() {
		return Plan{}, &repo.TargetError{
			Reason: "WAL archiving is suspended, so the repository may hold the history of another cluster",
			Remedy: "give this cluster its own stanza or prefix; if no other cluster writes to the repository, run " +
				"pghactl backup adopt",
		}
	}
	var archiving error
	if p.Member.State().Writable {
		archiving = tool.Check(ctx)
	}
	if archiving != nil && (req.InPlace || req.Target.ToLatest) {
		return Plan{}, fmt.Errorf("could not archive the newest WAL: %w", archiving)
	}
	var first error
	for _, name := range tool.Repos() {
		plan, err := p.planFrom(ctx, tool, name, req)
		if err == nil {
			plan.Truncated = plan.Truncated || archiving != nil && plan.Timeline == plan.ArchiveTimeline
			return plan, nil
		}
		first = cmp.Or(first, err)
	}
	if archiving != nil && errors.Is(first, repo.ErrNotArchived) {
		return Plan{}, fmt.Errorf("the target is not in the archive, because archiving fails: %w", archiving)
	}
	return Plan{}, first
}

func (p Planner) planFrom(ctx context.Context, tool repo.Tool, name string, req PlanRequest) (Plan, error) {
	catalog, err := tool.Catalog(ctx, name)
	if err != nil {
		return Plan{}, err
	}
	t, now := req.Target, time.Now()
	found, err := catalog.Select(repo.Target{
		Time: t.Time(), LSN: pgstate.LSN(t.LSN()), XID: t.ToXID, Name: t.ToName,
		Backup: t.Backup, Timeline: pgstate.Timeline(t.Timeline),
	}, now)
	if err != nil {
		return Plan{}, err
	}
	system, _ := strconv.ParseUint(dcs.Decode(p.Snapshot()).Initialize.SystemID, 10, 64) // zero if unknown
	// zero if the data directory is empty
	major, _ := p.Major()
	if err := found.Backup.Matches(system, major); err != nil {
		return Plan{}, err
	}
	if req.InPlace {
		if _, err := catalog.Select(repo.Target{}, now); err != nil {
			return Plan{}, fmt.Errorf(
				"refusing to restore in place, because the current data could not be restored: %w", err,
			)
		}
	}
	found.Backup.Annotations = nil
	w := catalog.Window(found.Timeline) // interval i is followed by gap i
	i := slices.IndexFunc(w.Intervals, func(v repo.Interval) bool { return v.ToLSN == found.EndLSN })
	return Plan{
		Target: t, Backup: found.Backup, Timeline: found.Timeline, End: found.EndLSN, WALBytes: found.WALBytes,
		ArchiveTimeline: catalog.Newest(), Seconds: estimate(catalog.Backups, found), Created: now.UTC(),
		Truncated: i < len(w.Gaps),
	}, nil
}

// assumedReplayRate is the speed of WAL replay in bytes per second that the estimate assumes.
const assumedReplayRate = 50 << 20

// estimate returns the duration of a restore in seconds. It assumes that the files are restored as fast as the newest
// full backup was taken.
func estimate(backups []repo.Backup, s repo.Selection) int64 {
	var copying float64
	for _, b := range backups {
		if b.Type == repo.Full && b.Size > 0 {
			copying = b.Stop.Sub(b.Start).Seconds() * float64(s.Backup.Size) / float64(b.Size)
		}
	}
	return 1 + int64(copying) + s.WALBytes/assumedReplayRate
}

func (p Planner) route() feature.Route[PlanRequest, Plan] {
	return feature.Route[PlanRequest, Plan]{
		Method: http.MethodPost, Path: PlanPath, Access: restapi.Admin, Timeout: planTimeout, Strict: true,
		Serve: p.serve,
	}
}

func (p Planner) serve(r *http.Request, req PlanRequest) (Plan, error) {
	plan, err := p.Plan(r.Context(), req)
	if target, ok := err.(*repo.TargetError); ok { //nolint:errorlint // a wrapped error has a longer message
		return plan, feature.BadRequest(errhint.With(errors.New(target.Reason), "%s", target.Remedy))
	} else if permanent(err) {
		return plan, feature.BadRequest(err)
	}
	return plan, err
}

// planTimeout limits planning, which archives one segment and lists the repository.
const planTimeout = 5 * time.Minute

// permanent reports whether planning failed because of the request, so that a retry would not help.
func permanent(err error) bool {
	_, invalid := errors.AsType[config.Problem](err)
	_, unreachable := errors.AsType[*repo.TargetError](err)
	return invalid || unreachable || errors.Is(err, errNoTool)
}
