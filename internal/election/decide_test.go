package election

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// row is one test case: a healthy View, a modification of it, and the expected plan.
type row struct {
	name string
	view View
	with func(*View)
	rule RuleID
	// want lists the expected actions in order.
	want []Action
	// also lists exactly the reconcile rules that must apply.
	also []RuleID
	// contains is an expected substring of Plan.Reason or Plan.Change.
	contains string
	// wake is the expected Plan.Wake, if not zero.
	wake time.Duration
	// problem is the expected Plan.Problem.
	problem bool
}

func (r row) build() View {
	v := r.view
	if r.with != nil {
		r.with(&v)
	}
	return v
}

func allRows() []row {
	var all []row
	for _, part := range [][]row{
		blockRows(), jobRows(), stopRows(), leaderLeaseRows(), pauseRows(), ownerRows(), startRows(), switchoverRows(),
		memberDataRows(), memberDownRows(), memberRunningRows(), bootstrapRows(), vacantRows(), raceRows(), reconcileRows(),
		retentionRows(), fallbackRows(), replacedProgramRows(),
		syncRows(), patroniRows(), freezeRows(), failsafeRows(), syncLeaderLeaseRows(), syncSwitchoverRows(), failoverRows(), cloneRows(), pendingRows(), rollbackRows(), remoteRows(),
		restoreRows(), upgradeRows(), revertRows(), supersededRows(),
		lapsedRequestRows(),
		cascadeRows(), damageRows(), unhealthyRows(), stallRows(),
		lastLeaderRows(), restartedVoterRows(), lostWALRows(), confirmedRows(),
	} {
		all = append(all, part...)
	}
	return all
}

// reconcileHits returns the reconcile rules that apply to a steady plan.
func reconcileHits(v View, p Plan) []RuleID {
	var ids []RuleID
	for _, r := range roleRules {
		if r.id != p.Rule || !r.steady {
			continue
		}
		for _, rr := range reconcileRules {
			if rr.applies(&v, nextSyncStep(&v)) {
				ids = append(ids, rr.id)
			}
		}
	}
	return ids
}

func TestDecide(t *testing.T) {
	for _, r := range allRows() {
		t.Run(string(r.rule)+"/"+r.name, func(t *testing.T) {
			v := r.build()
			got := Decide(v)
			if got.Rule != r.rule {
				t.Fatalf("got rule %s (%s), want %s", got.Rule, got, r.rule)
			}
			if diff := cmp.Diff(r.want, got.Actions, cmpopts.EquateEmpty()); diff != "" {
				t.Errorf("actions (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(r.also, reconcileHits(v, got), cmpopts.EquateEmpty()); diff != "" {
				t.Errorf("reconcile rules (-want +got):\n%s", diff)
			}
			if text := got.Reason + "; waits for " + got.Change; !strings.Contains(text, r.contains) {
				t.Errorf("got reason %q, want it to contain %q", text, r.contains)
			}
			if r.wake != 0 && got.Wake != r.wake {
				t.Errorf("got wake %s, want %s", got.Wake, r.wake)
			}
			if got.Problem != r.problem {
				t.Errorf("got problem %t, want %t (%s)", got.Problem, r.problem, got)
			}
			if got.Reason == "" {
				t.Error("the plan has no reason")
			}
		})
	}
}

func TestRows_NamesAreUnique(t *testing.T) {
	seen := make(map[string]bool)
	for _, r := range allRows() {
		key := string(r.rule) + "/" + r.name
		if seen[key] {
			t.Errorf("duplicate row %q", key)
		}
		seen[key] = true
	}
}

func TestRows_CoverEveryRule(t *testing.T) {
	hit := make(map[RuleID]bool)
	for _, r := range allRows() {
		v := r.build()
		p := Decide(v)
		hit[p.Rule] = true
		for _, id := range reconcileHits(v, p) {
			hit[id] = true
		}
	}
	for _, r := range spaceRows() {
		hit[PlanSpace(r.space).Rule] = true
	}
	for _, r := range preservedRows() {
		hit[SurplusOf(pieces(r.data), r.tight).Rule] = true
	}
	for _, r := range tornRows() {
		hit[TornSurplusOf(pieces(r.data)).Rule] = true
	}
	hit[WALToDrop(fullVolume()).Rule] = true
	hit[DumpsToExpire(storedDumps(), "6", 1).Rule] = true
	hit[WALToGiveUp(fullVolume(), "F").Rule] = true
	hit[BackupsToExpire([]StoredBackup{{Full: true, Own: true, Old: true}}).Rule] = true
	for _, r := range Rules() {
		if r.Stage != StageGuard && !hit[r.ID] {
			t.Errorf("no row covers rule %s; add one", r.ID)
		}
	}
}

func TestDecide_HealthyViewsNeedNoAction(t *testing.T) {
	for name, tc := range map[string]struct {
		view View
		rule RuleID
	}{
		"a leader": {healthyLeader(), "leader.steady"}, "a standby": {healthyStandby(), "member.steady"},
	} {
		if p := Decide(tc.view); p.Rule != tc.rule || len(p.Actions) != 0 || p.Problem || p.Change != "" {
			t.Errorf("%s is healthy but got %s", name, p)
		}
	}
}
