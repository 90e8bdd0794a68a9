package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestConnections_FollowFailoverTimeout(t *testing.T) {
	for _, tt := range []struct{ saved, direct, pooled string }{
		{`{}`, "3600", "4200"},
		{`damaged`, "3600", "4200"},
		{`{"pgha": {"failover_timeout": 0.7}}`, "1000", "1000"},
		{`{"pgha": {"failover_timeout": 10}}`, "12000", "14000"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, config.SavedDynamicFile), []byte(tt.saved), 0o600); err != nil {
			t.Fatal(err)
		}
		p := basePlan(defaults())
		p.failoverTimeout = savedFailoverTimeout(dir)
		p.Proxy, p.Pooler = true, true
		for key, want := range map[string]string{"direct": tt.direct, "write": tt.pooled, "pool_write": tt.pooled} {
			if write := p.connections()[key]; !strings.Contains(write.Libpq, "&tcp_user_timeout="+want+"&keepalives_idle=") {
				t.Errorf("%s: got %s, want a timeout of %s", tt.saved, write.Libpq, want)
			}
		}
	}
}
