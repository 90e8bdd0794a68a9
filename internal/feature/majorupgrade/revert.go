package majorupgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// RevertKind is the kind of the operation that reverts an upgrade. It runs on the kept standby, so that it needs no
// member of the new version. Its parameters are a Reference.
const RevertKind = "revert"

// revertTimeout limits the start of the old version, and again the shutdown of the new one.
const revertTimeout = 5 * time.Minute

// RevertResult is the result of a revert. Its JSON form is documented output of pghactl.
type RevertResult struct {
	From     int    `json:"from"`
	To       int    `json:"to"`
	Member   string `json:"member"`
	Reverted bool   `json:"reverted"`
	// Discarded is final after a revert, unless the primary of the new version has failed.
	Discarded Commits `json:"discarded"`
	// DiscardedOn names the last leader of the new version, which preserves its data.
	DiscardedOn string `json:"discarded_on,omitempty"`
	// DiscardedEnd is the end of the new version's WAL. It is empty unless its primary shut down cleanly.
	DiscardedEnd string `json:"discarded_end_lsn,omitempty"`
	// PredictedStandbySeconds estimates the time until another member is cloned. It is zero if the size is unknown.
	PredictedStandbySeconds float64 `json:"predicted_standby_seconds,omitempty"`
	// Unprotected is true if a synchronous cluster commits without a standby meanwhile, because it is not strict.
	Unprotected bool `json:"unprotected,omitempty"`
}

// PlanRevert describes the revert of the last upgrade, or returns the reason why it is refused.
func PlanRevert(c *cluster.State) (RevertResult, error) {
	u := c.Upgrade
	r := RevertResult{
		From:        u.To,
		To:          u.From,
		Member:      u.Kept,
		Discarded:   CommitsSince(u),
		DiscardedOn: c.LeaderEpoch.Holder,
	}
	r.Unprotected = c.Config.SyncMode != "" && !c.Config.StrictSync()
	if u.Size > 0 {
		r.PredictedStandbySeconds = cluster.CloneTime(u.Size).Seconds()
	}
	if err := RequireRevertible(&c.Cluster); err != nil {
		return r, err
	}
	// A revert repairs a cluster, so it needs no healthy one.
	const tolerated = cluster.StandbyKept | cluster.NoLeader | cluster.MemberMissing | cluster.MemberNotRunning |
		cluster.NotStreaming | cluster.NoStreamTag | cluster.ParameterRejected | cluster.PendingRestart
	if err := c.CheckDisturbance(cluster.Disturbance{Tolerates: tolerated, Members: []string{u.Kept}}); err != nil {
		return r, err
	}
	if m, _ := c.Find(u.Kept); m.State != election.StateKept {
		return r, errhint.With(
			fmt.Errorf("member %s does not report the PostgreSQL %d data (%s)", m.Name, u.From, m.State),
			"retry if its agent is starting; if the data is lost, run pghactl upgrade finish",
		)
	}
	return r, nil
}

func (u *Upgrader) validateRevert(raw json.RawMessage) error {
	var ref Reference
	if err := json.Unmarshal(raw, &ref); err != nil {
		return fmt.Errorf(`expected {"upgrade": ID}: %w`, err)
	}
	state := cluster.Decode(u.Snapshot(), "")
	switch r, err := PlanRevert(state); {
	case err != nil:
		return err
	case ref.Upgrade != state.Upgrade.ID:
		return fmt.Errorf("upgrade: %d is not the ID of the last upgrade, %d", ref.Upgrade, state.Upgrade.ID)
	case r.Member != u.Member.State().Name:
		return fmt.Errorf("only %s, which keeps the old version, can revert the upgrade", r.Member)
	}
	return nil
}

// revert is one execution of the operation.
type revert struct {
	*Upgrader
	Reference
	run    *feature.Execution
	result RevertResult
	// resume ends the pause of the poolers, if there is one. It may be called repeatedly.
	resume func()
}

