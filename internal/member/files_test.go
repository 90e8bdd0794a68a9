package member

import (
	"context"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/election"
)

// interruptedHost calls the callbacks in during while the files are written or reloaded, and counts the reloads.
type interruptedHost struct {
	*host
	reloads int
}

func (h *interruptedHost) Configure(*election.View, bool, Upstream) (Changed, error) {
	return Changed{Files: h.reloads == 0}, h.work("configure")
}

func (h *interruptedHost) Signal(context.Context, syscall.Signal) error {
	h.reloads++
	return h.work("reload")
}

func (h *interruptedHost) Applied(Changed) {}

// A password can be rotated, for example, just after its file was written for another change.
func TestApplyConfig_KeepsRequestMadeMeanwhile(t *testing.T) {
	for _, tt := range []struct {
		name, during string
		request      func(*Facts)
		reloads      int
	}{
		{"rewrite while writing", "configure", (*Facts).InvalidateConfig, 1},
		{"rewrite while reloading", "reload", (*Facts).InvalidateConfig, 1},
		{"reload while writing", "configure", (*Facts).RequestReload, 1},
		{"reload while reloading", "reload", (*Facts).RequestReload, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m, base := onHost(t)
			h := &interruptedHost{host: base}
			m.server.impl = h
			m.Fencer.Connected(h, h.fence())
			v := &election.View{Local: m.facts.Local}
			v.Store.Cluster.ConfigRev = 7
			apply := func() int64 {
				m.mu.Lock()
				defer m.mu.Unlock()
				if err := m.files.applyConfig(t.Context(), v); err != nil {
					t.Fatal(err)
				}
				return m.facts.AppliedConfig
			}

			h.during[tt.during] = func() {
				m.mu.Lock()
				defer m.mu.Unlock()
				tt.request(m.facts)
			}
			if applied := apply(); applied != 0 {
				t.Errorf("the request is lost: revision %d counts as applied", applied)
			}
			clear(h.during)
			if applied := apply(); applied != 7 || h.reloads != tt.reloads {
				t.Errorf("got revision %d after %d reloads, want 7 after %d", applied, h.reloads, tt.reloads)
			}
		})
	}
}
