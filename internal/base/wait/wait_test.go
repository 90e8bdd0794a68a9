package wait

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestFor_EndsWithDurationOrContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if !Sleep(ctx, time.Second) || time.Since(began) != time.Second {
			t.Errorf("Sleep failed, or took %v instead of 1s", time.Since(began))
		}
		if err := For(ctx, time.Hour); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != time.Minute {
			t.Errorf("For returned %v after %v, want the context's error after 1m", err, time.Since(began))
		}
		if Sleep(ctx, 0) {
			t.Error("Sleep reports an ended context as active")
		}
	})
}

func TestBackoff_DoublesUpToMax(t *testing.T) {
	b := Backoff{Min: time.Second, Max: 5 * time.Second}
	for range 2 {
		for i, want := range []time.Duration{1, 2, 4, 5, 5} {
			if got := b.Next(); got != want*time.Second {
				t.Errorf("delay %d is %v, want %v", i+1, got, want*time.Second)
			}
		}
		b.Reset()
	}
	if got := b.After(math.MaxInt); got != b.Max {
		t.Errorf("after many failures the delay is %v, want %v", got, b.Max)
	}
}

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
