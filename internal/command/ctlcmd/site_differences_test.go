package ctlcmd

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/api"
)

const (
	promotion      = `PATCH /config {"standby_cluster":null}`
	sourceSettings = `{"postgresql":{"parameters":{"wal_level":"logical"}},"pgha":{"backup":"/backups"},
		"slots":{"cdc":{"database":"app","plugin":"pgoutput"}}}`
)

func newSite(t *testing.T, settings string) *fakeCluster {
	t.Helper()
	f := newFakeCluster(t)
	t.Cleanup(f.close)
	if err := f.healthy(); err != nil {
		t.Fatal(err)
	}
	if err := f.put("config", settings); err != nil {
		t.Fatal(err)
	}
	return f
}

// runOnSites runs pghactl on near. A configuration file with the etcd host "far" selects far.
func runOnSites(t *testing.T, near, far *fakeCluster, args ...string) string {
	t.Helper()
	var out bytes.Buffer
	run(t.Context(), &env{
		ui: pghactlUI{}, stdin: strings.NewReader(""), stdout: &out, stderr: &out, now: near.clock.Now,
		sleep: func(ctx context.Context, d time.Duration) error { near.clock.Advance(d); return ctx.Err() },
		openStore: func(_ context.Context, s settings) (store, error) {
			if strings.Contains(strings.Join(s.etcd.Endpoints(), ","), "far") {
				return far.server.Store(s.basePath()), nil
			}
			return near.server.Store(s.basePath()), nil
		},
	}, args)
	return out.String()
}

func TestSiteSwitchover_RefusesDifferences(t *testing.T) {
	near, far := newSite(t, sourceSettings), newSite(t, `{"standby_cluster":{"host":"near"}}`)
	if err := far.changeMember("a", map[string]any{"replication_state": "streaming"}); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "far.yml")
	if err := os.WriteFile(file, []byte("scope: demo\netcd3: {hosts: \"far:2379\"}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	switchover := []string{"demote-cluster", "demo", "--promote", file, "--force"}
	out := runOnSites(t, near, far, switchover...)
	t.Log(out)
	if requests := near.requests() + far.requests(); requests != "" || !strings.Contains(out, "wal_level: logical on") {
		t.Fatalf("requests: %s", requests)
	}
	out = runOnSites(t, near, far, append(switchover, "--allow-differences")...)
	if !strings.Contains(near.requests(), "standby_cluster") || !strings.Contains(out, "warning: slots.cdc") {
		t.Fatalf("the override did not begin the switchover with a warning:\n%s", out)
	}

	if err := near.put("config", sourceSettings); err != nil {
		t.Fatal(err)
	}
	_, remedy, _ := strings.Cut(runOnSites(t, near, far, switchover...), "run: pghactl ")
	remedy, _, _ = strings.Cut(strings.ReplaceAll(remedy, "'", ""), "to promote it")
	edit := runOnSites(t, near, far, append(strings.Fields(remedy), "--force")...)
	if out = runOnSites(t, near, far, switchover...); !strings.Contains(near.requests(), "standby_cluster") {
		t.Errorf("the remedy %q left differences:\n%s%s", remedy, edit, out)
	}
}

func TestPromoteCluster_ComparesOnlyWithRespondingSource(t *testing.T) {
	const status = `{"database_system_identifier":"7321456789012345678","patroni":{"scope":"main"},"pgha":{"version":"1"}}`
	for name, tt := range map[string]struct {
		status, flag string
		promoted     bool
	}{
		"differs":         {status, "--force", false},
		"override":        {status, "--allow-differences", true},
		"hangs":           {"", "--force", true},
		"another cluster": {strings.Replace(status, "732", "1", 1), "--force", true},
		"Patroni":         {strings.Replace(status, "pgha", "other", 1), "--force", true},
	} {
		t.Run(name, func(t *testing.T) {
			site := newSite(t, `{"standby_cluster":{"host":"127.0.0.2"}}`)
			_, port, _ := net.SplitHostPort(site.agent("a").server.Listener.Addr().String())
			listener, err := net.Listen("tcp", "127.0.0.2:"+port)
			if err != nil {
				t.Fatal(err)
			}
			source := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch {
				case tt.status == "":
					<-r.Context().Done()
				case strings.Contains(r.Header.Get(api.RecipientHeader), "demo"):
					w.WriteHeader(http.StatusMisdirectedRequest)
				default:
					_, _ = io.WriteString(w, map[string]string{"/patroni": tt.status, "/config": sourceSettings}[r.URL.Path])
				}
			}))
			_ = source.Listener.Close()
			source.Listener = listener
			source.Start()
			defer source.Close()
			out := runOnSites(t, site, nil, "promote-cluster", "demo", "--force", tt.flag)
			if strings.Contains(site.requests(), promotion) != tt.promoted ||
				strings.Contains(out, "wal_level") != (tt.status == status) {
				t.Errorf("want a promotion: %t, got:\n%s", tt.promoted, out)
			}
		})
	}
}
