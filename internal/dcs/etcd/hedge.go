package etcd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
)

// The number of passes over all endpoints when each fails immediately, and the pause between them.
const (
	rounds     = 3
	roundPause = 100 * time.Millisecond
)

// response is the result from one endpoint.
type response[T any] struct {
	from  *endpoint
	value T
	err   error
	sent  bool // for a write, whether it was sent
}

// hedge tries the endpoints in order, starting the next as soon as the previous has failed or is slow, and returns the
// first successful or final response. The request must be harmless if several endpoints execute it. op is the prefix
// for errors.
func hedge[T any](
	ctx context.Context, s *Store, op string, call func(context.Context, *endpoint) (T, error),
) (T, error) {
	v, err := hedgeRounds(ctx, s, call)
	if err != nil {
		return v, fmt.Errorf("%s: %w", op, err)
	}
	return v, nil
}

func hedgeRounds[T any](ctx context.Context, s *Store, call func(context.Context, *endpoint) (T, error)) (T, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	var zero T
	var last error
	for round := range rounds {
		order, err := s.endpoints(ctx)
		if err != nil {
			return zero, err
		}
		v, err, decided := hedgeRound(ctx, s, order, call)
		if decided {
			return v, err
		}
		if err != nil {
			last = err
		}
		if ctx.Err() != nil || round == rounds-1 {
			break
		}
		wait.Sleep(ctx, roundPause)
	}
	return zero, unavailable(ctx, last)
}

// hedgeRound tries each endpoint once. The last result is false if none gave a final response.
//
// The first request runs in the caller's goroutine, and no other goroutine starts if it responds in time, as it nearly
// always does. An agent makes such a request every few seconds, and a new goroutine would have to grow its stack each
// time.
func hedgeRound[T any]( //nolint:revive // the flag belongs last
	ctx context.Context,
	s *Store,
	order []*endpoint,
	call func(context.Context, *endpoint) (T, error),
) (T, error, bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &round[T]{
		s:         s,
		order:     order,
		call:      call,
		delay:     s.hedgeDelay(ctx),
		responses: make(chan response[T], len(order)),
	}
	ended := make(chan struct{})
	late := time.AfterFunc(r.delay, func() {
		defer close(ended)
		defer cancel() // the first request is no longer needed
		s.suspect(order[0])
		r.follow(ctx, true)
	})
	v, err := do(ctx, order[0], call)
	inTime := late.Stop()
	if verdict, err := classify(err); inTime && verdict == verdictFinal {
		return v, err, true
	}
	if err == nil || ctx.Err() == nil { // otherwise the error comes from the cancellation
		r.responses <- response[T]{from: order[0], value: v, err: err}
	}
	if inTime {
		r.follow(ctx, false)
	} else {
		<-ended
	}
	return r.value, r.err, r.decided
}

// round is the state of a request whose first endpoint was slow or failed.
type round[T any] struct {
	s         *Store
	order     []*endpoint
	call      func(context.Context, *endpoint) (T, error)
	delay     time.Duration
	responses chan response[T]

	value   T
	err     error
	decided bool
}

// follow waits for the first endpoint and tries the others in turn. If next is true it starts the second immediately.
func (r *round[T]) follow(ctx context.Context, next bool) {
	timer := time.NewTimer(r.delay)
	defer timer.Stop()
	for tried, open := 1, 1; ; next = true {
		if next && tried < len(r.order) {
			e := r.order[tried]
			go func() {
				v, err := do(ctx, e, r.call)
				r.responses <- response[T]{from: e, value: v, err: err}
			}()
			tried++
			open++
			timer.Reset(r.delay)
		}
		if open == 0 {
			return
		}
		select {
		case a := <-r.responses:
			open--
			v, err := classify(a.err)
			if v == verdictFinal {
				r.s.prefer(a.from, before(r.order[:tried], a.from))
				r.value = a.value
				r.err = err
				r.decided = true
				return
			}
			r.err = err
		case <-timer.C:
			r.s.suspect(r.order[tried-1])
		case <-ctx.Done():
			if open == tried {
				// No endpoint responded, so start with another one next time.
				r.s.demote(r.order[0])
			}
			return
		}
	}
}

// before returns the endpoints that were tried before e.
func before(tried []*endpoint, e *endpoint) []*endpoint {
	return tried[:max(0, slices.Index(tried, e))]
}

// hedgeDelay returns how long to wait for one endpoint before trying the next. It is shorter near the deadline, so that
// all endpoints are still tried.
func (s *Store) hedgeDelay(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return s.opts.HedgeDelay
	}
	return min(s.opts.HedgeDelay, max(time.Until(deadline)/4, time.Millisecond))
}
