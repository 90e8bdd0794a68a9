//go:build integration && interop

package versions

import "github.com/pgha/pgha/test/integration/harness"

func ctl(s *harness.Scenario, command ...string) {
	s.Helper()
	if out, err := s.Pghactl(command...); err != nil {
		s.Fatalf("pghactl %s: %v\n%s", command, err, out)
	}
}
