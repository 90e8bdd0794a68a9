package cluster

import (
	"context"
	"os"
	"testing"
	"time"
)

// The two racks have the same addresses and paths, as those of concurrent benchmarks do.
func TestRack_FaultsTakeEffectAndLeaveNothingBehind(t *testing.T) {
	for _, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			r, err := NewRack(ctx, "a", "b")
			must(t, err)
			m := r.Machines[0]
			defer func() {
				must(t, r.Close())
				must(t, os.RemoveAll(r.Dir))
				if _, err := os.Stat(m.group.unified); err == nil {
					t.Error("the control group remains")
				}
			}()
			must(t, m.StartUnit("u", "User=postgres\nRuntimeDirectory=u\nExecStart=sh -c 'touch /run/u/up; sleep 600'"))
			started := func(context.Context) (bool, string) {
				_, err := os.Stat(m.Path("/run/u/up"))
				return err == nil, ""
			}
			if _, ok := poll(ctx, time.Minute, started); !ok {
				t.Fatal("the unit has not started")
			}
			must(t, r.Delay(ctx, 100*time.Millisecond))
			for _, step := range []func(context.Context) error{m.Foreground, m.Pause, m.Resume, m.PowerOff} {
				must(t, step(ctx)) // each fault verifies its effect
			}
			must(t, m.PowerOn(ctx))
			if up, _ := started(ctx); up || m.UnitActive("u") {
				t.Error("the unit or its directory has survived a boot")
			}
			must(t, m.StallDisk(ctx)) // Close must end this
		})
	}
}
