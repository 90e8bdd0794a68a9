package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// StartOperation starts an operation on a member. params is encoded as JSON, and may be nil. If the agent rejects the
// parameters, the error is an *InvalidRequestError.
func (c *Client) StartOperation(
	ctx context.Context, m cluster.Member, kind string, params any,
) (feature.Record, error) {
	request := map[string]any{"kind": kind}
	if params != nil {
		request["params"] = params
	}
	resp, err := c.sendWithin(ctx, storeTimeout+requestTimeout, m, http.MethodPost, feature.OperationsPath, request)
	record, err := decode[feature.Record](resp, err)
	switch message := resp.Failure.Message; {
	case err == nil:
		return record, nil
	case resp.Failure.Code == feature.CodeNoSpace:
		err = &InvalidRequestError{Err: noSpaceError(message)}
	case resp.Status == http.StatusBadRequest && message != "":
		err = &InvalidRequestError{Err: err}
	case resp.Status == http.StatusConflict && message != "":
		err = errhint.With(err, "to see the running operations, run: pghactl operations list %s", c.opts.Scope)
	}
	return record, fmt.Errorf("could not start the %s on member %s: %w", kind, m.Name, err)
}

// noSpaceError is an agent's message for feature.ErrNoSpace.
type noSpaceError string

func (e noSpaceError) Error() string { return string(e) }

func (noSpaceError) Unwrap() error { return feature.ErrNoSpace }

// CancelOperation requests the cancellation of an operation, unless it has finished. It does not wait for the effect.
func (c *Client) CancelOperation(ctx context.Context, id uint64) error {
	if _, err := feature.NewRecords(c.AuditedStore()).Cancel(ctx, id); !errors.Is(err, feature.ErrConflict) {
		return err
	}
	return nil
}

// WaitOperation waits without a time limit until an operation has finished, and calls progress with each state before
// that. It returns an error unless the operation succeeded. Temporary failures of the store do not end the wait.
func (c *Client) WaitOperation(ctx context.Context, id uint64, progress func(feature.Record)) (feature.Record, error) {
	records := feature.NewRecords(c.opts.Store)
	began := c.opts.Now()
	for {
		r, err := records.Get(ctx, id)
		switch {
		case errors.Is(err, feature.ErrNotFound):
			return r, err
		case err != nil:
		case r.Status == feature.Succeeded:
			return r, nil
		case r.MemberLost:
			return r, fmt.Errorf("%s was interrupted: member %s left the cluster", r.Kind, r.Member)
		case r.Status == feature.Failed:
			return r, fmt.Errorf("%s failed on member %s: %s", r.Kind, r.Member, r.Error)
		case r.Status.Finished():
			return r, errors.New(strings.TrimSuffix(fmt.Sprintf("%s was %s: %s", r.Kind, r.Status, r.Error), ": "))
		default:
			progress(r)
		}
		if err := c.pause(ctx, began); err != nil {
			return r, errhint.With(fmt.Errorf("stopped waiting: %w", err),
				"the operation continues; to follow it, run: pghactl operations show %s %d\n"+
					"to stop it, run: pghactl operations cancel %[1]s %[2]d", c.opts.Scope, id)
		}
	}
}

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