func (u *Upgrader) runRevert(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
	r := &revert{Upgrader: u, run: run, resume: func() {}}
	defer func() { r.resume() }()
	if err := json.Unmarshal(run.Params, &r.Reference); err != nil {
		return nil, err
	}
	// A restarted agent does not continue: it may have been down for hours, and the operator has not agreed to discard
	// the commits of that time.
	failure := errors.New("the agent was restarted")
	if run.Attempt <= 1 {
		failure = r.perform(ctx, env)
	} else if run.Checkpoint != nil {
		failure = cmp.Or(json.Unmarshal(run.Checkpoint, &r.result), failure)
	}
	c, err := r.settle(ctx)
	switch {
	case err != nil:
		return nil, errors.Join(failure, fmt.Errorf("could not determine whether the upgrade was reverted: %w", err))
	case !r.done(&c):
		return nil, fmt.Errorf("nothing was discarded, and the cluster stays on PostgreSQL %d: %w",
			c.MajorVersion(), failure)
	case c.Upgrade.End != 0:
		r.result.DiscardedEnd = c.Upgrade.End.String()
		if err := r.countDiscarded(ctx, &c); err != nil {
			env.Log.Warn("could not count the discarded commits after the shutdown", zap.Error(err))
		}
	}
	r.result.Reverted = true
	env.Log.Warn("reverted the major upgrade and discarded the commits since", zap.Reflect("revert", r.result))
	run.Report(feature.Progress{Message: "promoting the old version"})
	env.Await(ctx, func() bool {
		now := u.cluster()
		return now.Upgrade.ID > c.Upgrade.ID || r.done(&now) && u.promoted(&now)
	})
	u.awaitCommits(ctx, run, c.Upgrade.ID)
	r.resume()
	u.awaitStandbys(ctx, run, c.Upgrade.ID, "cloning the old version")
	return r.result, ctx.Err()
}

// countDiscarded requests the final count from the last leader. The old version is promoted meanwhile.
func (r *revert) countDiscarded(ctx context.Context, c *election.Cluster) error {
	leader, ok := c.Member(r.result.DiscardedOn)
	if !ok {
		return fmt.Errorf("member %s is missing", r.result.DiscardedOn)
	}
	for until := time.Now().Add(CommitsTimeout); ; {
		err := r.count(ctx, leader, http.MethodPost, discardedPath, r.result.Discarded)
		if err == nil || time.Now().After(until) || !wait.Sleep(ctx, 5*pollInterval) {
			return err
		}
	}
}

// count stores the Commits that a route of m returns in the result.
func (r *revert) count(ctx context.Context, m election.Member, method, path string, body any) error {
	ctx, cancel := context.WithTimeout(ctx, CommitsTimeout)
	defer cancel()
	commits, err := feature.Call[Commits](ctx, r.Agents, method, client.To(m), path, body)
	if err == nil {
		r.result.Discarded = commits
	}
	return err
}

func (r *revert) done(c *election.Cluster) bool { return c.Reverted() && c.Upgrade.ID == r.Upgrade+1 }

// perform takes the revert through its phases. The new version keeps running until the old one has started.
func (r *revert) perform(ctx context.Context, env feature.Env) (err error) {
	if r.result, err = PlanRevert(cluster.Decode(r.Snapshot(), "")); err != nil {
		return err
	}
	c, err := r.load(ctx)
	if err == nil {
		c, err = r.advance(ctx, c, election.RevertRequested, fmt.Sprintf("starting PostgreSQL %d", r.result.To))
	}
	if err != nil {
		return err
	}
	if leader, ok := c.Member(c.Leader.Name); ok {
		_ = r.count(ctx, leader, http.MethodGet, CommitsPath, nil) // only a lower bound, in case its shutdown fails
	}
	if err := r.run.Save(ctx, r.result); err != nil {
		return err
	}
	r.run.Report(feature.Progress{Message: "pausing the poolers"})
	resume, err := r.pause(ctx, env, pauseLimit(r.result.PredictedStandbySeconds), true) // best effort
	if err != nil {
		return err
	}
	r.resume = sync.OnceFunc(resume)
	_, err = r.advance(ctx, c, election.RevertAccepted, fmt.Sprintf("stopping PostgreSQL %d", r.result.From))
	return err
}

