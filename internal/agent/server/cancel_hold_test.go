package server

import (
	"context"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/fencer/netfence"
)

func TestCancelHold_RepeatsHoldAndFailedRelease(t *testing.T) {
	t.Parallel()
	var sent []bool
	var failure error
	c := cancelHold{log: zap.NewNop(), send: func(_ context.Context, h netfence.Hold) error {
		sent = append(sent, h.Active())
		return failure
	}}
	var now time.Duration
	run := func(ticks int, h netfence.Hold, want ...bool) {
		t.Helper()
		sent = nil
		for range ticks {
			now += commitWaitsInterval
			c.set(t.Context(), h, now)
		}
		if !slices.Equal(sent, want) {
			t.Errorf("sent %v, want %v", sent, want)
		}
	}
	run(9, netfence.Hold{})
	run(7, netfence.Hold{Cancels: true}, true, true, true)
	failure = context.DeadlineExceeded
	run(3, netfence.Hold{}, false, false, false)
	failure = nil
	run(9, netfence.Hold{}, false, false)
}
