package feature

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestStops_FailingHookRefusesInTime(t *testing.T) {
	for want, hold := range map[string]func(context.Context, Env, PlannedStop) error{
		"busy":                          func(context.Context, Env, PlannedStop) error { return errors.New("busy") },
		"panic: bug":                    func(context.Context, Env, PlannedStop) error { panic("bug") },
		"test did not finish within 2s": func(context.Context, Env, PlannedStop) error { time.Sleep(time.Minute); return nil },
	} {
		synctest.Test(t, func(t *testing.T) {
			a := newAgent(t, newStore(), "a")
			a.AddStopHook(StopHook{Name: "empty"})
			a.AddStopHook(StopHook{Name: "test", Hold: hold, HoldTimeout: 2 * time.Second})
			start := time.Now()
			err := a.Stops().Hold(t.Context(), PlannedStop{})
			if err == nil || !strings.Contains(err.Error(), want) || time.Since(start) > 3*time.Second {
				t.Errorf("got %v after %s, want %q", err, time.Since(start), want)
			}
			advance(time.Minute)
		})
	}
}

func TestStops_EndDelaysOnlyTheNextStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAgent(t, newStore(), "a")
		var got error
		a.AddStopHook(StopHook{Name: "test", End: func(_ context.Context, _ Env, _ PlannedStop, err error) {
			time.Sleep(time.Second)
			got = err
		}})
		start, refused := time.Now(), errors.New("refused")
		if a.Stops().End(PlannedStop{}, refused); time.Since(start) != 0 {
			t.Error("End blocked")
		}
		if err := a.Stops().Prepare(t.Context(), PlannedStop{}); err != nil || !errors.Is(got, refused) {
			t.Errorf("Prepare returned %v when End had received %v", err, got)
		}
	})
}
