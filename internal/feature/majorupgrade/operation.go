package majorupgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// Kind is the kind of the operation.
const Kind = "upgrade"

const (
	pollInterval = 50 * time.Millisecond
	storeTimeout = 5 * time.Second
	// resumeTimeout limits the wait for a writable primary before the poolers are resumed after a failure.
	resumeTimeout = time.Minute
	// The poolers hold their clients for pauseFactor times the predicted outage, and at least for minPauseLimit. The
	// upgrade itself has no limit.
	pauseFactor, minPauseLimit = 3, 10 * time.Minute
)

// Params are the parameters of the operation.
type Params struct {
	To int `json:"to"`
	// Method is Link if it is empty.
	Method Method `json:"method,omitempty"`
	// Check ends the operation after the check, which then succeeds regardless of its findings.
	Check bool `json:"check,omitempty"`
	// KeepStandby keeps one standby on the old version, as does pgha.upgrade_keep_standby. KeepMember also names it.
	KeepStandby bool   `json:"keep_standby,omitempty"`
	KeepMember  string `json:"keep_member,omitempty"`
	// DiscardUnlogged allows the upgrade although it resets unlogged tables and sequences.
	DiscardUnlogged bool `json:"discard_unlogged,omitempty"`
	// TrustFunctions allows the rehearsal and the upgrade although they may run ordinary roles' code as a superuser.
	TrustFunctions bool `json:"trust_functions,omitempty"`
}

// Result is the result of the operation. Its JSON form is documented output of pghactl.
type Result struct {
	From     int      `json:"from"`
	To       int      `json:"to"`
	Upgraded bool     `json:"upgraded"`
	Findings findings `json:"findings"`
	// FailedObjects is filled in by the client, from FailedObjectsPath.
	FailedObjects []FailedObject `json:"failed_objects,omitempty"`
	// Kept names the standby that keeps the old version, if any.
	Kept string `json:"kept,omitempty"`
	// PredictedOutageSeconds is the rehearsal's estimate of OutageSeconds. It is zero if the upgrade is blocked.
	PredictedOutageSeconds float64 `json:"predicted_outage_seconds,omitempty"`
	// PredictedStandbySeconds is the part of it in which commits wait for the first standby. It is zero unless the
	// cluster is strict.
	PredictedStandbySeconds float64 `json:"predicted_standby_seconds,omitempty"`
	// OutageSeconds is the time from the pause of the poolers until the new primary accepted writes. It is zero if the
	// agent was restarted in between.
	OutageSeconds float64 `json:"outage_seconds,omitempty"`

	size int64 // of all databases, in bytes
}

// Blocked reports whether a finding prevents the upgrade.
func (r Result) Blocked() bool { return r.Findings.blocked() }

// Backups connects an upgrade to pgha.backup.
type Backups interface {
	// CheckUpgrade returns an error if the repository could not be continued in a new version. managed is false if pgha
	// takes no backups. last is the end of the last backup, or zero.
	CheckUpgrade(ctx context.Context) (managed bool, last time.Time, err error)
}

// Features is what an upgrade needs from other features.
type Features struct {
	Backups Backups
	Poolers Poolers
	// BackupTool returns the tool that archives WAL, for the check of its version against a major version.
	BackupTool func(context.Context, *proc.VersionCache, config.EffectivePostgres, int) versions.Found
}

// Poolers is the part of pooler.Manager that an upgrade needs.
type Poolers interface {
	Hold(ctx context.Context, limit time.Duration, bestEffort bool) (resume func(context.Context) error, _ error)
	InstallLookup(ctx context.Context)
}

// Upgrader runs the operation, and the checks that the leader requests from this member.
type Upgrader struct {
	feature.Env
	Local *Local
	Features

	checking      chan struct{}                  // has an element while a check for the leader runs
	failedObjects atomic.Pointer[[]FailedObject] // of the last check
}

func (u *Upgrader) cluster() election.Cluster { return dcs.Decode(u.Snapshot()) }

func (u *Upgrader) validate(raw json.RawMessage) error {
	var p Params
	if err := json.Unmarshal(raw, &p); err != nil {
		return fmt.Errorf(`expected {"to": MAJOR}: %w`, err)
	}
	if err := p.Method.Validate(); err != nil {
		return fmt.Errorf("method: %w", err)
	}
	if u.Member.LeaderFor() <= 0 {
		return errors.New("only the leader can run an upgrade, while its primary is running")
	}
	from, err := u.Local.pg.Data.MajorVersion()
	if err != nil {
		return err
	}
	return checkVersions(from, p.To)
}