// advance writes a phase, provided that the upgrade key is as in seen, and waits until the rules have completed it.
func (r *revert) advance(
	ctx context.Context, seen election.Cluster, phase election.RevertPhase, step string,
) (election.Cluster, error) {
	next := seen.Upgrade
	if next.ID != r.Upgrade || !seen.Revertible() {
		return seen, errors.New("the upgrade was finished")
	}
	next.Revert, next.RevertEpoch = phase, seen.LeaderEpoch.Epoch
	r.run.Report(feature.Progress{Message: step})
	if err := r.apply(ctx, dcs.WriteUpgrade(next)); err != nil {
		return seen, err
	}
	for until := time.Now().Add(revertTimeout); wait.Sleep(ctx, pollInterval); {
		switch c := r.cluster(); {
		case time.Now().After(until):
			return c, fmt.Errorf("timeout while %s: %s", step, r.lastReason())
		case c.Upgrade.ModRevision <= next.ModRevision: // the snapshot lags
		case r.done(&c) || c.RevertPhase() == election.RevertReady:
			return c, nil
		case !c.Revertible():
			return c, errors.New("the upgrade was finished")
		case c.RevertPhase() == "":
			return c, fmt.Errorf("%s became the leader during the revert; repeat the command", c.LeaderEpoch.Holder)
		}
	}
	return seen, context.Cause(ctx)
}

func (r *revert) lastReason() string {
	if list := r.Status().Decisions; len(list) > 0 {
		return condense(list[len(list)-1].Reason)
	}
	return "see pghactl why"
}

// settle makes sure that the revert has happened or never will, and returns a state that shows which. It rewrites the
// upgrade key even if that shows no revert, because a request may be in flight.
func (r *revert) settle(ctx context.Context) (election.Cluster, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resumeTimeout)
	defer cancel()
	for {
		c, err := r.load(ctx)
		if withdrawn := c.Upgrade; err == nil && withdrawn.ID == r.Upgrade && c.Revertible() {
			withdrawn.Revert, withdrawn.RevertEpoch = "", 0
			err = r.apply(ctx, dcs.WriteUpgrade(withdrawn))
		}
		if err == nil || !wait.Sleep(ctx, 5*pollInterval) {
			return c, err
		}
	}
}

// Routes of the leader while a standby keeps the old version.
const (
	// FinishPath takes a Reference and gives the way back up. It may be repeated.
	FinishPath = "/pgha/upgrade/finish"
	// CommitsPath returns the Commits of the new version.
	CommitsPath = "/pgha/upgrade/commits"
)

const (
	// CommitsTimeout limits a request to CommitsPath.
	CommitsTimeout = 10 * time.Second
	// maxCounted is the number of transaction IDs whose status can be read in a few seconds.
	maxCounted = 5_000_000
)

// Reference names the upgrade that an operator has decided about, so that the decision cannot apply to a later one.
type Reference struct {
	Upgrade int64 `json:"upgrade"`
}

// Commits describes what the new version has committed. Its JSON form is documented output of pghactl.
type Commits struct {
	// Since is the time of the upgrade, at which neither version accepted writes.
	Since    time.Time `json:"since"`
	FirstXID uint64    `json:"first_xid"`
	// NextXID is above the ID of every completed transaction. It is zero if no primary has responded.
	NextXID uint64 `json:"next_xid,omitempty"`
	// Count is the number of committed transactions and subtransactions that have written, or nil if it is unknown.
	Count *int64 `json:"count,omitempty"`
	// Final is true if NextXID and Count were read after the shutdown. Otherwise they are lower bounds.
	Final bool `json:"final"`
}

// CommitsSince returns the part of Commits that needs no primary.
func CommitsSince(u election.Upgrade) Commits {
	return Commits{Since: time.Unix(u.CommittedAt, 0).UTC(), FirstXID: u.FirstXID}
}

// RequireRevertible returns an error unless a standby keeps the version before the last upgrade.
func RequireRevertible(c *election.Cluster) error {
	switch u := &c.Upgrade; {
	case c.Revertible():
		return nil
	case u.Active():
		return errhint.With(errors.New("the upgrade is not committed yet"),
			"wait for it, or stop it with pghactl operations cancel")
	case c.Reverted():
		return fmt.Errorf("the upgrade to PostgreSQL %d has already been reverted", u.From)
	case c.Upgraded():
		return errhint.With(fmt.Errorf("the upgrade is finished: no standby keeps PostgreSQL %d", u.From),
			"only a backup from before the upgrade has that version")
	}
	return errors.New("the cluster has not been upgraded")
}

