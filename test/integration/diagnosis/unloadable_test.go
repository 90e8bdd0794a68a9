//go:build integration

package diagnosis

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/test/integration/harness"
)

// A promotion needs a reload, which PostgreSQL ignores while one of its files has a syntax error.
func refuseUnloadableCandidate(s *harness.Scenario) {
	leader, candidate := s.WaitStable(), s.Standby()
	f, err := os.OpenFile(filepath.Join(candidate.DataDir(), "postgresql.base.conf"), os.O_APPEND|os.O_WRONLY, 0)
	s.Must(err)
	_, err = f.WriteString("not a: setting (\n")
	s.Must(errors.Join(err, f.Close()))
	_, err = candidate.HTTP(s.Ctx, "POST", "/reload", map[string]any{})
	s.Must(err)
	s.WaitReported(candidate, "postgresql.base.conf, line")
	resp, err := leader.HTTP(s.Ctx, "POST", "/switchover", map[string]any{"leader": leader.Name, "candidate": candidate.Name})
	if err != nil || resp.Code == 200 || s.WaitStable() != leader {
		s.Errorf("switchover: %v, %v", resp, err)
	}
	if out, err := s.Pghactl("switchover", "--force", "--candidate", candidate.Name); err == nil ||
		!strings.Contains(strings.Join(strings.Fields(out+err.Error()), " "), "cannot load its configuration") {
		s.Errorf("pghactl: %v\n%s", err, out)
	}
}
