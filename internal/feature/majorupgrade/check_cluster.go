package majorupgrade

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/versioncheck"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/restapi"
)

// CheckPath is the route on which the leader has another member check itself.
const CheckPath = "/pgha/upgrade/check"

const (
	// checkTimeout limits the check of one member, which runs initdb and starts a server.
	checkTimeout = 5 * time.Minute
	// recentBackup is the age above which the last backup causes a warning.
	recentBackup = 24 * time.Hour
)

// check checks the cluster and all members while they keep running. If nothing blocks the upgrade, it leaves the
// leader's workspace prepared for the conversion.
func (u *Upgrader) check(ctx context.Context, to int, method Method) (Result, error) {
	from, err := u.Local.pg.Data.MajorVersion()
	c, self := u.cluster(), u.Member.State().Name
	switch {
	case err != nil:
		return Result{}, err
	case c.Upgrade.Active() || u.Local.UpgradeState().ID != 0:
		return Result{}, errors.New("the previous upgrade has not ended yet")
	case c.Leader.Name != self || from >= to:
		return Result{}, errors.New("the leader or its version has changed since the request")
	}
	found := u.checkCluster(ctx, to)
	byMember := make([]findings, len(c.Members))
	var p plan
	var wg sync.WaitGroup
	for i, m := range c.Members {
		if m.Name != self && m.IsPgha() && m.State == election.StateRunning {
			wg.Go(func() { byMember[i] = u.checkOther(ctx, m, to) })
		}
	}
	if i := slices.IndexFunc(c.Members, func(m election.Member) bool { return m.Name == self }); i >= 0 {
		p, byMember[i] = u.checkLeader(ctx, &c, to, method)
	}
	wg.Wait()
	for i, list := range byMember {
		for _, f := range list {
			f.Member = c.Members[i].Name
			if j := slices.IndexFunc(found, func(o Finding) bool { return o.Message == f.Message }); j >= 0 {
				found[j].Member += ", " + f.Member
			} else {
				found = append(found, f)
			}
		}
	}
	if !found.blocked() {
		u.Local.prepared.Store(&p)
	}
	return Result{From: from, To: to, Findings: limit(found)}, ctx.Err()
}

// limit sorts blocking findings first, and drops the last ones until the rest fits into an operation's record.
func limit(found findings) []Finding {
	rank := map[bool]int{true: 0, false: 1}
	slices.SortStableFunc(found, func(a, b Finding) int { return rank[a.Blocking] - rank[b.Blocking] })
	for len(found) > 0 {
		if text, err := json.Marshal(found); err == nil && len(text) < feature.MaxDocument-200 {
			break
		}
		found = found[:len(found)-1]
	}
	return append([]Finding{}, found...)
}

func (u *Upgrader) checkCluster(ctx context.Context, to int) (found findings) {
	for _, p := range versions.Check(versioncheck.BackupTool(ctx, new(proc.VersionCache), u.Settings().Effective, to)) {
		if p.Severity == problem.Critical { // the new version could not archive its WAL
			found.block(p.Remedy+" on all members", "%s", p.Summary)
		}
	}
	settings, state := u.Settings().Dynamic, cluster.Decode(u.Snapshot(), "")
	// The settings in effect differ from the stored ones if the agents have rejected those.
	state.Config.Pause, state.Config.StandbyCluster = u.Member.State().Paused, settings.StandbyCluster != nil
	for _, err := range state.Blockers(cluster.Disturbance{
		Tolerates:          cluster.MemberMissing | cluster.NoStreamTag | cluster.ParameterRejected,
		StandbyClusterHint: "upgrade the source cluster, and create this one again",
	}) {
		found.block(errhint.Of(err), "%v", err)
	}
	found.checkMissing(state.MissingMembers(), settings.PostgresVersion == to)
	found.checkRestoreCommand(u.Settings().Effective.RecoveryConf["restore_command"])
	if len(state.Members) == 1 {
		found.warn("make sure that a backup exists", "no standby can take over if this host fails during the upgrade")
	}
	if settings.SynchronousModeStrict && settings.SynchronousMode != config.SyncOff {
		found.warn("turn it off for the upgrade to shorten the outage",
			"synchronous_mode_strict blocks commits until the first standby has been cloned")
	}
	switch managed, last, err := u.Backups.CheckUpgrade(ctx); {
	case err != nil:
		found.block("fix the cause, or remove pgha.backup and set a new location after the upgrade", "%v", err)
	case !managed:
		found.warn("take a backup before and after the upgrade",
			"pgha.backup is not configured")
	case time.Since(last) > recentBackup:
		found.warn("run pghactl backup now", "no backup was taken in the last 24 hours")
	}
	return found
}

func (u *Upgrader) checkLeader(ctx context.Context, c *election.Cluster, to int, method Method) (plan, findings) {
	u.Local.working.Lock()
	defer u.Local.working.Unlock()
	w := u.Local.workspace(workDir)
	p, catalog, found := w.checkMember(ctx, to)
	if p.Method = method; method == Clone { // the state directory is on the file system of the data directory
		found.checkClone(append(u.Local.tablespaces(p.From.Major), u.Local.pg.Options().StateDir))
	}
	memberSlots := slices.Clone(c.Status.RetainSlots)
	for _, m := range c.Members {
		memberSlots = append(memberSlots, election.SlotName(m.Name))
	}
	if found.checkPrimary(catalog, memberSlots, u.Settings().Dynamic.Backup.Archives()); found.blocked() {
		return p, found
	}
	if err := w.checkLive(ctx, p); err != nil {
		found.block("the full output is in the agent's log", "%v", err)
	}
	return p, found
}

func (u *Upgrader) checkOther(ctx context.Context, m election.Member, to int) (found findings) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	found, err := feature.Call[findings](ctx, u.Agents, http.MethodPost, m.APIURL, CheckPath, Params{To: to})
	if err != nil {
		found.block("check its agent, and repeat the command", "could not run the check: %v", err)
	}
	return found
}

func (u *Upgrader) route() feature.Route[Params, []Finding] {
	return feature.Route[Params, []Finding]{
		Method: http.MethodPost, Path: CheckPath, Access: restapi.Admin, Timeout: checkTimeout, Serve: u.serveCheck,
	}
}

// serveCheck checks this member for the version in the request.
func (u *Upgrader) serveCheck(r *http.Request, p Params) ([]Finding, error) {
	if p.To <= 0 {
		return nil, feature.BadRequest(errors.New(`expected {"to": MAJOR}`))
	}
	ctx := r.Context()
	select {
	case u.checking <- struct{}{}:
		defer func() { <-u.checking }()
	case <-ctx.Done():
		return nil, errors.New("another check is running")
	}
	trial := u.Local.workspace(trialDir)
	_, _, found := trial.checkMember(ctx, p.To)
	if err := trial.remove(context.WithoutCancel(ctx)); err != nil {
		u.Local.log.Warn("could not remove the work directory of the upgrade", zap.Error(err))
	}
	return limit(found), nil
}
