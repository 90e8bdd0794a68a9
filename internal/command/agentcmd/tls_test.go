package agentcmd

import (
	"strings"
	"testing"
)

func TestTLSSecret_WarnsAboutShortPassword(t *testing.T) {
	for password, want := range map[string]bool{"secret": true, "8c1f0b7e5d2a49368c1f0b7e": false} {
		var stdout, stderr strings.Builder
		cmd := newTLSSecretCommand()
		cmd.SetArgs([]string{"--from-password", "--cluster", "main"})
		cmd.SetIn(strings.NewReader(password))
		cmd.SetOut(&stdout)
		cmd.SetErr(&stderr)
		if err := cmd.Execute(); err != nil {
			t.Fatal(err)
		}
		if got := strings.HasPrefix(stderr.String(), "warning: "); got != want || len(strings.Fields(stdout.String())) != 1 {
			t.Errorf("%q: got output %q and %q, want only the secret and a warning: %v", password, &stdout, &stderr, want)
		}
	}
}
