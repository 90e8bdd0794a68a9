package majorupgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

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
