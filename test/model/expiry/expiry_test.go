package expiry

import (
	"slices"
	"strings"
	"testing"
)

func TestExplore_FindsNoViolation(t *testing.T) {
	r := Explore(NoBug)
	t.Logf("%d states, in %d of which the lease has ended", r.States, r.Ended)
	if r.Violation != "" {
		t.Errorf("%s:\n%s", r.Violation, strings.Join(r.Trace, "\n"))
	}
	if r.Ended == 0 {
		t.Error("the lease never ends")
	}
}

func TestExplore_FindsSeededBugs(t *testing.T) {
	for bug, want := range map[Bug][]string{
		ForeignTimestamp: {EarlyExpiry}, OutageIsSilence: {AfterOutage}, ConflictIsDefeat: {FalseDefeat},
		CachedRead: {EarlyExpiry, FalseRenewal}, BlindRetry: {EarlyExpiry, FalseRenewal, AfterOutage},
		IgnoreIdentity: {Resurrection}, TrustWebhook: {EarlyExpiry}, CountFromResponse: {EarlyExpiry},
		NoGrace: {EarlyExpiry}, TrustLateRenewal: {EarlyExpiry},
	} {
		r := Explore(bug)
		t.Logf("%s: %s:\n  %s", bug, r.Violation, strings.Join(r.Trace, "\n  "))
		if !slices.Contains(want, r.Violation) {
			t.Errorf("%s: got %q, want one of %q", bug, r.Violation, want)
		}
	}
}