// checkVersions returns an error unless to is a newer major version than from.
func checkVersions(from, to int) error {
	switch {
	case to == from:
		return fmt.Errorf("the cluster already runs PostgreSQL %d", from)
	case to < from:
		return fmt.Errorf("version %d is older than the cluster's PostgreSQL %d: choose a newer major version; a "+
			"downgrade needs a dump and a restore", to, from)
	}
	return nil
}

// checkpoint is saved before the upgrade is requested. A resumed operation only follows that request.
type checkpoint struct {
	ID     int64  `json:"id"`
	Result Result `json:"result"`
}

func (u *Upgrader) run(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
	var params Params
	var saved checkpoint
	if err := json.Unmarshal(run.Params, &params); err != nil {
		return nil, err
	}
	defer func() {
		if err := u.Local.removeUnused(context.WithoutCancel(ctx)); err != nil {
			env.Log.Warn("could not remove the work directory of the upgrade", zap.Error(err))
		}
	}()
	var err error
	if run.Checkpoint != nil {
		if err = json.Unmarshal(run.Checkpoint, &saved); err == nil {
			err = u.await(ctx, run, saved.ID)
		}
	} else {
		step := "checking all members a last time"
		if params.Check {
			step = "checking all members"
		}
		run.Report(feature.Progress{Message: step})
		saved.Result, err = u.check(ctx, run, params)
		if err != nil || params.Check {
			return saved.Result, err
		}
		if saved.Result.Blocked() {
			f := saved.Result.Findings[0]
			return nil, fmt.Errorf("nothing was changed, because the check failed on %s: %s: %s",
				cmp.Or(f.Member, "the cluster"), f.Summary, f.Remedy)
		}
		err = u.upgrade(ctx, env, run, &saved)
	}
	if err != nil {
		return nil, err
	}
	return u.finish(ctx, env, run, saved.ID, saved.Result)
}

// upgrade pauses the poolers, requests the upgrade, and returns when the new version accepts writes.
func (u *Upgrader) upgrade(ctx context.Context, env feature.Env, run *feature.Execution, saved *checkpoint) error {
	c := u.cluster()
	request := election.Upgrade{
		ID: max(c.Revision, c.Upgrade.ID+1), Member: env.Member.State().Name, Phase: election.UpgradeRequested,
		From: saved.Result.From, To: saved.Result.To, OldSystemID: c.Initialize.SystemID,
		ModRevision: c.Upgrade.ModRevision,
		Kept:        saved.Result.Kept,
		Size:        saved.Result.size,
	}
	saved.ID = request.ID
	run.Report(feature.Progress{Message: "running a checkpoint"})
	if err := u.Local.pg.Checkpoint(ctx); err != nil { // it only shortens the pause
		env.Log.Warn("could not complete a checkpoint before the upgrade", zap.Error(err))
	}
	if err := run.Save(ctx, saved); err != nil {
		return err
	}
	run.Report(feature.Progress{Message: "pausing the poolers"})
	started := time.Now()
	resume, err := u.pause(ctx, env, pauseLimit(saved.Result.PredictedOutageSeconds), false)
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	defer resume()
	// await reads the outcome from the store, even if the response to this request is lost.
	if err := u.apply(ctx, dcs.WriteUpgrade(request)); err != nil {
		env.Log.Warn("could not request the upgrade", zap.Error(err))
	}
	if err = u.await(ctx, run, request.ID); err == nil {
		u.Poolers.InstallLookup(ctx)
		u.awaitCommits(ctx, run, request.ID)
	}
	saved.Result.OutageSeconds = time.Since(started).Round(time.Millisecond).Seconds()
	return err
}

// awaitCommits waits while strict mode blocks the commits of the promoted version, unless the upgrade with the given ID
// is superseded.
func (u *Upgrader) awaitCommits(ctx context.Context, run *feature.Execution, id int64) {
	u.Await(ctx, func() bool {
		c := cluster.Decode(u.Snapshot(), "")
		blocked := c.AwaitsFirstStandby() && c.Upgrade.ID == id
		if blocked {
			run.Report(feature.Progress{Message: "commits wait for the first standby; see pghactl allow-unprotected"})
		}
		return !blocked
	})
}

