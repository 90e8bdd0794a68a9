//go:build integration

package diagnosis

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestCommands_ActOnTargetNowOrNever checks that a command neither reaches another member nor runs after it has failed.
func TestCommands_ActOnTargetNowOrNever(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("a standby publishes the primary's address", restartAtWrongAddress)
	s.Step("the data directory belongs to another cluster", reinitOtherCluster)
}

func restartAtWrongAddress(s *harness.Scenario) {
	primary, m := s.WaitStable(), s.Standby()
	publish := func(address string) {
		s.Must(m.Stop(s.Ctx))
		s.Must(m.Reconfigure(func(config map[string]any) { cluster.Section(config, "restapi")["connect_address"] = address }))
		s.Must(m.Start())
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the address to be published", func(ctx context.Context) (bool, string) {
			key, err := s.Get(ctx, "members/"+m.Name)
			return strings.Contains(key, address) && strings.Contains(key, "streaming"), fmt.Sprint(key, err)
		}))
	}
	publish(primary.API())
	server := primary.PostmasterPID()
	s.CtlFails("is member "+primary.Name+", not "+m.Name, "restart", m.Name, "--force")
	if now := primary.PostmasterPID(); now != server {
		s.Errorf("the primary's postmaster changed from %d to %d", server, now)
	}
	if out, _ := s.CtlOutput("list"); !strings.Contains(out, "restapi.connect_address") || strings.Contains(out, "not running") {
		s.Errorf("list does not name the cause:\n%s", out)
	}
	publish(m.API())
}

func reinitOtherCluster(s *harness.Scenario) {
	m := s.Standby()
	volume := m.DataDir() + ".volume"
	s.Must(m.Stop(s.Ctx))
	s.Must(os.Rename(m.DataDir(), volume))
	initdb := exec.CommandContext(s.Ctx, filepath.Join(harness.PostgresBin, "initdb"), "-N", m.DataDir())
	initdb.Dir, initdb.SysProcAttr = m.Volume(), &syscall.SysProcAttr{Credential: pgtest.Credential(s.T)}
	if out, err := initdb.CombinedOutput(); err != nil {
		s.Fatalf("%s: %v: %s", initdb, err, out)
	}
	s.MarkLogs()
	s.Must(m.Start())
	s.WaitOutput("different cluster", "list")

	s.CtlFails("the data directory belongs to a different cluster", "reinit", m.Name, "--force")
	s.CtlFails("the data directory belongs to a different cluster", "restart", m.Name, "--force")
	impatient, cancel := context.WithTimeout(s.Ctx, time.Second)
	defer cancel()
	if resp, err := m.HTTP(impatient, http.MethodPost, "/reinitialize", map[string]any{}); err == nil {
		s.Fatalf("the client did not give up first: %v", resp)
	}

	s.Must(os.RemoveAll(m.DataDir()))
	s.Must(os.Rename(volume, m.DataDir()))
	s.WaitStable()
	if m.Reported(cluster.Rule("member.reinit_command")) || m.Reported(cluster.Rule("member.restart_command")) {
		s.Error("a refused command ran later")
	}
	if out := s.CtlSucceeds("history"); strings.Contains(out, "reinitialized") || strings.Contains(out, "restarted") {
		s.Errorf("the history has a command that did not start:\n%s", out)
	}
}
