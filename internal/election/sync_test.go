package election

import (
	"testing"
)

func waived(s SyncState) SyncState {
	s.Waiver = WaiverRequest
	return s
}

func waive(v *View) {
	v.Policy.Sync.Strict = true
	v.Store.Cluster.Sync.Waiver = WaiverRequest
}

func TestWaiver_AppliesOnlyToItsLeader(t *testing.T) {
	v := syncLeader()
	if waive(&v); v.strict() || leaderOnlySync(&v).Waiver != WaiverRequest {
		t.Error("the waiver does not apply to its leader")
	}
	if v.Store.Cluster.Sync.Leader = "other"; !v.strict() || leaderOnlySync(&v).Waiver != "" {
		t.Error("the waiver applies to another member")
	}
}

func TestWaiver_EndsWithNewHistory(t *testing.T) {
	v := syncLeader()
	waive(&v)
	if got := newHistorySync(&v).Waiver; got != "" {
		t.Errorf("got waiver %q", got)
	}
	v = syncLeader()
	own := waived(*newHistorySync(&v))
	if acquireSyncViolation(&v, AcquireLeader{Sync: &own, Restore: &Restore{}}) == "" {
		t.Error("the guard lets a restore waive strict mode")
	}
}

func TestGuard_StrictMode(t *testing.T) {
	v := syncLeader()
	publish(&v, syncOf())
	v.Policy.Sync.Strict = true
	own := waived(syncOf())
	actions := []Action{SetSync{}, WriteSync{State: own}}
	for _, a := range append(actions, AcquireLeader{Sync: &own}) {
		if syncViolation(&v, a) == "" {
			t.Errorf("%T is allowed without a waiver", a)
		}
	}
	waive(&v)
	for _, a := range actions {
		if why := syncViolation(&v, a); why != "" {
			t.Errorf("%T under a waiver: %s", a, why)
		}
	}
}
