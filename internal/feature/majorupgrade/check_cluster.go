package majorupgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/proc"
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
func (u *Upgrader) check(ctx context.Context, run *feature.Execution, params Params) (Result, error) {
	to, method := params.To, cmp.Or(params.Method, Link)
	u.failedObjects.Store(new([]FailedObject))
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
	found, r := u.checkCluster(ctx, to), Result{From: from, To: to}
	if s := u.Settings().Dynamic; params.KeepStandby || params.KeepMember != "" || s.UpgradeKeepStandby {
		required := 0
		if s.SynchronousModeStrict && s.SynchronousMode != config.SyncOff {
			required = s.SynchronousNodeCount
		}
		r.Kept = found.chooseKept(&c, params.KeepMember, required)
	}
	byMember := make([]findings, len(c.Members))
	var p plan
	var contents catalog
	var wg sync.WaitGroup
	for i, m := range c.Members {
		if m.Name != self && m.IsPgha() && m.State == election.StateRunning {
			wg.Go(func() { byMember[i] = u.checkOther(ctx, m, to) })
		}
	}
	if i := slices.IndexFunc(c.Members, func(m election.Member) bool { return m.Name == self }); i >= 0 {
		p, contents, byMember[i] = u.checkLeader(ctx, &c, to, method)
	}
	wg.Wait()
	for i, list := range byMember {
		for _, f := range list {
			f.Member = c.Members[i].Name
			found = append(found, f)
		}
	}
	p.DiscardUnlogged, p.TrustFunctions = params.DiscardUnlogged, params.TrustFunctions
	u.failedObjects.Store(new(found.checkConsent(contents, params)))
	if !found.blocked() {
		run.Report(feature.Progress{Message: "rehearsing the upgrade with the schema"})
		found = append(found, u.rehearse(ctx, p, contents, &r)...)
	}
	if !found.blocked() {
		u.Local.prepared.Store(&p)
	}
	r.Findings = limit(cluster.MergeProblems(found))
	return r, ctx.Err()
}

// limit sorts blocking findings first, and drops the last ones until the rest fits into an operation's record.
func limit(found findings) findings {
	slices.SortStableFunc(found, func(a, b cluster.Problem) int { return a.Severity.Rank() - b.Severity.Rank() })
	for len(found) > 0 {
		if text, err := json.Marshal(found); err == nil && len(text) < feature.MaxDocument-500 {
			break
		}
		found = found[:len(found)-1]
	}
	return append(findings{}, found...)
}

