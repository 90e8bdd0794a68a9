package ctlcmd

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A site switchover is resumed after an interruption. The remote site must be promoted only if the local site has
// stepped down and the remote site has all of its WAL.
func TestSiteSwitchover_PromotesOnlyAfterDemotionAndCatchUp(t *testing.T) {
	const promoteRequest = `PATCH /config {"standby_cluster":null}`
	for _, c := range []struct {
		name, role    string
		caughtUp      int
		local, remote bool // whether each site must be promoted
	}{
		{"local leader is still a primary", "primary", 200, false, false},
		{"remote site is missing WAL", "standby_leader", 202, true, false},
		{"remote site has all WAL", "standby_leader", 200, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			local, remote := newFakeCluster(t), newFakeCluster(t)
			defer local.close()
			defer remote.close()
			for _, f := range []*fakeCluster{local, remote} {
				if err := f.healthy(); err != nil {
					t.Fatal(err)
				}
				if err := f.put("config", `{"standby_cluster":{"host":"10.9.0.1"}}`); err != nil {
					t.Fatal(err)
				}
			}
			if err := local.changeMember("a", map[string]any{"role": c.role}); err != nil {
				t.Fatal(err)
			}
			remote.agent("a").responses["GET /pgha/caught-up"] = fakeResponse{c.caughtUp, "{}"}
			file := filepath.Join(t.TempDir(), "far.yml")
			if err := os.WriteFile(file, []byte("scope: demo\netcd3: {hosts: \"far:2379\"}\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			var out bytes.Buffer
			e := &env{
				ui:    pghactlUI{},
				stdin: strings.NewReader(""), stdout: &out, stderr: &out, now: local.clock.Now,
				sleep: func(ctx context.Context, d time.Duration) error { local.clock.Advance(d); return ctx.Err() },
				openStore: func(_ context.Context, s settings) (store, error) {
					if strings.Contains(strings.Join(s.etcd.Endpoints(), ","), "far") {
						return remote.server.Store(s.basePath()), nil
					}
					return local.server.Store(s.basePath()), nil
				},
			}
			run(t.Context(), e, []string{"demote-cluster", "demo", "--promote", file, "--force"})
			if strings.Contains(local.requests(), promoteRequest) != c.local || strings.Contains(remote.requests(),
				promoteRequest) != c.remote {
				t.Errorf("local requests:\n%sremote requests:\n%s%s", local.requests(), remote.requests(), &out)
			}
		})
	}
}
