package majorupgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/majorupgrade/reuse"
)

// Names in the state directory. Both files exist until the reused files are verified or replaced.
const verificationFile, reusedFilesFile = "reuse.json", "reuse-files.json"

// progressInterval is how often a verification saves and reports its progress.
const progressInterval = 30 * time.Second

// verification is the durable progress of the comparison of the reused files. It is immutable.
type verification struct {
	// SystemID identifies the new version. It is empty if the record was unreadable.
	SystemID string      `json:"system_id"`
	Start    pgstate.LSN `json:"start"`
	// Done is the number of verified entries of reusedFilesFile.
	Done int `json:"done"`
	// Mismatch describes the difference that was found in the data with DataID. After a rewind or a restore, which
	// change that ID, the comparison resumes.
	Mismatch string `json:"mismatch,omitempty"`
	DataID   string `json:"data_id,omitempty"`
}

func (l *Local) loadVerification() {
	v := new(verification)
	if err := l.pg.Data.LoadJSON(verificationFile, v); errors.Is(err, fs.ErrNotExist) {
		return
	} else if err != nil {
		v = &verification{Mismatch: fmt.Sprintf("could not read %s: %v", verificationFile, err)}
	}
	l.verification.Store(v)
}

// replaceVerification saves next, or removes the record if next is nil. If old is not nil, it must be the current
// record.
func (l *Local) replaceVerification(old, next *verification) (err error) {
	l.verifying.Lock()
	defer l.verifying.Unlock()
	switch current := l.verification.Load(); {
	case old != nil && old != current:
		return errors.New("the data was replaced")
	case next != nil:
		err = l.pg.Data.SaveJSON(verificationFile, next)
	case current != nil:
		if err = l.pg.Data.SaveState(verificationFile, nil); err == nil {
			err = l.pg.Data.SaveState(reusedFilesFile, nil)
		}
	}
	if err == nil || next != nil && next.Mismatch != "" { // a full disk must not hide a mismatch
		l.verification.Store(next)
	}
	return err
}

// ForgetReuse removes the record of reused files, after a clone has replaced them.
func (l *Local) ForgetReuse() error { return l.replaceVerification(nil, nil) }

// ReuseState returns what is known about reused files in the data with the given IDs. dataID is empty if it is unknown.
func (l *Local) ReuseState(systemID, dataID string) election.LocalReuse {
	state := election.LocalReuse{Refused: l.refused.Load()}
	if v := l.verification.Load(); v != nil && (v.SystemID == systemID || v.SystemID == "") {
		state.Unverified = true
		if v.DataID == dataID || v.DataID == "" || dataID == "" {
			state.Mismatch = v.Mismatch
		}
	}
	return state
}

// verifyReused is the service that compares the reused files. The rules act on a mismatch.
func (u *Upgrader) verifyReused(ctx context.Context, env feature.Env) error {
	const source = "reused files"
	report := func(p problem.Problem) { env.Problems.Set(source, p) }
	state := func() election.LocalReuse {
		server := &env.Status().Server
		return u.Local.ReuseState(server.SystemID, server.DataIncarnation)
	}
	for range env.Every(ctx, feature.TickInterval, func() bool { return state().Unverified }) {
		var err error
		if s := state(); s.Unverified && s.Mismatch == "" {
			err = u.compareReused(ctx, env, report)
		}
		dispute, disputed := errors.AsType[*disputeError](err)
		switch s := state(); {
		case s.Mismatch != "":
			report(Codes().New(ReusedFilesDiffer, "files reused in the major upgrade failed verification: %s",
				s.Mismatch).
				WithRemedy(
					"a standby is cloned automatically if a verified one remains, and otherwise by pghactl reinit; " +
						"on the leader, run pg_amcheck and then pghactl switchover",
				))
		case disputed:
			report(Codes().New(ReusedFilesDiffer, "files reused in the major upgrade differ: %v", err).
				WithRemedy("run pg_amcheck on both members, and pghactl reinit on the damaged one; if it leads, " +
					"first run pghactl failover --candidate with a sound member"))
			env.Tick(ctx, dispute.retry)
		case err != nil && ctx.Err() == nil:
			report(Codes().New(ReusedFilesUnverified, "could not verify the files reused in the major upgrade: %v",
				err).
				WithSeverity(problem.Warning).WithRemedy(
				"it is retried automatically; pghactl reinit replaces the files",
			))
		case !s.Unverified:
			env.Problems.Clear(source)
		}
	}
	return nil
}

// references returns the members to compare with, first the one that ran pg_upgrade, and then the leader. A member
// that does not follow the leader may have pages from WAL that this one will never receive.
func references(c *election.Cluster, self string) (found []election.Member, _ error) {
	leader, _ := c.Member(c.Leader.Name)
	follows := func(m election.Member) bool {
		leads := m.Name == leader.Name && m.State == election.StateRunning && m.Role == "primary"
		return leads || c.StreamsUpgraded(&m) && m.Timeline == leader.Timeline
	}
	if m, _ := c.Member(self); !follows(m) {
		return nil, errNotFollowing
	}
	original, _ := c.Member(c.Upgrade.Member)
	for _, m := range append([]election.Member{original, leader}, c.Members...) {
		if m.Name != self && follows(m) &&
			!slices.ContainsFunc(found, func(o election.Member) bool { return o.Name == m.Name }) {
			found = append(found, m)
		}
	}
	if len(found) == 0 {
		return nil, errors.New("no other member is available for a comparison")
	}
	return found, nil
}

var errNotFollowing = errors.New("this member does not follow the leader")

// disputeError reports a difference that is not known to be this member's fault. The rules do not act on it, because
// a clone could replace the intact copy with the damaged one.
type disputeError struct {
	error
	// retry is the interval at which the comparison is repeated.
	retry time.Duration
}

