package sim

import (
	"strings"
	"testing"
	"time"
)

// outageTTL is so long that a cluster which waits for a lease cannot recover within outageRecovery.
const outageTTL, outageRecovery = 2 * time.Minute, 30 * time.Second

// reach runs the simulation until the condition holds, and fails the test after the limit or a violation.
func reach(t *testing.T, w *World, limit time.Duration, what string, condition func() bool) {
	t.Helper()
	if !w.runUntil(limit, condition) || w.violation != nil {
		t.Fatalf("waiting for %s: violation %v\n%s", what, w.violation, strings.Join(w.trace, "\n"))
	}
}

func reachConvergence(t *testing.T, w *World, limit time.Duration) {
	t.Helper()
	reach(t, w, limit, "convergence", func() bool { return w.checks.unconverged() == "" })
}

func rebootAll(w *World) {
	for _, n := range w.nodes {
		n.powerOff()
		n.powerOn()
	}
}

// The store restarts all leases after an outage, so the old leader key would last for another TTL.
func TestOutage_OwnLeaseIsNotAwaited(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*testing.T, *World, *node){
		"demoted":         func(_ *testing.T, w *World, _ *node) { w.run(outageTTL) },
		"lease abandoned": func(_ *testing.T, w *World, _ *node) { w.run(4 * outageTTL) },
		"agent restarted": func(_ *testing.T, w *World, leader *node) {
			leader.killAgent(outageTTL)
			w.run(outageTTL)
		},
		"clean shutdown": func(t *testing.T, w *World, leader *node) {
			t.Helper()
			w.inject("stop agent", leader)
			reach(t, w, outageTTL, "the agent's exit", func() bool { return !leader.agent.alive })
			rebootAll(w)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(6) {
				cfg := FaultFree(3)
				cfg.TTL = outageTTL
				var w *World
				if seed%2 == 0 {
					w, _ = quorumWorld(t, seed, cfg, 1)
				} else {
					w = NewWorld(seed, cfg, true)
					t.Cleanup(w.Close)
					reachConvergence(t, w, bootstrapTimeout)
				}
				w.store.stop()
				fault(t, w, w.node(w.checks.holder))
				if w.checks.unconverged() == "" {
					t.Fatalf("seed %d: the primary survived the fault", seed)
				}
				w.store.recover()
				reachConvergence(t, w, outageRecovery)
				if w.Lost != 0 {
					t.Errorf("seed %d: %d commits were lost", seed, w.Lost)
				}
			}
		})
	}
}

// After a power loss the former leader cannot prove that the key was its own, so the voters replace it.
func TestOutage_VotersReplaceRebootedLeader(t *testing.T) {
	t.Parallel()
	for seed := range uint64(5) {
		cfg := FaultFree(3)
		cfg.TTL = outageTTL
		w, leader := quorumWorld(t, seed, cfg, 1)
		for _, n := range w.nodes {
			n.powerOff()
		}
		leader.powerOn()
		reach(t, w, outageRecovery, "the former leader's server", leader.pg.running)
		for _, n := range w.nodes {
			n.powerOn()
		}
		reachConvergence(t, w, outageRecovery)
		if w.Rules["member.release_abandoned_key"] > 0 {
			t.Errorf("seed %d: the key was released without proof", seed)
		}
	}
}

// An agent that restarts while its standby is frozen finds the former upstream in its state directory.
func TestFreeze_RestartedAgentAppliesConfig(t *testing.T) {
	t.Parallel()
	w, leader := quorumWorld(t, 1, FaultFree(3), 1)
	voter := w.nodes[(leader.index+1)%3]
	leader.powerOff()
	w.nodes[(leader.index+2)%3].powerOff()
	reach(t, w, time.Minute, "the freeze", func() bool { return voter.agent.Freeze().Proven })
	voter.killAgent(time.Second)
	reach(t, w, time.Minute, "the configuration", func() bool { return voter.agent.alive && voter.agent.AppliedConfig != 0 })
	if voter.upstream != "" {
		t.Errorf("the frozen standby follows %s", voter.upstream)
	}
}

func TestBootstrap_ClaimSurvivesLateRenewal(t *testing.T) {
	t.Parallel()
	cfg := FaultFree(3)
	cfg.InitTime = 4 * cfg.TTL
	w := NewWorld(1, cfg, true)
	defer w.Close()
	reach(t, w, time.Minute, "initdb", func() bool { return w.Rules["bootstrap.run"] > 0 })
	w.run(time.Second)
	w.store.stop()
	w.run(2 * cfg.TTL)
	w.store.recover()
	reachConvergence(t, w, bootstrapTimeout)
	if runs := w.Rules["bootstrap.run"]; runs != 1 {
		t.Errorf("the bootstrap ran %d times", runs)
	}
}
