//go:build integration

package settings

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestCredentials_OpenPatroniFile runs a cluster whose file protects nothing, and changes the replication password
// of its only voter.
func TestCredentials_OpenPatroniFile(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{PatroniConfig: true, Names: []string{"a", "b"}, Mode: cluster.Quorum})
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	s.WaitOutput("the rest api accepts changes without credentials", "list", "--extended")
	s.WaitOutput("etcd accepts clients without credentials", "list", "--extended")

	stranger := http.Client{Transport: &http.Transport{DialContext: s.Dial, DisableKeepAlives: true}}
	for _, request := range []string{
		"GET /pgha/heartbeat", "GET /pgha/backup", "POST /pgha/operations", "POST /pgha/operations/1/cancel",
		"POST /pgha/restore/plan", "POST /pgha/check-parameters",
	} {
		method, path, _ := strings.Cut(request, " ")
		r, err := http.NewRequestWithContext(s.Ctx, method, "http://"+primary.API()+path, nil)
		s.Must(err)
		response, err := stranger.Do(r)
		s.Must(err)
		if response.Body.Close(); response.StatusCode != http.StatusForbidden {
			t.Errorf("%s without credentials: got status %d, want 403", request, response.StatusCode)
		}
	}

	restartAgent := func(prepare func() error) {
		s.Must(standby.Kill9(s.Ctx, cluster.Agent))
		s.Must(prepare())
		s.Must(standby.Start())
	}
	// The previous key is still accepted. Only the role's password is wrong, because it was not changed in PostgreSQL.
	restartAgent(func() error {
		return standby.Reconfigure(func(config map[string]any) {
			users := config["postgresql"].(map[string]any)["authentication"].(map[string]any)
			users["replication"].(map[string]any)["password"] = "another password"
		})
	})
	// An agent's first check can precede its first read of the members. The next one starts within 15 s.
	checkAge, lastAge := regexp.MustCompile(`"name":"member credentials","scope":"always","age_ms":(\d+)`), 0
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the new agent's second check", func(ctx context.Context) (bool, string) {
		why, err := standby.HTTP(ctx, http.MethodGet, "/pgha/why", nil)
		before := lastAge
		if match := checkAge.FindStringSubmatch(why.Body); match != nil {
			lastAge, _ = strconv.Atoi(match[1])
		}
		return lastAge < before, fmt.Sprint(why, err)
	}))
	if out, err := s.Pghactl("list"); strings.Contains(out, "member credentials") {
		t.Errorf("the previous key was rejected: %v\n%s", err, out)
	}

	restartAgent(func() error { return os.Remove(filepath.Join(standby.StateDir(), "member-keys.json")) })
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the report of the rejection", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list")
		return strings.Contains(strings.Join(strings.Fields(out), " "), "credentials are rejected at "+primary.API()), fmt.Sprint(out, err)
	}))
	if code := standby.Code(s.Ctx, "/primary"); code == http.StatusOK {
		t.Error("the standby was promoted because of the mismatch")
	}
}
