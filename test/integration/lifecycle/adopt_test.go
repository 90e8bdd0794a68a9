//go:build integration

package lifecycle

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestAdopt_UnmanagedServer checks that pgha-agent generates a configuration from a running server and adopts the
// server without a restart, and that a second member joins with the same settings (row C-014).
func TestAdopt_UnmanagedServer(t *testing.T) {
	t.Parallel()
	// The generated settings replace those from init. They are asynchronous.
	s := harness.New(t, cluster.Options{Names: []string{"a", "b"}, Mode: cluster.Asynchronous, Idle: true})
	a := s.Member("a")
	sockets := filepath.Join(a.Dir(), "s")
	run := func(program string, args ...string) []byte {
		t.Helper()
		cmd := exec.CommandContext(s.Ctx, program, args...)
		cmd.Dir, cmd.SysProcAttr = a.Dir(), &syscall.SysProcAttr{Credential: pgtest.Credential(t)}
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v: %s", cmd, err, out)
		}
		return out
	}
	run(filepath.Join(harness.PostgresBin, "initdb"), "-D", a.DataDir(), "-U", "postgres", "-A", "trust")
	conf := filepath.Join(a.DataDir(), "postgresql.conf")
	text, err := os.ReadFile(conf)
	s.Must(err)
	s.Must(os.WriteFile(conf, fmt.Appendf(text,
		"\nlisten_addresses='%s'\nport=%d\nunix_socket_directories='%s'\nmax_connections=77\nwork_mem='7MB'\n",
		a.Address, a.PGPort, sockets), 0o600))
	run(filepath.Join(harness.PostgresBin, "pg_ctl"), "-D", a.DataDir(), "-w", "-l", filepath.Join(a.Dir(), "first.log"), "start")
	postmaster := a.PostmasterPID()
	run(filepath.Join(harness.PostgresBin, "psql"), "-X", "-h", sockets, "-p", fmt.Sprint(a.PGPort), // it has no TLS yet
		"-c", "CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'replication-secret'")

	var file map[string]any
	s.Must(yaml.Unmarshal(run(s.Options.Agent, "--generate-config", "--dsn",
		fmt.Sprintf("host=%s port=%d", sockets, a.PGPort)), &file))
	generated := file["postgresql"].(map[string]any)
	if generated["data_dir"] != a.DataDir() || !strings.HasSuffix(generated["listen"].(string), fmt.Sprint(":", a.PGPort)) {
		t.Errorf("generated postgresql section has the wrong data_dir or listen: %v", generated)
	}
	for _, m := range s.Members {
		s.Must(m.Reconfigure(func(config map[string]any) {
			server := config["postgresql"].(map[string]any)
			config["bootstrap"], server["pg_hba"] = file["bootstrap"], generated["pg_hba"]
			delete(cluster.Section(config, "pgha"), "member_hba")
		}))
	}
	s.Must(s.StartAll())
	s.WaitStable()
	if now := a.PostmasterPID(); now != postmaster {
		t.Errorf("PostgreSQL was restarted: postmaster PID changed from %d to %d", postmaster, now)
	}
	for _, m := range s.Members {
		s.WaitSetting(m, "max_connections", "77")
		s.WaitSetting(m, "work_mem", "7MB")
	}
	if config, err := s.Get(s.Ctx, "config"); err != nil || !strings.Contains(config, `"max_connections":"77"`) {
		t.Errorf("/config = %s, %v; want max_connections 77", config, err)
	}
}
