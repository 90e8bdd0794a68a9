//go:build integration

package harness

import "strings"

// CheckReport checks the output and the exit status of a command.
func (s *Scenario) CheckReport(out string, err error, fails bool, want ...string) {
	s.Helper()
	s.Log("\n" + out)
	if fails != (err != nil) {
		s.Errorf("got %v, want failure: %t", err, fails)
	}
	for _, text := range want {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			s.Errorf("the output lacks %q", text)
		}
	}
	for line := range strings.Lines(out) {
		if strings.Contains(line, "support") && len(line) > 101 {
			s.Errorf("line is wider than 100 columns: %s", line)
		}
	}
}