// chooseKept returns the standby that is to keep the old version: the named one, or else the last one that can lead.
// required is the number of standbys without which commits block.
func (f *findings) chooseKept(c *election.Cluster, name string, required int) string {
	if len(c.Members) < 3 {
		f.block("add a member, or upgrade without a kept standby",
			"keeping a standby on the old version needs 3 members, but the cluster has %d", len(c.Members))
		return ""
	}
	for _, m := range slices.Backward(c.Members) {
		canLead := !m.Tags.NoFailover && !m.Tags.NoStream
		if canLead && m.Name != c.Leader.Name && m.Name == cmp.Or(name, m.Name) && canSpare(c, m.Name, required) {
			return m.Name
		}
	}
	remedy := "two standbys must be free of the tags nofailover and nostream"
	if required > 0 {
		remedy += fmt.Sprintf(", and synchronous_mode_strict needs %d besides the kept one", required)
	}
	if name == "" {
		f.block(remedy, "no standby can keep the old version")
	} else {
		f.block(remedy, "member %q cannot keep the old version", name)
	}
	return ""
}

// canSpare reports whether the cluster can fail over and commit without the named standby.
func canSpare(c *election.Cluster, name string, required int) bool {
	canFailOver := false
	for _, m := range c.Members {
		if m.Name == name || m.Name == c.Leader.Name || m.Tags.NoStream {
			continue
		}
		canFailOver = canFailOver || !m.Tags.NoFailover
		if !m.Tags.NoSync {
			required--
		}
	}
	return canFailOver && required <= 0
}

func (u *Upgrader) requirePrimary() error {
	if s := u.Member.State(); u.Member.LeaderFor() <= 0 || !s.Writable {
		return errhint.With(fmt.Errorf("member %s is not a writable primary", s.Name),
			"retry when pghactl list shows one")
	}
	return nil
}

func (u *Upgrader) serveFinish(r *http.Request, ref Reference) (Reference, error) {
	refuse := func(err error) (Reference, error) {
		return ref, feature.Refuse(http.StatusConflict, "upgrade_not_finished", err)
	}
	if err := u.requirePrimary(); err != nil { // the old version may be the only one that works
		return refuse(err)
	}
	c, err := u.load(r.Context())
	switch {
	case err != nil:
		return ref, err
	case c.Upgrade.ID != ref.Upgrade || !c.Upgraded():
		return refuse(fmt.Errorf("upgrade %d is not the last committed one, or was reverted", ref.Upgrade))
	case !c.Revertible():
		return ref, nil
	}
	finished := c.Upgrade
	finished.Kept = ""
	finished.Revert = ""
	finished.RevertEpoch = 0
	if err := u.apply(r.Context(), dcs.WriteUpgrade(finished)); err != nil {
		return ref, fmt.Errorf("could not finish the upgrade: %w", err)
	}
	u.Log.Info("finished the major upgrade; it can no longer be reverted", zap.String("kept", c.Upgrade.Kept))
	return ref, nil
}

func (u *Upgrader) serveCommits(r *http.Request, _ feature.NoBody) (Commits, error) {
	c, ctx := u.cluster(), r.Context()
	commits := CommitsSince(c.Upgrade)
	if err := cmp.Or(RequireRevertible(&c), u.requirePrimary()); err != nil {
		return commits, feature.Refuse(http.StatusConflict, "not_revertible", err)
	}
	err := u.Local.session(ctx, "", func(conn *pgx.Conn) (err error) {
		commits.NextXID, err = nextXID(ctx, conn)
		if err != nil || commits.NextXID-commits.FirstXID > maxCounted {
			return err
		}
		// The status is null once VACUUM has removed it.
		const query = `SELECT CASE WHEN count(status) = count(*) THEN count(*) FILTER (WHERE status = 'committed') END
			FROM (SELECT pg_xact_status(generate_series($1::bigint, $2::bigint - 1)::text::xid8) AS status) AS xids`
		return conn.QueryRow(ctx, query, commits.FirstXID, commits.NextXID).Scan(&commits.Count)
	})
	return commits, err
}

