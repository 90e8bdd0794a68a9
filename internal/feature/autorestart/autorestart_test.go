package autorestart

import "testing"

func TestPermit_OneMechanismAtATime(t *testing.T) {
	var p Permit
	if p.acquire(false) {
		t.Error("a restart began before the pods were observed")
	}
	if p.Allow(true, false) || p.acquire(true) {
		t.Error("a leader with an outdated pod switched over, or an idle permit is busy")
	}
	if !p.acquire(false) || !p.Allow(false, false) {
		t.Error("a standby's restart was refused, or does not hold back the pods")
	}
	if p.release(); p.Allow(true, true) || !p.acquire(true) {
		t.Error("the permit was not released")
	}
}
