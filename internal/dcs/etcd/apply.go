package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pgha/pgha/internal/dcs"
)

// Apply implements dcs.Store.
func (s *Store) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	req := s.request(txn)
	res, err := write(ctx, s, dcs.Once(txn), func(ctx context.Context, e *endpoint) (dcs.TxnResult, error) {
		resp, err := e.kv.Txn(ctx, req)
		if err != nil {
			return dcs.TxnResult{}, err
		}
		if err := s.checkCluster(e, resp.Header.GetClusterId()); err != nil {
			return dcs.TxnResult{}, err
		}
		return dcs.TxnResult{
			Done:     resp.Succeeded,
			Revision: resp.Header.GetRevision(),
			RaftTerm: resp.Header.GetRaftTerm(),
		}, nil
	}, func(r dcs.TxnResult) bool { return r.Done })
	if errors.Is(err, errFull) && !s.refusedByFull(ctx, txn, req.Compare) {
		err = unknownOutcome(err)
	}
	if err != nil {
		return dcs.TxnResult{}, fmt.Errorf("etcd transaction failed: %w", err)
	}
	return res, nil
}

// request converts a transaction to etcd's form.
func (s *Store) request(txn dcs.Txn) *pb.TxnRequest {
	req := &pb.TxnRequest{}
	for _, c := range txn.If {
		req.Compare = append(req.Compare, s.compare(c)...)
	}
	for _, op := range txn.Then {
		key := []byte(s.prefix + op.Key)
		if op.Delete {
			req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
				RequestDeleteRange: &pb.DeleteRangeRequest{Key: key},
			}})
			continue
		}
		req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{
			RequestPut: &pb.PutRequest{Key: key, Value: op.Value, Lease: int64(op.Lease)},
		}})
	}
	return req
}

// compare converts one condition. etcd treats the value and lease of an absent key as empty, so those comparisons also
// require that the key exists.
func (s *Store) compare(c dcs.Cmp) []*pb.Compare {
	key := []byte(s.prefix + c.Key)
	exists := &pb.Compare{
		Key: key, Target: pb.Compare_CREATE, Result: pb.Compare_GREATER,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: 0},
	}
	switch c.Kind {
	case dcs.CmpValue:
		return []*pb.Compare{exists, {
			Key: key, Target: pb.Compare_VALUE, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_Value{Value: c.Value},
		}}
	case dcs.CmpLease:
		return []*pb.Compare{exists, {
			Key: key, Target: pb.Compare_LEASE, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_Lease{Lease: int64(c.Lease)},
		}}
	default:
		return []*pb.Compare{{
			Key: key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: c.Revision},
		}}
	}
}

// writer tracks the attempts of one write.
type writer[T any] struct {
	s            *Store
	once         bool
	done         func(T) bool
	responses    chan response[T]
	tried        []*endpoint
	unresponsive []*endpoint // endpoints that have not responded yet
	open         int         // attempts without a response
	unknown      int         // attempts that were sent and whose outcome will stay unknown
	// negative is a definite response of "no effect". It is returned only if no other attempt can have had an effect.
	negative *response[T]
	last     error
}

// write sends a change to one endpoint, and to others only as the package comment allows. done reports whether a
// response means that the change took effect. repeatable means that at most one attempt can take effect.
func write[T any](
	ctx context.Context,
	s *Store,
	repeatable bool,
	call func(context.Context, *endpoint) (T, error),
	done func(T) bool,
) (T, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	var zero T
	order, err := s.endpoints(ctx)
	if err != nil {
		return zero, err
	}
	w := &writer[T]{s: s, once: repeatable, done: done, responses: make(chan response[T], len(order))}
	launch := func() {
		e := order[len(w.tried)]
		w.tried, w.unresponsive = append(w.tried, e), append(w.unresponsive, e)
		w.open++
		go func() {
			callCtx, sent := withSent(ctx)
			v, err := do(callCtx, e, func(ctx context.Context, e *endpoint) (T, error) {
				if err := s.checkBeforeWrite(ctx, e); err != nil {
					return zero, err
				}
				return call(ctx, e)
			})
			w.responses <- response[T]{e, v, err, sent.Load()}
		}()
	}
	delay := s.hedgeDelay(ctx)
	timer := time.NewTimer(delay)
	defer timer.Stop()
	launch()
	for w.open > 0 {
		var next bool
		select {
		case a := <-w.responses:
			if w.take(a) {
				return a.value, nil
			}
			next = w.mayTryNext()
			if w.negative != nil {
				// An earlier attempt may be the cause. Allow a moment for its response.
				timer.Reset(delay)
			}
		case <-timer.C:
			s.suspect(order[len(w.tried)-1])
			if w.negative != nil {
				cancel()
				return zero, w.cutShort(errors.New("one endpoint rejected the request and another did not respond"))
			}
			next = w.once
		case <-ctx.Done():
			return zero, w.cutShort(context.Cause(ctx))
		}
		if next && len(w.tried) < len(order) {
			launch()
			timer.Reset(delay)
		}
	}
	return w.verdict(ctx)
}

