//go:build integration

package settings

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestConfig_LegacyPatroniFile checks that a Patroni configuration file with years of accumulated options and mistakes
// can bootstrap a cluster and clone replicas, and that a setting that cannot be applied does not disrupt the cluster.
func TestConfig_LegacyPatroniFile(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	path := func(string) []string { return []string{"PATH=" + harness.PostgresBin + ":" + os.Getenv("PATH")} }
	s := harness.New(t, cluster.Options{PatroniConfig: true, Env: path, Config: func(_ string, file map[string]any) {
		pg, _ := file["postgresql"].(map[string]any)
		delete(pg, "bin_dir")
		pg["cluster_name"], pg["work_mem"] = "main", "64MB"
		pg["basebackup"] = []any{
			map[string]any{"max-rate": "1000M"},
			map[string]any{"checkpoint": "fast"},
			"verbose", "progress", "no-password",
			"write-recovery-conf", "no-estimate-size",
			map[string]any{"slot": "x"},
			map[string]any{"compress": "server-gzip"},
		}
		pg["rewind"] = []any{"progress", "debug"}
	}})
	s.Step("mistakes in the file are reported", func(s *harness.Scenario) {
		for _, m := range s.Members {
			why := m.Why(s.Ctx)
			for _, want := range []string{"postgresql.cluster_name", "it belongs under postgresql.parameters"} {
				if !strings.Contains(why, want) {
					s.Errorf("%s does not report %q: %s", m.Name, want, why)
				}
			}
		}
	})
	s.Step("an unreachable standby_cluster host does not demote the primary", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.Patch(map[string]any{"standby_cluster": map[string]any{"host": "10.9.0.1", "port": 5432}})
		s.Must(s.WaitFor(s.Ctx, harness.BootTimeout, "the standby_cluster section to be removed", func(ctx context.Context) (bool, string) {
			if code := primary.Code(ctx, "/primary"); code != http.StatusOK {
				s.Errorf("/primary: %d", code)
			}
			stored, err := s.Get(ctx, "config")
			why := primary.Why(ctx) // distinguishes a removed section from one that has not arrived yet
			return err == nil && !strings.Contains(stored, "standby_cluster") &&
					strings.Contains(why, "refused to convert this cluster to a standby cluster"),
				fmt.Sprint(stored, err, why)
		}))
		s.SQL(primary, "CREATE TABLE written AS SELECT 1")
	})
}
