package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestConnections_FollowFailoverTimeout(t *testing.T) {
	for _, tt := range []struct{ saved, want string }{
		{`{}`, "4200"},
		{`damaged`, "4200"},
		{`{"pgha": {"failover_timeout": 0.7}}`, "1000"},
		{`{"pgha": {"failover_timeout": 10}}`, "14000"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, config.SavedDynamicFile), []byte(tt.saved), 0o600); err != nil {
			t.Fatal(err)
		}
		p := basePlan(defaults())
		p.failoverTimeout = savedFailoverTimeout(dir)
		// Without keepalives, a client whose statement was acknowledged would never time out.
		want := "&tcp_user_timeout=" + tt.want + "&keepalives_idle=1"
		for _, pooler := range []bool{false, true} {
			p.Pooler = pooler
			if write, _ := p.connections(); !strings.Contains(write.Libpq, want) {
				t.Errorf("%s: got %s, want %s", tt.saved, write.Libpq, want)
			}
		}
	}
}
