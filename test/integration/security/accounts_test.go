//go:build integration

package security

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestAccounts_ClosedCluster administers a cluster that requires a login from a workstation, and reads the audit trail.
func TestAccounts_ClosedCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	succeed := func(out string, err error) string {
		t.Helper()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return out
	}
	passwords := map[string]string{}
	for name, role := range map[string]string{"vera": "viewer", "otto": "operator", "ada": "administrator"} {
		var added struct{ Password string }
		s.Must(json.Unmarshal([]byte(succeed(s.Pghactl("account", "add", name, "--role", role, "-o", "json"))), &added))
		passwords[name] = added.Password
	}
	succeed(s.Cluster.Run("env", "SUDO_USER=bob", s.Options.Ctl, "-c", s.CtlConfig(), "edit-config", "--force",
		"-s", "pgha.require_login=true"))
	for _, m := range s.Members {
		s.Must(s.WaitLog(s.Ctx, m, harness.ShortTimeout, "audit: cluster changed", "OS user bob", "require_login"))
	}
	for path, want := range map[string]int{
		"/primary": 200, "/replica": 503, "/readiness": 200, "/liveness": 200, "/cluster?only=addresses": 200,
		"/config": 401, "/cluster": 401, "/patroni": 401, "/metrics": 401, "/history": 401, "/pgha/why": 401,
	} {
		if code := primary.Code(s.Ctx, path); code != want {
			t.Errorf("GET %s without credentials: got status %d, want %d", path, code, want)
		}
	}
	if code := standby.Code(s.Ctx, "/pgha/weight"); code != http.StatusOK {
		t.Errorf("the agent check of HAProxy: got status %d", code)
	}

	ca, err := primary.HTTP(s.Ctx, http.MethodGet, "/pgha/ca.crt", nil)
	s.Must(err)
	caFile := filepath.Join(t.TempDir(), "ca.crt")
	s.Must(os.WriteFile(caFile, []byte(ca.Body), 0o600))
	remote := func(name, command string) (string, error) {
		return s.Cluster.Run("env", slices.Concat([]string{
			"-i", "DCS_URL=pgha://" + primary.API() + "," + standby.API(), "PGHA_SCOPE=" + s.Options.Scope,
			"PGHA_CTL_CACERT=" + caFile, "PGHA_CTL_USERNAME=" + name, "PGHA_CTL_PASSWORD=" + passwords[name], s.Options.Ctl,
		}, strings.Fields(command))...)
	}
	refused := func(name, command, text string) {
		t.Helper()
		if out, err := remote(name, command); err == nil || !strings.Contains(out+err.Error(), text) {
			t.Errorf("%s by %s: got %v, want %q\n%s", command, name, err, text, out)
		}
	}
	t.Log(succeed(remote("vera", "list")))
	succeed(remote("vera", "why"))
	refused("vera", "pause", "permission denied")
	refused("vera", "store get pgha/accounts", "has no key")
	for _, command := range []string{
		"edit-config --force -s postgresql.callbacks.on_reload=/bin/true", "account add eve --role administrator",
		"reinit --force " + standby.Name, "failover --force --candidate " + standby.Name, "check-pages " + standby.Name,
		"rotate-password --restapi --force",
	} {
		refused("otto", command, "permission denied")
	}
	for _, command := range []string{"pause", "resume", "restart --force " + standby.Name} {
		succeed(remote("otto", command))
	}
	succeed(remote("ada", "edit-config --force -p work_mem=5MB"))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the switchover", func(context.Context) (bool, string) {
		out, err := remote("otto", "switchover --force --candidate "+standby.Name) // once the standby is a voter again
		return err == nil, fmt.Sprint(out, err)
	}))
	succeed(s.Pghactl("account", "remove", "otto", "--force"))
	refused("otto", "list", "not authenticated")

	// Each agent stores its records at its own pace.
	s.WaitOutput("otto switched over from "+primary.Name+" to "+standby.Name, "history")
	s.WaitOutput("vera tried to change the configuration, and was refused", "history")
	s.WaitOutput("removed the account otto", "history")
	history := succeed(remote("vera", "history"))
	t.Log(history)
	for _, text := range []string{
		"otto paused automatic failover", "ada changed the configuration", "work_mem: (not set) -> 5MB",
	} {
		if !strings.Contains(history, text) {
			t.Errorf("the history lacks %q", text)
		}
	}
	for _, text := range []string{"vera paused", "on_reload", passwords["ada"]} {
		if strings.Contains(history, text) {
			t.Errorf("the history contains %q", text)
		}
	}

	// A failover needs no login either.
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the old leader streams", func(ctx context.Context) (bool, string) {
		return primary.Code(ctx, "/quorum") == http.StatusOK, "it is not a voter"
	}))
	s.Must(standby.Crash(s.Ctx))
	_, err = s.WaitPrimary(s.Ctx, 2*harness.ShortTimeout, standby)
	s.Must(err)
}