func (u *Upgrader) checkCluster(ctx context.Context, to int) (found findings) {
	for _, p := range versions.Check(u.BackupTool(ctx, new(proc.VersionCache), u.Settings().Effective, to)) {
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
	found.checkAuxiliary(state)
	found.checkRestoreCommand(u.Settings().Effective.RecoveryConf["restore_command"])
	if len(state.Members) == 1 {
		found.warn("make sure that a backup exists", "no standby can take over if this host fails during the upgrade")
	}
	if commits := state.UntilFirstStandby(0); commits != "" && !state.Config.StrictSync() {
		found.warn("to make them wait, run pghactl edit-config -s synchronous_mode_strict=true",
			"after the upgrade, %s", commits)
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

func (u *Upgrader) checkLeader(
	ctx context.Context, c *election.Cluster, to int, method Method,
) (plan, catalog, findings) {
	u.Local.working.Lock()
	defer u.Local.working.Unlock()
	w := u.Local.workspace(workDir)
	p, catalog, found := w.checkMember(ctx, to)
	p.Method = method
	if method == Clone { // the state directory is on the file system of the data directory
		found.checkClone(append(u.Local.tablespaces(p.From.Major), u.Local.pg.Options().StateDir))
	}
	standbys := completeStandbys(cluster.Decode(u.Snapshot(), ""))
	p.Image = found.checkReuse(standbys, p.Method, catalog.fullPageWrites || found.blocked())
	memberSlots := slices.Clone(c.Status.RetainSlots)
	for _, m := range c.Members {
		memberSlots = append(memberSlots, pgstate.SlotName(m.Name))
	}
	found.checkPrimary(catalog, memberSlots, u.Settings().Dynamic.Backup.Archives())
	return p, catalog, found
}

// rehearse runs the checks of pg_upgrade and restores the schema. If both succeed, it adds the expected outage to r.
func (u *Upgrader) rehearse(ctx context.Context, p plan, c catalog, r *Result) (found findings) {
	u.Local.working.Lock()
	defer u.Local.working.Unlock()
	if p.To.Major == 0 {
		found.block("repeat the command", "the leader is not registered as a member")
		return found
	}
	started := time.Now()
	if err := u.Local.workspace(workDir).checkLive(ctx, p); err != nil {
		found.block("the full output is in the leader's log", "%v", err)
		return found
	}
	checks := time.Since(started)
	outage, failed, err := u.Local.rehearse(ctx, p, c)
	if len(failed) > 0 {
		slices.SortStableFunc(failed, func(a, b FailedObject) int { return cmp.Compare(a.Database, b.Database) })
		u.failedObjects.Store(&failed)
		found.blockOnObjects(failed, p.To.Major)
	}
	if err != nil {
		found.block("fix the cause, or repeat the command if the schema was being changed",
			"could not rehearse the upgrade: %v", err)
	}
	if found.blocked() {
		return found
	}
	if cluster.Decode(u.Snapshot(), "").Config.StrictSync() {
		copied := c.size
		if p.Image {
			copied = c.schemaSize
		}
		r.PredictedStandbySeconds = cluster.CloneTime(copied).Seconds()
	}
	r.size = c.size
	r.PredictedOutageSeconds = (checks + outage).Round(100*time.Millisecond).Seconds() + r.PredictedStandbySeconds
	return found
}

func (u *Upgrader) checkOther(ctx context.Context, m election.Member, to int) (found findings) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	found, err := feature.Call[findings](ctx, u.Agents, http.MethodPost, client.To(m), CheckPath, Params{To: to})
	if err != nil {
		found.block("check its agent, and repeat the command", "could not run the check: %v", err)
	}
	return found
}

func (u *Upgrader) route() feature.Route[Params, findings] {
	return feature.Route[Params, findings]{
		Method: http.MethodPost, Path: CheckPath, Access: api.Admin, Timeout: checkTimeout, Serve: u.serveCheck,
	}
}

// serveCheck checks this member for the version in the request.
func (u *Upgrader) serveCheck(r *http.Request, p Params) (findings, error) {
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

// Method is how pg_upgrade transfers the files of tables and indexes. Its values are names of pg_upgrade's options.
type Method string

// The methods. Neither copies data.
const (
	// Link creates hard links. It is the default.
	Link Method = "link"
	// Clone creates reflinks, so that the new version cannot write to the files of the old one.
	Clone Method = "clone"
)

// Validate returns an error unless m is one of the methods, or empty.
func (m Method) Validate() error {
	if m != "" && m != Link && m != Clone {
		return fmt.Errorf("%q: expected %s or %s", m, Link, Clone)
	}
	return nil
}

// checkClone refuses directories whose file system cannot clone files. pg_upgrade --check tries only the data
// directory, so a tablespace would fail during the outage.
func (f *findings) checkClone(dirs []string) {
	for _, dir := range dirs {
		if err := tryClone(dir); err != nil {
			f.block("use --method link, or a file system with reflinks, such as XFS or Btrfs",
				"could not clone a file in %s: %v", dir, err)
		}
	}
}

// tryClone clones a temporary file in dir, with the system call that pg_upgrade uses.
func tryClone(dir string) error {
	var files [2]*os.File
	for i := range files {
		f, err := os.CreateTemp(dir, "pgha-clone-*.tmp")
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }() // its content is not needed
		_, err = f.WriteString("x")
		if err := errors.Join(err, os.Remove(f.Name())); err != nil {
			return err
		}
		files[i] = f
	}
	return unix.IoctlFileClone(int(files[1].Fd()), int(files[0].Fd()))
}
