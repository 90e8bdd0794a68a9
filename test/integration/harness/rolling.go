//go:build integration

package harness

import (
	"os"
	"path/filepath"
	"strings"
)

func (s *Scenario) RollingRestart(flags ...string) {
	s.Helper()
	s.CtlSucceeds("restart", append([]string{"--rolling", "--force", "--interval", "0s"}, flags...)...)
}

// CheckSettingsNow checks max_connections and max_locks_per_transaction on all members, without waiting.
func (s *Scenario) CheckSettingsNow(want string) {
	s.Helper()
	for _, m := range s.Members {
		got := s.SQL(m, "SELECT current_setting('max_connections') || ' ' || current_setting('max_locks_per_transaction')")
		if got != want {
			s.Errorf("%s has the limits %s, want %s", m.Name, got, want)
		}
	}
	s.CheckReplayNeverStopped()
}

func (s *Scenario) CheckReplayNeverStopped() {
	s.Helper()
	for _, m := range s.Members {
		log, err := os.ReadFile(filepath.Join(m.StateDir(), "postgres.log"))
		s.Must(err)
		if strings.Contains(string(log), "insufficient parameter settings") {
			s.Errorf("%s ran with a lower limit than its primary", m.Name)
		}
	}
}
