package pooler

import (
	"context"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
)

func TestPause_RestoresSuspendedTimeouts(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *Pause, *console){
		"by the holder": func(t *testing.T, p *Pause, _ *console) { t.Helper(); p.abort(t.Context()) },
		"after the holder has died": func(t *testing.T, p *Pause, c *console) {
			t.Helper()
			p.paused[0].stopRenewal()
			closeAll(p.all)
			k := &resumer{console: c, probe: func(context.Context) error { return nil }, log: zap.NewNop()}
			_, err := k.step(t.Context())
			must(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startPgBouncer(t, wildcard)
			must(t, c.set(t.Context(), markerSetting, supervisedEntry)) // so that no route is needed
			must(t, c.set(t.Context(), "query_timeout", "2.5"))
			expect := func(want ...string) {
				t.Helper()
				settings, err := c.settings(t.Context())
				if got := timeoutsIn(settings); err != nil || !slices.Equal(got, want) {
					t.Fatalf("got the timeouts %q, want %q: %v", got, want, err)
				}
			}
			p, err := managerOf(config.Poolers{}, c.Address).Pause(t.Context(), PauseOptions{Limit: time.Hour, SuspendTimeouts: true})
			must(t, err)
			expect("", "", "", "", "")
			end(t, p, c)
			expect("120", "60", "2.5", "", "")
		})
	}
}
