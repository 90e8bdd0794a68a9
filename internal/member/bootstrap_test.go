package member

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// A bootstrap either publishes a complete cluster or leaves the way free for another member.
func TestBootstrap_Outcomes(t *testing.T) {
	for name, c := range map[string]struct {
		fails  string
		faults memory.Faults // applies for one second after the claim
		before func(*Member)
		did    string
		system string // the published system identifier, or empty if the claim was cancelled
		failed bool
	}{
		"success":             {did: "init start populate clean", system: systemID},
		"initdb fails":        {fails: "init", did: "init", failed: true},
		"role creation fails": {fails: "populate", did: "init start populate immediate", failed: true},
		"the response to the publication is lost": {
			faults: memory.Faults{Writes: memory.UnknownDone}, did: "init start populate clean", system: systemID, failed: true,
		},
		"the publication is lost":                 {faults: memory.Faults{Writes: memory.UnknownNotDone}, did: "init start populate clean", failed: true},
		"a previous agent process made the claim": {before: func(m *Member) { m.facts.Leadership, m.facts.Claim = election.LeaderLease{}, false }, failed: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			p.down()
			held(m, m.lease.round)(t.Context())
			if err := held(m, m.bootstrapper.claimBootstrap)(t.Context(), false, election.Initialize{}); err != nil || !m.facts.Claim {
				t.Fatalf("claim: %t, %v", m.facts.Claim, err)
			}
			m.see(t)
			if c.before != nil {
				c.before(m)
			}
			p.fails[c.fails] = errBroken
			m.faults(c.faults)
			time.AfterFunc(time.Second, func() { m.faults(memory.Faults{}) })
			err := held(m, m.bootstrapper.bootstrap)(t.Context(), m.latest(), election.Bootstrap{})
			time.Sleep(time.Second)
			now := m.see(t)
			if (err != nil) != c.failed || p.calls() != c.did || now.Initialize.SystemID != c.system || (now.Initialize.ModRevision != 0) != (c.system != "") {
				t.Errorf("%s: %v; did %q, published %+v", name, err, p.calls(), now.Initialize)
			}
			if led := now.Leader.Name == "a"; led != (c.system != "") || m.facts.Leader().Held() != (err == nil) || !m.Fencer.IsDown() {
				t.Errorf("%s: leader %+v, own lease %+v, down: %t", name, now.Leader, m.facts.Leadership,
					m.Fencer.IsDown())
			}
		})
	}
}

// A decision that still shows the cancelled claim would start a second job, whose error replaces the real one.
func TestBootstrap_FailureOutlastsLaggingWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p := withServer(t)
		p.down()
		held(m, m.lease.round)(t.Context())
		if err := held(m, m.bootstrapper.claimBootstrap)(t.Context(), false, election.Initialize{}); err != nil {
			t.Fatal(err)
		}
		m.see(t)
		stale := m.latest()
		p.fails["init"] = errBroken
		time.AfterFunc(StoreTimeout/2, func() { m.see(t) })
		first := held(m, m.bootstrapper.bootstrap)(t.Context(), stale, election.Bootstrap{})
		if seen := m.latest().Store.Cluster.Initialize; first == nil || seen.State != election.BootstrapNever {
			t.Fatalf("the job ended with %v while the member still sees %+v", first, seen)
		}
		stale.Results = election.Results{{Kind: election.JobBootstrap, Err: first.Error()}}
		err := held(m, m.bootstrapper.bootstrap)(t.Context(), stale, election.Bootstrap{})
		if err == nil || err.Error() != first.Error() {
			t.Errorf("got %v, want %v", err, first)
		}
	})
}
