package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
)

// store adapts a dcs.Store to member.Store.
type store struct{ dcs.Store }

var _ member.Store = store{}

func (s store) Load(ctx context.Context) (election.Cluster, error) {
	snapshot, err := s.Store.Load(ctx)
	if err != nil {
		return election.Cluster{}, err
	}
	return dcs.Decode(snapshot), nil
}

func (s store) WhyNot(ctx context.Context, txn dcs.Txn) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	now, err := s.Store.Load(ctx)
	if err != nil {
		return fmt.Errorf("keys in the consensus store changed concurrently and could not be reread: %w", err)
	}
	var changed []string
	for _, c := range txn.If {
		kv, _ := now.Get(c.Key)
		switch {
		case c.Kind == dcs.CmpModRevision && kv.ModRevision != c.Revision:
			changed = append(changed, fmt.Sprintf("%s (revision %d, was %d)", c.Key, kv.ModRevision, c.Revision))
		case c.Kind == dcs.CmpLease && kv.Lease != c.Lease:
			changed = append(changed, fmt.Sprintf("%s (lease)", c.Key))
		}
	}
	return errors.New("keys in the consensus store changed concurrently: " +
		cmp.Or(strings.Join(changed, ", "), "the change is no longer visible"))
}

var _ member.FencerClient = (*fencer.Client)(nil)

// KnownStore returns the ID of the etcd cluster that an agent with this state directory used last, or 0 if unknown.
func KnownStore(stateDir string) (uint64, error) { return server.KnownStore(stateDir) }