func nextXID(ctx context.Context, conn *pgx.Conn) (xid uint64, err error) {
	err = conn.QueryRow(ctx, `SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint`).Scan(&xid)
	return xid, err
}

// The functions below count the commits that a revert has discarded.
// Clients can commit until the new version has shut down, and
// it never starts again, so only its files have the final number.

// discardedPath is the route of the new version's last leader that makes the Commits in the request final.
const discardedPath = "/pgha/upgrade/discarded"

// serveDiscarded can fail while a clone moves the discarded data to the preserved data.
func (u *Upgrader) serveDiscarded(r *http.Request, commits Commits) (Commits, error) {
	c := u.cluster()
	l := u.Local
	ctx := r.Context()
	if !c.Reverted() {
		return commits, errors.New("the last upgrade was not reverted")
	}
	p, err := findPrograms(ctx, l.current(ctx), c.Upgrade.From)
	if err != nil {
		return commits, err
	}
	if err = l.countFinal(ctx, p, l.pg.Data.Path(), c.Upgrade, &commits); err == nil {
		return commits, nil
	}
	preserved, listErr := l.pg.Data.ListPreserved()
	for _, data := range preserved {
		if err = l.countFinal(ctx, p, data.Path, c.Upgrade, &commits); err == nil {
			break
		}
	}
	return commits, errors.Join(err, listErr)
}

// countFinal completes commits from the data in dir. It fails unless that data ends at the shutdown checkpoint that the
// revert has recorded.
func (l *Local) countFinal(
	ctx context.Context, p programs, dir string, reverted election.Upgrade, commits *Commits,
) error {
	status, err := os.OpenRoot(filepath.Join(dir, "pg_xact")) // it remains valid if the data is moved
	if err != nil {
		return err
	}
	defer status.Close() //nolint:errcheck // it was only read
	var text strings.Builder
	stderr, err := l.runner.Run(ctx, proc.Cmd{
		Name: "pg_controldata", Path: p.path("pg_controldata"), Args: []string{dir}, Stdout: &text,
	})
	if err != nil {
		return err
	}
	field := func(label, format string, values ...any) error {
		_, rest, _ := strings.Cut(text.String(), label+":")
		_, err := fmt.Sscanf(rest, format, values...)
		return err
	}
	var epoch, xid, pageSize uint64
	control, err := wal.ParseControldata(text.String(), stderr)
	err = errors.Join(err, field("NextXID", "%d:%d", &epoch, &xid), field("Database block size", "%d", &pageSize))
	if err != nil {
		return fmt.Errorf("could not read the pg_control in %s: %w", dir, err)
	}
	end, err := wal.ShutdownCheckpointEnd(filepath.Join(dir, "pg_wal"), control)
	if err != nil || end != reverted.End || strconv.FormatUint(control.SystemID, 10) != reverted.OldSystemID {
		return errors.Join(fmt.Errorf("%s does not have the discarded data up to %s", dir, reverted.End), err)
	}
	commits.NextXID, commits.Final = epoch<<32|xid, true
	commits.Count, err = countCommitted(status.FS(), pageSize, commits.FirstXID, commits.NextXID)
	return err
}

// countCommitted returns how many transaction IDs from first and below next are committed according to pg_xact, or nil
// if VACUUM has removed the status of some.
func countCommitted(pgXact fs.FS, pageSize, first, next uint64) (count *int64, _ error) {
	const pagesPerFile, perByte, committed = 32, 4, 1
	if next-first >= 1<<31 { // the names of the files may have been used again
		return count, nil
	}
	var n int64
	for xid, perFile := first, pagesPerFile*pageSize*perByte; xid < next; {
		name, from := fmt.Sprintf("%04X", xid%(1<<32)/perFile), xid%perFile
		to := min(perFile, from+next-xid)
		bits, err := fs.ReadFile(pgXact, name)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return count, nil
		case err != nil:
			return nil, err
		case uint64(len(bits))*perByte < to:
			return nil, fmt.Errorf("pg_xact/%s is too short", name)
		}
		for i := from; i < to; i++ {
			if bits[i/perByte]>>(i%perByte*2)&3 == committed {
				n++
			}
		}
		xid += to - from
	}
	return &n, nil
}
