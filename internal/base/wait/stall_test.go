package wait

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWithStallTimeout_CountsFromLastProgress(t *testing.T) {
	for _, advances := range []time.Duration{0, 30 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			ctx, cancel := WithStallTimeout(t.Context(), time.Minute, func() time.Duration {
				return min(time.Since(start), advances)
			})
			defer cancel()
			<-ctx.Done()
			if took := time.Since(start); took != advances+time.Minute || !Stalled(ctx) {
				t.Errorf("progress for %s: ended after %s, expired: %t", advances, took, Stalled(ctx))
			}
		})
	}
}

func TestExpired_FalseAfterCancel(t *testing.T) {
	ctx, cancel := WithStallTimeout(t.Context(), time.Hour, func() int { return 0 })
	if cancel(); ctx.Err() == nil || Stalled(ctx) {
		t.Errorf("error %v, expired: %t", ctx.Err(), Stalled(ctx))
	}
}
