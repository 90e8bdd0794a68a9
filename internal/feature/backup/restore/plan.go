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

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// SelectionOf returns the part of the plan that came from the repository's listing.
func SelectionOf(p backupclient.RestorePlan) repo.Selection {
	return repo.Selection{
		Backup: p.Backup, Timeline: p.Timeline, EndLSN: p.End, Truncated: p.Truncated, Current: p.Current,
		WALBytes: p.WALBytes, Foreign: p.Foreign,
	}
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
		Timeline: backups.PrimaryTimeline,
	}
	planner.route().Mount(host)
	declared := &Declared{
		Planner: planner, Store: host.Store, State: host.Postgres.Data,
		Settings: func() config.Restore { return host.Settings().Dynamic.Restore },
	}
	host.AddService(declared.Service())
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
	// Timeline returns the timeline of the local server if it is the primary, and otherwise zero.
	Timeline func() pgstate.Timeline
}

// Plan selects the backup and the timeline for a target. On the primary it first archives the current WAL segment, so
// that the target may be as recent as the request. A target that cannot be reached gives a *repo.TargetError.
func (p Planner) Plan(ctx context.Context, req PlanRequest) (backupclient.RestorePlan, error) {
	if err := req.Target.Validate(func(key string) string { return key }); err != nil {
		return backupclient.RestorePlan{}, err
	}
	tool := p.Tool()
	if tool == nil {
		return backupclient.RestorePlan{}, errNoTool
	}
	// A copy has the system identifier of the original, so the backups would match.
	if id, _ := ownership.Key.In(p.Snapshot()); id.Withheld() {
		return backupclient.RestorePlan{}, &repo.TargetError{
			Reason: "WAL archiving is suspended, so the repository may hold the history of another cluster",
			Remedy: "give this cluster its own stanza or prefix; if no other cluster writes to the repository, run " +
				"pghactl backup adopt",
		}
	}
	var archiving error
	primary := p.Member.State().Writable
	if primary {
		archiving = tool.Check(ctx)
	}
	if archiving != nil && (req.InPlace || req.Target.ToLatest) {
		return backupclient.RestorePlan{}, fmt.Errorf("could not archive the newest WAL: %w", archiving)
	}
	var first error
	for _, name := range tool.Repos() {
		plan, err := p.planFrom(ctx, tool, name, req)
		if err == nil {
			plan.Truncated = plan.Truncated || plan.Current && archiving != nil
			plan.Current = plan.Current && primary && archiving == nil
			return plan, nil
		}
		first = cmp.Or(first, err)
	}
	if archiving != nil && errors.Is(first, repo.ErrNotArchived) {
		return backupclient.RestorePlan{},
			fmt.Errorf("the target is not in the archive, because archiving fails: %w", archiving)
	}
	return backupclient.RestorePlan{}, first
}

// planFrom plans a restore from one repository. Plan.Current assumes that the primary has archived its WAL.
func (p Planner) planFrom(
	ctx context.Context, tool repo.Tool, name string, req PlanRequest,
) (backupclient.RestorePlan, error) {
	catalog, err := tool.Catalog(ctx, name)
	if err != nil {
		return backupclient.RestorePlan{}, err
	}
	if id, _ := ownership.Key.In(p.Snapshot()); id.Displaced(catalog) {
		return backupclient.RestorePlan{}, &repo.TargetError{
			Reason: "another cluster has taken " + name + " over", Remedy: "give this cluster its own stanza or prefix",
		}
	}
	catalog = catalog.OwnedOn(p.Timeline())
	t, now := req.Target, time.Now()
	found, err := catalog.Select(repo.TargetOf(t), now)
	if err != nil {
		return backupclient.RestorePlan{}, err
	}
	system, _ := strconv.ParseUint(dcs.Decode(p.Snapshot()).Initialize.SystemID, 10, 64) // zero if unknown
	// zero if the data directory is empty
	major, _ := p.Major()
	if err := repo.CheckMatch(found.Backup, system, major); err != nil {
		return backupclient.RestorePlan{}, err
	}
	if req.InPlace {
		if _, err := catalog.Select(repo.Target{}, now); err != nil {
			return backupclient.RestorePlan{}, fmt.Errorf(
				"refusing to restore in place, because the current data could not be restored: %w", err,
			)
		}
	}
	found.Backup.Annotations = nil
	return backupclient.RestorePlan{
		Target: t, Backup: found.Backup, Timeline: found.Timeline, End: found.EndLSN, WALBytes: found.WALBytes,
		ArchiveTimeline: catalog.Newest(), Seconds: estimate(catalog.Backups, found), Created: now.UTC(),
		Truncated: found.Truncated, Current: found.Timeline == catalog.OwnerTimeline(), Foreign: found.Foreign,
	}, nil
}

