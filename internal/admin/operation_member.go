package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// StartOnAnyMember starts an operation on the first member that accepts it. It tries the standbys, most advanced first,
// and then the leader. If all of them refuse, the error lists their reasons.
func (c *Client) StartOnAnyMember(
	ctx context.Context, state *cluster.State, kind string, params any,
) (feature.Record, error) {
	members := slices.DeleteFunc(slices.Clone(state.Members), func(m cluster.Member) bool {
		return m.State != election.StateRunning
	})
	position := func(m cluster.Member) pgstate.LSN {
		if m.Name == state.Leader.Name {
			return 0
		}
		return m.XlogLocation + 1
	}
	slices.SortStableFunc(members, func(a, b cluster.Member) int { return cmp.Compare(position(b), position(a)) })
	var errs []error
	for _, m := range members {
		record, err := c.StartOperation(ctx, m, kind, params)
		if err == nil {
			return record, nil
		}
		// A cause that is the same on all members, such as a running operation, is reported once.
		if !slices.ContainsFunc(errs, func(e error) bool { return sameCause(e, err) }) {
			errs = append(errs, err)
		}
	}
	if len(errs) == 0 {
		return feature.Record{}, fmt.Errorf("could not start the %s: no member is running", kind)
	}
	return feature.Record{}, errors.Join(errs...)
}

func sameCause(a, b error) bool {
	a, b = errors.Unwrap(a), errors.Unwrap(b)
	return a != nil && b != nil && a.Error() == b.Error()
}