// pauseLimit returns how long the poolers hold their clients in an outage that is predicted to take this long.
func pauseLimit(seconds float64) time.Duration {
	return max(minPauseLimit, pauseFactor*time.Duration(seconds*float64(time.Second)))
}

// pause makes the poolers hold their clients, regardless of PgBouncer's timeouts, until resume is called.
func (u *Upgrader) pause(
	ctx context.Context, env feature.Env, limit time.Duration, bestEffort bool,
) (resume func(), _ error) {
	release, err := u.Poolers.Hold(ctx, limit, bestEffort)
	if err != nil {
		return nil, err
	}
	return func() {
		if ctx.Err() != nil && !errors.Is(context.Cause(ctx), feature.ErrCanceled) {
			return // an agent that exits leaves the pause to its resumers
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resumeTimeout)
		defer cancel()
		if err := release(ctx); err != nil {
			env.Log.Warn("could not resume the poolers after the change of version", zap.Error(err))
		}
	}, nil
}

func (u *Upgrader) apply(ctx context.Context, txn dcs.Txn) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	res, err := u.Store.Apply(ctx, txn)
	if err == nil && !res.Done {
		err = errors.New("the upgrade key in the consensus store was changed concurrently")
	}
	return err
}

func (u *Upgrader) load(ctx context.Context) (election.Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	snapshot, err := u.Store.Load(ctx)
	return dcs.Decode(snapshot), err
}

// await follows the upgrade with the given ID until the cluster has a primary of the new version, or has given it up.
func (u *Upgrader) await(ctx context.Context, run *feature.Execution, id int64) error {
	for ; ; wait.Sleep(ctx, pollInterval) {
		if ctx.Err() != nil {
			return u.cancel(ctx, id)
		}
		run.Report(feature.Progress{Message: *u.Local.step.Load()})
		c := u.cluster()
		if c.Upgrade.ID != id { // the snapshot may lag
			var err error
			if c, err = u.load(ctx); err != nil {
				continue
			}
		}
		switch {
		case c.Upgrade.ID > id && c.Reverted():
			return errReverted
		case c.Upgrade.ID != id:
			return errors.New("nothing was changed: the request did not reach the consensus store")
		case c.Upgrade.Phase == election.UpgradeFailed && u.Local.UpgradeState().ID == 0:
			return fmt.Errorf("the cluster stays on PostgreSQL %d: %s", c.Upgrade.From, c.Upgrade.Error)
		case u.promoted(&c):
			return nil
		}
	}
}

var errReverted = errors.New("the upgrade was reverted")

// promoted reports whether the version that the upgrade key has committed accepts writes.
func (u *Upgrader) promoted(c *election.Cluster) bool {
	leader, _ := c.Member(c.Leader.Name)
	published := c.Upgraded() && leader.Role == "primary" && leader.Timeline > c.Upgrade.Timeline
	return published && (leader.Name != u.Member.State().Name || u.Member.State().Writable)
}

