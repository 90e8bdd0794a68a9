package member

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// ownKey is the state of this member's key, members/<name>.
type ownKey struct {
	// value is the last written value. quiet is the same value without WAL positions.
	value, quiet []byte
	lease        election.LeaseID
	// at is the time of the last attempt, and failed its outcome.
	at     election.Instant
	failed bool
}

// ownKeyPause is the minimum interval before a write is repeated that failed or that the store does not show.
const ownKeyPause = time.Second

// publisher writes the member key.
type publisher struct {
	*shared
	steps *stepRunner

	key ownKey
}

// due reports whether the key must be written now, and whether it may be because loop_wait has elapsed. It also
// returns the last written value.
func (pb *publisher) due(v *election.View, quiet []byte) (must, may bool, last []byte) {
	k, ago := &pb.key, pb.rt.Now()-pb.key.at
	if k.failed && ago < ownKeyPause {
		return false, false, k.value
	}
	stored, present := pb.facts.Known.Cluster.Member(v.Self.Name)
	// A write with an unknown outcome may be applied after a newer one.
	missing := !present || stored.Lease != v.Lease || stored.ModRevision > pb.facts.keyRevision
	changed := pb.facts.keyStale || k.lease != v.Lease || !slices.Equal(k.quiet, quiet)
	must = changed || missing && ago > ownKeyPause
	return must, ago >= v.Policy.LoopWait-TickSlack(v.Policy.LoopWait), k.value
}

// publish writes members/<name> when its content has changed (row D-25). Changes of WAL positions alone are written
// once per loop_wait, and an idle cluster writes nothing.
func (pb *publisher) publish(v *election.View) {
	// keep the previous agent process's value until the first observation
	if v.Lease == 0 || !v.Store.Seen || v.Local.At == 0 {
		return
	}
	quiet := pb.server.Describe(v, false)
	must, may, last := pb.due(v, quiet)
	if !must && !may {
		return
	}
	value := pb.server.Describe(v, true)
	if value == nil || !must && slices.Equal(last, value) {
		return
	}
	pb.steps.once(&pb.steps.publish, StoreTimeout, func(ctx context.Context) error {
		res, err := pb.store.Apply(ctx, dcs.PutMember(v.Self.Name, v.Lease, value))
		pb.key.at = pb.rt.Now()
		pb.key.failed = err != nil
		switch {
		case errors.Is(err, dcs.ErrLeaseNotFound):
			pb.ProveNow()
			return nil
		case err == nil:
			pb.key = ownKey{value: value, quiet: quiet, lease: v.Lease, at: pb.key.at}
			pb.facts.keyStale = false
			pb.facts.keyRevision = res.Revision
			pb.Count.Writes.Add(1)
		}
		return err
	})
}
