package member

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// applyingHost only applies the configuration. It calls the callbacks in during, and counts writes and reloads.
type applyingHost struct {
	*host
	decisionLog
	writes, reloads int
}

func (h *applyingHost) Decided(v *election.View, p *election.Plan) {
	if *p = (election.Plan{}); v.Local.ConfigRev != v.Store.Cluster.ConfigRev {
		p.Actions = []election.Action{election.ApplyConfig{}}
	}
	_ = h.work("decide")
}

func (h *applyingHost) Configure(*election.View, bool, Upstream) (Changed, error) {
	h.writes++
	return Changed{Files: h.writes == 1}, h.work("configure")
}

func (h *applyingHost) Signal(context.Context, syscall.Signal) error {
	h.reloads++
	return h.work("reload")
}

func (h *applyingHost) Applied(Changed) {}

// A password can be rotated, for example, just after its file was written for another change.
func TestApplyConfig_KeepsRequestMadeMeanwhile(t *testing.T) {
	for _, tt := range []struct {
		name, during    string
		request         func(*Facts)
		writes, reloads int
	}{
		{"no request", "", nil, 1, 1},
		{"rewrite while deciding", "decide", (*Facts).InvalidateConfig, 2, 1},
		{"rewrite while writing", "configure", (*Facts).InvalidateConfig, 2, 1},
		{"rewrite while reloading", "reload", (*Facts).InvalidateConfig, 2, 1},
		{"reload while writing", "configure", (*Facts).RequestReload, 2, 1},
		{"reload while reloading", "reload", (*Facts).RequestReload, 2, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, base := onHost(t)
				h := &applyingHost{host: base}
				m.server.impl, m.hooks.impl = h, h
				m.Fencer.Connected(h, h.fence())
				m.facts.Known.Cluster.ConfigRev = 7
				requested := false
				h.during[tt.during] = func() {
					m.locked(func() {
						if !requested {
							requested = true
							tt.request(m.facts)
						}
					})
				}

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				if err := m.Decide(ctx); !errors.Is(err, context.DeadlineExceeded) {
					t.Fatal(err)
				}
				synctest.Wait()
				// A decision that overlaps the end of a write repeats it.
				if m.facts.AppliedConfig != 7 || h.writes < tt.writes || h.reloads != tt.reloads {
					t.Errorf("got revision %d after %d writes and %d reloads, want 7 after at least %d and %d",
						m.facts.AppliedConfig, h.writes, h.reloads, tt.writes, tt.reloads)
				}
			})
		})
	}
}