// verifier is one attempt to complete a verification, under one leader.
type verifier struct {
	*Upgrader
	record         *verification
	dataID         string
	leaderRevision int64
	report         func(problem.Problem)
}

// compareReused continues the verification, and records its result.
func (u *Upgrader) compareReused(ctx context.Context, env feature.Env, report func(problem.Problem)) error {
	c := u.cluster()
	v := verifier{u, u.Local.verification.Load(), env.Status().Server.DataIncarnation, c.Leader.ModRevision, report}
	others, err := references(&c, env.Member.State().Name)
	if errors.Is(err, errNotFollowing) || v.record == nil {
		report(Codes().New(ReusedFilesUnverified,
			"files reused in the major upgrade will be verified when this member streams"))
		return nil
	} else if err != nil {
		return err
	}
	return v.with(ctx, others[0], func(c *reuse.Comparison) error { return v.compareFiles(ctx, c, others[0].Name) })
}

// with calls use with a comparison of this member and another one.
func (v *verifier) with(ctx context.Context, other election.Member, use func(*reuse.Comparison) error) error {
	local, err := v.Local.pg.Connect(ctx, "")
	if err != nil {
		return err
	}
	defer local.Close(ctx) //nolint:errcheck // the session only reads
	remote, err := v.Local.connect(ctx, other)
	if err != nil {
		return err
	}
	defer remote.Close(ctx) //nolint:errcheck // likewise
	comparison, err := reuse.NewComparison(ctx, v.Local.pg.Data.Path(), v.record.Start, reuse.Server{Conn: local},
		remote)
	if err != nil {
		return err
	}
	return use(comparison)
}

// save records that done files are verified, once that result is final.
func (v *verifier) save(ctx context.Context, comparison *reuse.Comparison, done int, mismatch string) error {
	if err := comparison.CatchUp(ctx); err != nil {
		return err
	}
	// After a failover, equal WAL positions no longer imply equal WAL.
	if now, err := v.load(ctx); err != nil || now.Leader.ModRevision != v.leaderRevision {
		return errors.Join(err, errors.New("the leader may have changed during the comparison"))
	}
	old := v.record
	v.record = &verification{old.SystemID, old.Start, done, mismatch, v.dataID}
	return v.Local.replaceVerification(old, v.record)
}

// confirm returns nil if a difference from the member other counts against this one: other has the files that
// pg_upgrade converted, and a third member, if the cluster has one, differs from this one too.
func (v *verifier) confirm(ctx context.Context, f reuse.File, other, difference string) error {
	c, self := v.cluster(), v.Member.State().Name
	others, err := references(&c, self)
	hasThird := slices.ContainsFunc(c.Members, func(m election.Member) bool {
		return m.Name != self && m.Name != other && !c.Keeps(m.Name)
	})
	switch {
	case err != nil:
		return err
	case other != c.Upgrade.Member || others[0].Name != other:
		return &disputeError{fmt.Errorf("%s; either copy may be damaged", difference), progressInterval}
	case !hasThird:
		return nil
	case len(others) == 1:
		return &disputeError{fmt.Errorf("%s; waiting for a third member to stream", difference), feature.TickInterval}
	}
	err = v.with(ctx, others[1], func(c *reuse.Comparison) error { return c.File(ctx, f) })
	if _, differs := errors.AsType[*reuse.MismatchError](err); differs {
		return nil
	} else if err == nil {
		err = fmt.Errorf("%s agrees with this member, so %s is probably damaged", others[1].Name, other)
	}
	return &disputeError{fmt.Errorf("%s; %w", difference, err), progressInterval}
}

// compareFiles compares the remaining files with those of the member other.
func (v *verifier) compareFiles(ctx context.Context, comparison *reuse.Comparison, other string) error {
	l, first := v.Local, v.record.Done
	var files []reuse.File
	text, err := os.ReadFile(l.pg.Data.StatePath(reusedFilesFile))
	if err == nil {
		err = json.Unmarshal(text, &files)
	}
	if err != nil {
		return err
	}
	var total, done int64
	for _, f := range files[min(first, len(files)):] {
		total += f.Size
	}
	started := time.Now()
	for i, due := first, started.Add(time.Second); i < len(files); i++ {
		err := comparison.File(ctx, files[i])
		if _, differs := errors.AsType[*reuse.MismatchError](err); differs {
			difference := fmt.Sprintf("compared with %s, %v", other, err)
			if err := v.confirm(ctx, files[i], other, difference); err != nil {
				return errors.Join(err, v.save(ctx, comparison, i, ""))
			}
			return v.save(ctx, comparison, i, difference)
		} else if err != nil {
			return err
		}
		done += files[i].Size
		if time.Now().After(due) && done > 0 {
			rate := float64(done) / time.Since(started).Seconds()
			v.report(Codes().New(ReusedFilesUnverified,
				"comparing reused files with %s: %d of %d MB, %.0f MB/s, ETA %s",
				other, done>>20, total>>20, rate/(1<<20), time.Duration(float64(total-done)/rate)*time.Second))
			if err := v.save(ctx, comparison, i+1, ""); err != nil {
				return err
			}
			due = time.Now().Add(progressInterval)
		}
	}
	if err := v.save(ctx, comparison, len(files), ""); err != nil {
		return err
	}
	if err := l.replaceVerification(v.record, nil); err != nil {
		return err
	}
	l.log.Info("verified the files reused in the major upgrade", zap.String("compared_with", other),
		zap.Int("files", len(files)-first), zap.Int64("bytes", total), zap.Duration("took", time.Since(started)))
	return nil
}