// cancel gives the upgrade up if an operator canceled the operation before the commit.
func (u *Upgrader) cancel(ctx context.Context, id int64) error {
	cause := context.Cause(ctx)
	if !errors.Is(cause, feature.ErrCanceled) {
		return cause
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer cancel()
	for {
		c, err := u.load(ctx)
		ended := c.Upgrade.ID != id || !c.Upgrade.Active()
		if err == nil && (ended || u.apply(ctx, dcs.FailUpgrade(c.Upgrade, "an operator canceled it")) == nil) {
			return cause
		}
		if !wait.Sleep(ctx, pollInterval) {
			return errors.Join(cause, err)
		}
	}
}

// finish performs the steps after the commit. Their failures are findings, because the cluster is upgraded regardless.
func (u *Upgrader) finish(
	ctx context.Context, env feature.Env, run *feature.Execution, id int64, r Result,
) (Result, error) {
	var found findings
	env.Log.Info("upgraded to a new major version", zap.Int("from", r.From), zap.Int("to", r.To))
	run.Report(feature.Progress{Message: "collecting planner statistics"})
	if err := u.Local.analyze(ctx, r.To); err != nil {
		found.warn("run vacuumdb --all --analyze-in-stages", "could not collect planner statistics: %v", err)
	}
	u.awaitStandbys(ctx, run, id, "upgrading the standbys")
	if c := u.cluster(); c.Upgrade.ID > id && c.Reverted() {
		return r, errReverted
	}
	r.Upgraded, r.Findings = true, limit(append(found, r.Findings...))
	return r, ctx.Err()
}

// awaitStandbys waits until all standbys but a kept one stream, or until the upgrade with the given ID is superseded.
// An auxiliary member only has to run the new version, because a delay can keep it from streaming.
func (u *Upgrader) awaitStandbys(ctx context.Context, run *feature.Execution, id int64, step string) {
	for {
		c := cluster.Decode(u.Snapshot(), "")
		waiting := slices.DeleteFunc(slices.Clone(c.Members), func(m cluster.Member) bool {
			return m.Name == c.Leader.Name || c.Keeps(m.Name)
		})
		standbys := int64(len(waiting))
		waiting = slices.DeleteFunc(waiting, func(m cluster.Member) bool {
			upgraded := m.State == election.StateRunning && m.Timeline > c.Upgrade.Timeline
			return c.StreamsUpgraded(&m.Member) || upgraded && c.Auxiliary(m)
		})
		if len(waiting) == 0 || c.Upgrade.ID > id {
			break
		}
		run.Report(feature.Progress{
			Message: step, Done: standbys - int64(len(waiting)), Total: standbys, Unit: "standbys",
		})
		if !wait.Sleep(ctx, 5*pollInterval) {
			break
		}
	}
}

// analyze collects planner statistics, first roughly and then fully. From version 18, pg_upgrade keeps most of them.
func (l *Local) analyze(ctx context.Context, major int) error {
	env, err := whenResponding(ctx, func() ([]string, error) { return l.pg.ClientEnv(ctx) })
	if err != nil {
		return err
	}
	args := []string{"--all", "--analyze-in-stages", "--no-password", "--jobs=2", "--quiet"}
	if major >= 18 {
		args = append(args, "--missing-stats-only")
	}
	for i := range env {
		if strings.HasPrefix(env[i], "PGOPTIONS=") {
			env[i] += " -c synchronous_commit=local" // no synchronous standby exists yet
		}
	}
	_, err = l.runner.Run(ctx, proc.Cmd{Name: "vacuumdb", Path: l.pg.Program("vacuumdb"), Args: args, Env: env})
	return err
}

// Register adds the operations, the routes and the service for pgha.postgres_version. progress receives the
// current step of local.
func Register(host *feature.Host, features Features, local *Local, progress func(step string, done, total int64)) {
	local.Progress = progress
	u := &Upgrader{Env: host.Env, Local: local, Features: features, checking: make(chan struct{}, 1)}
	u.failedObjects.Store(new([]FailedObject))
	// The operation is not LeaderOnly, because it outlasts the shutdown and the release of the leader key.
	host.AddOperation(feature.Operation{Kind: Kind, Resumable: true, Validate: u.validate, Run: u.run})
	host.AddOperation(feature.Operation{
		Kind:      RevertKind,
		Resumable: true,
		Validate:  u.validateRevert,
		Run:       u.runRevert,
	})
	host.AddService(feature.Service{Name: "declared major version", LeaderOnly: true, Run: declared{u, host}.run})
	host.AddService(feature.Service{Name: "catalog image", Run: u.removeImage})
	host.AddService(feature.Service{Name: "reused files", Run: u.verifyReused})
	u.route().Mount(host)
	feature.Get(FailedObjectsPath, api.Admin,
		func(context.Context) []FailedObject { return *u.failedObjects.Load() }).Mount(host)
	feature.Route[Reference, Reference]{
		Method: http.MethodPost, Path: FinishPath, Access: api.Admin, Strict: true, Serve: u.serveFinish,
		Action: "finish the upgrade on $member",
	}.Mount(host)
	feature.Route[feature.NoBody, Commits]{
		Method: http.MethodGet, Path: CommitsPath, Access: api.Admin, Timeout: CommitsTimeout,
		Serve: u.serveCommits,
	}.Mount(host)
	feature.Route[Commits, Commits]{
		Method: http.MethodPost, Path: discardedPath, Access: api.Admin, Timeout: CommitsTimeout,
		Action: "count the commits that a revert discarded",
		Serve:  u.serveDiscarded,
	}.Mount(host)
}

const (
	declaredInterval = 3 * time.Second
	// The delay after a failed check doubles between these limits. Checks fail while the members are being restarted
	// with a new image.
	minRetry, maxRetry = 15 * time.Second, 10 * time.Minute
	// rehearsalRetry applies after the new version has rejected objects, because a rehearsal locks every table.
	rehearsalRetry = time.Hour
)

// declared upgrades the cluster to pgha.postgres_version. It runs on the leader.
type declared struct {
	*Upgrader
	host *feature.Host
}

func (d declared) run(ctx context.Context, env feature.Env) error {
	const source = "version"
	defer env.Problems.Clear(source)
	var next time.Time
	var started uint64
	var disturbed bool // a member was not running when that attempt started
	backoff := wait.Backoff{Min: minRetry, Max: maxRetry}
	for range env.Every(ctx, declaredInterval, func() bool { return d.Settings().Dynamic.PostgresVersion != 0 }) {
		want := d.Settings().Dynamic.PostgresVersion
		if want == 0 {
			env.Problems.Clear(source)
			continue
		}
		have, err := d.Local.pg.Data.MajorVersion()
		blocked := func(cause, remedy string) {
			env.Problems.Set(source, blockedProblem(want, have, cause, disturbed).WithRemedy("%s", remedy))
		}
		switch last := d.cluster().Upgrade; {
		case err != nil || have == want:
			env.Problems.Clear(source)
		case last.Kept != "" && last.To == have && last.From == want: // a setting must not discard commits
			blocked("a downgrade discards all commits since the upgrade",
				"run pghactl upgrade revert, or correct the setting")
		case want < have:
			blocked("a downgrade is not possible", "set it to the running version")
		case last.Phase == election.UpgradeFailed && last.To == want: // another attempt means another outage
			blocked("the upgrade failed: "+last.Error, "fix the cause, then run pghactl upgrade")
		case last.Reverted && last.From == want:
			blocked("that upgrade was reverted", "set it to the running version, or run pghactl upgrade")
		case started != 0:
			r, err := feature.NewRecords(d.Store).Get(ctx, started)
			if err != nil || r.Status.Finished() {
				started, next = 0, time.Now().Add(backoff.Next())
				if len(*d.failedObjects.Load()) > 0 {
					next = time.Now().Add(rehearsalRetry)
				}
			}
			if r.Error != "" {
				blocked(r.Error, "fix the cause; the check is repeated automatically")
			}
			disturbed = disturbed && started != 0
		case time.Now().After(next):
			params, _ := json.Marshal(Params{To: want}) // it cannot fail for this type
			if r, err := d.host.Start(ctx, Kind, params); err == nil {
				started, disturbed = r.ID, isDisturbed(cluster.Decode(env.Snapshot(), ""))
			} else {
				next = time.Now().Add(minRetry) // usually an operator's upgrade is running
			}
		}
	}
	return nil
}

// blockedProblem blames the setting, unless the check ran while the cluster was disturbed and may pass later.
func blockedProblem(want, have int, cause string, disturbed bool) problem.Problem {
	p := problem.New(problem.UpgradeBlocked, "pgha.postgres_version is %d, but the cluster runs PostgreSQL %d: %s",
		want, have, cause)
	if !disturbed {
		p.Setting = "pgha.postgres_version"
	}
	return p
}

// isDisturbed reports whether a member is missing, or a standby is not streaming.
func isDisturbed(state *cluster.State) bool {
	return len(state.MissingMembers()) > 0 || slices.ContainsFunc(state.Members, func(m cluster.Member) bool {
		return !state.IsLeader(m) && !state.Auxiliary(m) && m.ReplicationState != "streaming"
	})
}

// The codes of the problems that this package reports.
const (
	ReusedFilesUnverified problem.Code = "reused_files_unverified"
	ReusedFilesDiffer     problem.Code = "reused_files_differ"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: ReusedFilesUnverified, Severity: problem.Info, Title: "reused files are not verified yet",
		Explanation: "The member kept its relation files in a major upgrade, and is comparing them with another " +
			"member's. Meanwhile it serves reads and confirms commits, and becomes the leader only if the leader " +
			"is lost. If the comparison cannot run, the severity is warning.",
		Action: "Wait, or fix the reported cause. `pghactl reinit` replaces the files with a clone.",
	}, {
		Code: ReusedFilesDiffer, Severity: problem.Critical, Title: "reused files failed verification",
		Explanation: "A page that the member kept in a major upgrade differs from another member's, so one of the two " +
			"is damaged. A standby that differs from the upgraded member and from a third one stops, preserves its data " +
			"directory and is cloned, if a verified standby remains. Otherwise it keeps running.",
		Action: "If the problem remains, check the disks of both members and run `pg_amcheck` on them. Run " +
			"`pghactl reinit` on the damaged one, after `pghactl failover --candidate` if it is the leader.",
	}}
}