// take processes a response. It returns true if the change took effect.
func (w *writer[T]) take(a response[T]) bool {
	w.open--
	w.unresponsive = slices.DeleteFunc(w.unresponsive, func(e *endpoint) bool { return e == a.from })
	if a.err == nil && w.done(a.value) {
		w.s.prefer(a.from, before(w.tried, a.from))
		return true
	}
	v, err := classify(a.err)
	switch {
	case a.err == nil, v == verdictFinal:
		a.err = err
		w.negative = &a
	case v == verdictFailed && a.sent:
		w.unknown++
		w.last = err
	default:
		w.last = err
	}
	return false
}

// mayTryNext reports whether another endpoint may be tried after a failed attempt.
func (w *writer[T]) mayTryNext() bool {
	if w.negative != nil {
		return false
	}
	return w.once || (w.unknown == 0 && w.open == 0)
}

// verdict returns the result when no attempt is pending and none is known to have taken effect.
func (w *writer[T]) verdict(ctx context.Context) (T, error) {
	var zero T
	switch {
	case w.unknown > 0:
		return zero, unknownOutcome(unavailable(ctx, w.last))
	case w.negative != nil:
		w.s.prefer(w.negative.from, before(w.tried, w.negative.from))
		return w.negative.value, w.negative.err
	default:
		return zero, unavailable(ctx, w.last)
	}
}

// unknownOutcome includes the cause only as text. If it were wrapped, a lost connection would match dcs.ErrUnavailable,
// which promises that the write had no effect.
func unknownOutcome(cause error) error {
	return fmt.Errorf("%w: %s", dcs.ErrUnknownOutcome, cause.Error())
}

// cutShort returns the result when pending attempts are abandoned. They are cancelled, but may have been applied.
func (w *writer[T]) cutShort(cause error) error {
	for _, e := range w.unresponsive {
		w.s.demote(e)
	}
	for range w.open {
		a := <-w.responses // the context has ended, so every call returns
		if w.take(a) {
			// The response arrived at the last moment. Reporting an unknown outcome is safe, because the caller reads
			// before it acts.
			return unknownOutcome(cause)
		}
	}
	if w.unknown > 0 {
		return unknownOutcome(cause)
	}
	if w.negative != nil && w.negative.err != nil {
		return w.negative.err
	}
	return fmt.Errorf("%w: %w", dcs.ErrUnavailable, cause)
}

// errFull means that etcd has exceeded its quota. etcd returns this instead of applying a write, but also for the write
// that exceeded the quota, which it did apply.
var errFull = errors.New("etcd's database is full; see /usr/share/doc/pgha/docs/how-to/troubleshooting.md")

// refusedByFull reports whether a transaction that returned errFull certainly had no effect: no attempt is in flight,
// and a key that it would have changed still has the required revision.
func (s *Store) refusedByFull(ctx context.Context, txn dcs.Txn, conditions []*pb.Compare) bool {
	conclusive := slices.ContainsFunc(txn.Then, func(op dcs.Op) bool {
		return slices.ContainsFunc(txn.If, func(c dcs.Cmp) bool {
			return c.Key == op.Key && c.Kind == dcs.CmpModRevision
		})
	})
	if !conclusive {
		return false
	}
	// Without a read operation, etcd would serve this transaction from possibly stale local state.
	read := []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{
		RequestRange: &pb.RangeRequest{Key: []byte(s.prefix + dcs.KeyLeader), KeysOnly: true},
	}}}
	req := &pb.TxnRequest{Compare: conditions, Success: read, Failure: read}
	hold, err := write(ctx, s, true, func(ctx context.Context, e *endpoint) (bool, error) {
		resp, err := e.kv.Txn(ctx, req)
		if err != nil {
			return false, err
		}
		return resp.Succeeded, nil
	}, func(bool) bool { return true })
	return err == nil && hold
}
