package postgres

import "testing"

// A standby accepts sessions before it has read all the WAL that it had received.
func TestReadAll_TrueOnceStandbyRequestsMoreWAL(t *testing.T) {
	for _, tc := range []struct {
		name string
		o    Observation
		want bool
	}{
		{"replaying", Observation{ReplayLSN: 100}, false},
		{"waiting on a conflict", Observation{ReplayLSN: 100, StartupWait: "RecoveryConflictSnapshot"}, false},
		{"waiting for WAL without an upstream", Observation{ReplayLSN: 100, StartupWait: "RecoveryRetrieveRetryInterval"}, true},
		{"waiting for the stream", Observation{ReplayLSN: 100, StartupWait: "RecoveryWalStream"}, true},
		{"has received WAL since startup", Observation{ReplayLSN: 100, ReceiveLSN: 200}, true},
	} {
		if got := tc.o.ReadAll(); got != tc.want {
			t.Errorf("%s: got %t", tc.name, got)
		}
	}
}