// assumedReplayRate is the speed of WAL replay in bytes per second that the estimate assumes.
const assumedReplayRate = 50 << 20

// estimate returns the duration of a restore in seconds. It assumes that the files are restored as fast as the newest
// full backup was taken.
func estimate(backups []backupapi.Backup, s repo.Selection) int64 {
	var copying float64
	for _, b := range backups {
		if b.Type == backupapi.Full && b.Size > 0 {
			copying = b.Stop.Sub(b.Start).Seconds() * float64(s.Backup.Size) / float64(b.Size)
		}
	}
	return 1 + int64(copying) + s.WALBytes/assumedReplayRate
}

func (p Planner) route() feature.Route[PlanRequest, backupclient.RestorePlan] {
	return feature.Route[PlanRequest, backupclient.RestorePlan]{
		Method: http.MethodPost, Path: PlanPath, Access: api.Admin, Timeout: planTimeout, Strict: true,
		Serve: p.serve,
	}
}

func (p Planner) serve(r *http.Request, req PlanRequest) (backupclient.RestorePlan, error) {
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

// Choice is the member to restore.
type Choice struct {
	Member string `json:"member"`
	// InPlace is true if it is the only member.
	InPlace bool `json:"in_place"`
	// Standbys is the number of standbys that keep streaming during the restore.
	Standbys int `json:"remaining_standbys"`
}

// Choose checks that the cluster allows a restore, and selects the member. name is the operator's choice, or empty. The
// errors have hints (errhint.Of).
func Choose(c *cluster.State, name string) (Choice, error) {
	if err := checkCluster(c); err != nil {
		return Choice{}, err
	}
	if _, ok := c.Find(name); name != "" && !ok {
		return Choice{}, errhint.With(fmt.Errorf("member %q is not registered", name), "choose one of: %s",
			cluster.JoinNames(c.Members))
	}
	if len(c.Members) == 1 {
		return chooseInPlace(c, name != "")
	}
	if !c.Leader.Present {
		return Choice{}, errhint.With(errors.New("the cluster has no leader"),
			"wait for an election; if no member has data, stop all agents but one and restore that member in place")
	}
	standbys := slices.DeleteFunc(slices.Clone(c.Members), func(m cluster.Member) bool {
		return c.IsLeader(m) || m.State != election.StateRunning || m.ReplicationState != "streaming"
	})
	candidates := slices.DeleteFunc(slices.Clone(c.Members), func(m cluster.Member) bool {
		usable := hasRestoredData(m) ||
			slices.ContainsFunc(standbys, func(s cluster.Member) bool { return s.Name == m.Name })
		return !usable || name != "" && m.Name != name
	})
	if len(candidates) == 0 {
		err := errors.New("no standby is streaming from the leader")
		if name != "" {
			err = fmt.Errorf("member %s is not a streaming standby", name)
		}
		return Choice{}, errhint.With(err, "a restore takes one standby out of service; see pghactl list")
	}
	// Prefer a member that could be accepted, and that commits do not wait for.
	best := slices.MinFunc(candidates, func(a, b cluster.Member) int {
		return cmp.Or(falseFirst(a.Member.Tags.NoFailover, b.Member.Tags.NoFailover),
			falseFirst(c.InSync(a.Name), c.InSync(b.Name)), cmp.Compare(b.Name, a.Name))
	})
	standbys = slices.DeleteFunc(standbys, func(m cluster.Member) bool { return m.Name == best.Name })
	canConfirm := func(m cluster.Member) bool { return !m.Member.Tags.NoSync }
	if c.Config.StrictSync() && !slices.ContainsFunc(standbys, canConfirm) {
		return Choice{}, errhint.With(
			fmt.Errorf("synchronous_mode_strict is on, so all commits would block without standby %s", best.Name),
			"add a standby, or run: pghactl edit-config -s synchronous_mode_strict=false")
	}
	return Choice{Member: best.Name, Standbys: len(standbys)}, nil
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// hasRestoredData reports whether a member's data directory belongs to a restore.
func hasRestoredData(m cluster.Member) bool {
	return m.State == election.StateRestoringToTarget || m.State == election.StateRestored
}

// chooseInPlace selects the only registered member. named is true if the operator has named it.
func chooseInPlace(c *cluster.State, named bool) (Choice, error) {
	m := c.Members[0]
	// The store does not show whether there are other members, whose agents are merely restarting.
	if c.IsLeader(m) && !named {
		return Choice{}, errhint.With(fmt.Errorf("the primary, %s, is the only registered member", m.Name),
			"wait for a standby; to stop the primary and overwrite it in place, name it with --member %s", m.Name)
	}
	if c.IsLeader(m) && m.State == election.StateRunning || hasRestoredData(m) ||
		!c.Leader.Present && m.Role == "uninitialized" && m.State == election.StateStopped {
		return Choice{Member: m.Name, InPlace: true}, nil
	}
	return Choice{}, errhint.With(
		fmt.Errorf("the only member, %s, is not a running primary, so its WAL may not be archived completely", m.Name),
		"wait until it is the leader; if its data is unusable, move the data directory away and retry")
}

// checkCluster returns an error if the members would neither begin nor accept a restore.
func checkCluster(c *cluster.State) error {
	if len(c.Members) == 0 {
		return errhint.With(errors.New("the cluster has no running agent"), "start an agent")
	}
	// A restore repairs a cluster, so it needs no healthy one. CheckIdle decides about an earlier restore.
	tolerated := cluster.NoLeader | cluster.RestoreInProgress | cluster.MemberMissing | cluster.MemberNotRunning |
		cluster.NotStreaming | cluster.NoStreamTag | cluster.ParameterRejected | cluster.PendingRestart | cluster.StandbyKept
	if !c.Leader.Present { // only a leader can end an upgrade, so one that has lost its data would block forever
		tolerated |= cluster.UpgradeInProgress
	}
	return c.CheckDisturbance(cluster.Disturbance{
		Tolerates:          tolerated,
		StandbyClusterHint: "restore the cluster that it follows, or run pghactl promote-cluster first",
	})
}

// CheckIdle returns an error if a restore is in progress.
func CheckIdle(c *cluster.State) error {
	r := c.Restore
	leader, _ := c.Find(c.Leader.Name)
	// The key must not be replaced before the accepted member has been promoted and has removed its record.
	if r.Active() && !(r.InPlace && r.Phase == election.RestoreReady) || hasRestoredData(leader) {
		return errhint.With(fmt.Errorf("another restore is in progress on member %s (%s)", r.Member, r.Phase),
			"see pghactl restore status, or end it with pghactl restore abandon")
	}
	return nil
}

// newRequest returns the value that replaces the restore key in order to start a restore.
func newRequest(c *cluster.State, choice Choice, plan backupclient.RestorePlan, accept bool) (election.Restore, error) {
	text, err := json.Marshal(plan)
	if err != nil {
		return election.Restore{}, fmt.Errorf("could not encode the plan: %w", err)
	}
	return election.Restore{
		// A member's record outlives the store, so an ID must not repeat after the store was lost.
		ID:     max(time.Now().UnixMilli(), c.Restore.ID+1),
		Member: choice.Member, InPlace: choice.InPlace, Phase: election.RestoreRequested,
		Plan: string(text), ArchiveTimeline: plan.ArchiveTimeline,
		Accept: accept, AcceptEpoch: c.LeaderEpoch.Epoch,
		Floor: c.Restore.Floor, ModRevision: c.Restore.ModRevision,
	}, nil
}
