package problem

import "testing"

func TestNew_UsesDefaultSeverity(t *testing.T) {
	for want, codes := range map[Severity][]Code{
		Critical: {NoLeader, DiskReadOnly, DiskFull, TransactionIDExhausted, ReadOnlyDefault, CommitsBlocked},
		Warning:  {ConfigFileInvalid, DynamicConfigInvalidKey, "not_in_the_catalog"},
		Info:     {Paused, PendingRestart},
	} {
		for _, code := range codes {
			if got := New(code, "summary").Severity; got != want {
				t.Errorf("%s: got severity %q, want %q", code, got, want)
			}
		}
	}
}
