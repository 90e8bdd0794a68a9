//go:build integration

package integration

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
)

// A promotion needs a reload, which PostgreSQL ignores while one of its files has a syntax error.
func (s *scenario) refuseUnloadableCandidate() {
	leader, candidate := s.waitStable(), s.standby()
	f, err := os.OpenFile(filepath.Join(candidate.DataDir(), "postgresql.base.conf"), os.O_APPEND|os.O_WRONLY, 0)
	s.must(err)
	_, err = f.WriteString("not a: setting (\n")
	s.must(errors.Join(err, f.Close()))
	_, err = candidate.HTTP(s.ctx, "POST", "/reload", map[string]any{})
	s.must(err)
	s.waitReported(candidate, "postgresql.base.conf, line")
	resp, err := leader.HTTP(s.ctx, "POST", "/switchover", map[string]any{"leader": leader.Name, "candidate": candidate.Name})
	if err != nil || resp.Code == 200 || s.waitStable() != leader {
		s.Errorf("switchover: %v, %v", resp, err)
	}
	if out, err := s.Pghactl("switchover", "--force", "--candidate", candidate.Name); err == nil ||
		!strings.Contains(strings.Join(strings.Fields(out+err.Error()), " "), "cannot load its configuration") {
		s.Errorf("pghactl: %v\n%s", err, out)
	}
}
