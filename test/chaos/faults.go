package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// allKinds returns all faults with their weights.
func allKinds() []kind {
	return slices.Concat(
		processKinds(), networkKinds(), storeKinds(), diskKinds(), stallKinds(), operatorKinds(), twiceKinds(),
		hostKinds(),
	)
}

func processKinds() []kind {
	const (
		agent, server = cluster.Agent, cluster.Server
		fencers       = cluster.Fencers
	)
	return []kind{
		{name: "kill postmaster", weight: 4, begin: kill(cluster.Postmaster)},
		{name: "kill server", weight: 2, begin: kill(server)},
		{name: "kill agent", weight: 4, begin: kill(agent)},
		{name: "kill agent+server", weight: 3, begin: kill(agent | server)},
		{name: "kill fencer", weight: 2, begin: kill(cluster.Fencer)},
		{name: "kill backup fencer", weight: 1, begin: kill(cluster.BackupFencer)},
		{name: "kill fencers", weight: 2, begin: kill(fencers)},
		{name: "kill agent+fencer", weight: 2, begin: kill(agent | cluster.Fencer)},
		{name: "kill agent+fencers", weight: 2, begin: killSupervised},
		{name: "kill node", weight: 6, begin: kill(cluster.Node)},
		{name: "freeze agent", weight: 5, begin: freeze(agent)},
		{name: "freeze server", weight: 2, begin: freeze(server)},
		{name: "freeze fencer", weight: 2, begin: freeze(cluster.Fencer)},
		{name: "freeze agent+fencer", weight: 2, begin: freeze(agent | cluster.Fencer)},
		{name: "freeze node", weight: 5, begin: freeze(cluster.Node)},
		{name: "upgrade agent", weight: 3, begin: upgrade},
		{name: "stop node", weight: 2, begin: stopNode},
	}
}

// kill sends SIGKILL to processes of one member.
func kill(kinds cluster.Kind) func(context.Context, *injection) error {
	return func(ctx context.Context, sc *injection) error {
		m := sc.victim()
		sc.moves = m == sc.primary && (kinds&cluster.Server != 0 || kinds&cluster.Fencers != 0 || sc.outlasts())
		return sc.down(ctx, m, kinds)
	}
}

// killSupervised kills the agent and both fencers of a member while its server keeps running. No process is left to
// fence the server, so the guarantee assumes that the agent restarts before the lease expires. Here it restarts within
// ttl/8.
func killSupervised(ctx context.Context, sc *injection) error {
	m := sc.victim()
	sc.moves = m == sc.primary
	if err := sc.down(ctx, m, cluster.Agent|cluster.Fencers); err != nil {
		return err
	}
	if err := sc.s.pass(ctx, min(sc.hold, sc.s.o.ttl/8)); err != nil {
		return err
	}
	return sc.endNow(ctx)
}

// freeze stops processes of one member and later resumes them.
func freeze(kinds cluster.Kind) func(context.Context, *injection) error {
	return func(ctx context.Context, sc *injection) error {
		m := sc.victim()
		if m.Frozen() {
			return fmt.Errorf("%w: %s is already frozen", errSkipped, m.Name)
		}
		if err := sc.requireRunning(m, kinds); err != nil {
			return err
		}
		// The fault ends together with a second one, which begins up to longestApart later.
		stalls := sc.hold+longestApart >= stallTimeout
		sc.moves = m == sc.primary && (sc.outlasts() || kinds&cluster.Server != 0 && (sc.synchronous() || stalls))
		if err := m.Freeze(ctx, kinds); err != nil {
			return err
		}
		sc.undoLater(func(ctx context.Context) error {
			if !m.Frozen() {
				return fmt.Errorf("%s did not stay frozen", m.Name)
			}
			return m.Thaw(ctx)
		})
		return nil
	}
}

// upgrade restarts the agent while the server, the fencer and the leader key stay. With -old-bin it switches to the
// other version.
func upgrade(ctx context.Context, sc *injection) error {
	m := sc.victim()
	if err := sc.requireRunning(m, cluster.Agent); err != nil || m.Frozen() {
		return orSkipped(err, m)
	}
	// An operation may have started the agent a moment ago, and Go's runtime discards SIGUSR1 until the program asks for
	// it. An agent that the step's first fault keeps from starting handles the signal too.
	err := sc.s.until(ctx, sc.s.o.ttl, func(context.Context) (bool, string) {
		return m.Logged("agent started", fmt.Sprintf(`"pid": %d,`, m.AgentPID())), "the agent has not started"
	})
	if err != nil && (!sc.second || !m.Running() || ctx.Err() != nil) {
		return err
	}
	if old := sc.s.o.oldAgent; old != "" && !sc.s.o.soak {
		next, way := old, ", to the other version"
		if m.Source() == old {
			next, way = sc.s.c.Options.Agent, ", back from the other version"
		}
		sc.what += way
		if err := m.Install(next); err != nil {
			return err
		}
	}
	return sc.restartAgent(ctx, m)
}

// restartAgent restarts an agent as its package does.
func (sc *injection) restartAgent(ctx context.Context, m *cluster.Member) error {
	found, err := m.Processes(cluster.Agent)
	if err != nil {
		return err
	}
	server, agent := m.PostmasterPID(), m.AgentPID()
	sc.s.expect(m)
	sc.undoLater(func(context.Context) error { sc.s.unexpect(m); return m.Start() })
	for _, p := range found {
		if err := p.Signal(unix.SIGUSR1); err != nil {
			return err
		}
	}
	select {
	case <-m.Exited():
	case <-time.After(10 * time.Second):
		return fmt.Errorf("the agent of %s (%d) did not exit within 10 s", m.Name, agent)
	}
	if now := m.PostmasterPID(); now != server && !sc.second {
		return fmt.Errorf("restarting the agent of %s also restarted the server: PID %d, then %d", m.Name, server, now)
	}
	return sc.endNow(ctx)
}

// endNow reverts a fault before the other faults of its step.
func (sc *injection) endNow(ctx context.Context) error {
	err := sc.end(ctx)
	sc.undo, sc.hold = nil, min(sc.hold, shortTTL)
	return err
}

// stopNode stops the agent and its server cleanly, and starts them again later.
func stopNode(ctx context.Context, sc *injection) error {
	m := sc.victim()
	if err := sc.requireRunning(m, cluster.Agent); err != nil || m.Frozen() {
		return orSkipped(err, m)
	}
	sc.moves = m == sc.primary
	sc.s.expect(m)
	sc.undoLater(func(context.Context) error { sc.s.unexpect(m); return m.Start() })
	if err := m.Stop(ctx); err != nil {
		return err
	}
	if left, err := m.Processes(cluster.Server); err != nil || len(left) > 0 {
		return fmt.Errorf("stopped %s, and its server still runs: %v (error: %w)", m.Name, left, err)
	}
	return nil
}

func orSkipped(err error, m *cluster.Member) error {
	if err != nil {
		return err
	}
	return fmt.Errorf("%w: %s is frozen", errSkipped, m.Name)
}

func operatorKinds() []kind {
	return []kind{
		{name: "switchover", weight: 4, begin: switchover},
		{name: "switchover, then kill", weight: 5, alone: true, begin: switchoverAndKill},
		{name: "manual failover", weight: 2, needsAll: true, begin: manualFailover},
		{name: "pause", weight: 4, alone: true, begin: pause},
	}
}

// switchover requests a switchover, which must succeed.
func switchover(ctx context.Context, sc *injection) error {
	to := sc.candidate(ctx)
	sc.moves, sc.what, sc.hold = true, "to "+to.Name, 0
	return sc.operate(ctx, sc.primary, "/switchover", map[string]any{"leader": sc.primary.Name, "candidate": to.Name})
}

func manualFailover(ctx context.Context, sc *injection) error {
	to := sc.candidate(ctx)
	sc.moves, sc.what, sc.hold = true, "to "+to.Name, 0
	lagRefusals := func() int {
		log, _ := os.ReadFile(sc.primary.LogFile()) // without the log, the request is not repeated
		return len(regexp.MustCompile(`clearing the failover request.*maximum_lag_on_failover`).FindAll(log, -1))
	}
	// A manual failover does not wait for its candidate, which lags for a moment when a backup switches the WAL segment.
	var err error
	timeout := sc.s.until(ctx, commandTimeout, func(ctx context.Context) (bool, string) {
		before := lagRefusals()
		err = sc.operate(ctx, to, "/failover", map[string]any{"candidate": to.Name})
		return err == nil || sc.second || lagRefusals() == before, "the candidate lags"
	})
	return errors.Join(err, timeout)
}

// operate sends an operator's request. In a healthy cluster it must succeed; during another fault it may fail.
func (sc *injection) operate(ctx context.Context, m *cluster.Member, path string, body map[string]any) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	response, err := m.HTTP(ctx, http.MethodPost, path, body)
	if sc.second {
		if err != nil || response.Code != http.StatusOK {
			return fmt.Errorf("%w: %s on %s failed or was refused", errSkipped, path, m.Name)
		}
		return nil
	}
	if err != nil {
		return fmt.Errorf("POST %s to %s: %w", path, m.Name, err)
	}
	if response.Code != http.StatusOK {
		return fmt.Errorf("POST %s to %s in a healthy cluster: %d %s", path, m.Name, response.Code, response.Body)
	}
	return nil
}

func (sc *injection) other() *cluster.Member {
	others := sc.s.c.Others(sc.primary)
	return others[sc.rng.IntN(len(others))]
}

// candidate picks a standby that may be promoted. In synchronous mode that is the synchronous standby.
func (sc *injection) candidate(ctx context.Context) *cluster.Member {
	if sc.s.o.mode == cluster.Synchronous {
		for _, m := range sc.s.c.Others(sc.primary) {
			if m.Code(ctx, "/sync") == http.StatusOK {
				return m
			}
		}
	}
	return sc.other()
}

// switchoverAndKill kills processes of the old primary or the candidate during a switchover.
func switchoverAndKill(ctx context.Context, sc *injection) error {
	to := sc.candidate(ctx)
	victim := []*cluster.Member{sc.primary, to}[sc.rng.IntN(2)]
	// The server may be down at that moment, so always include the agent.
	kinds := []cluster.Kind{cluster.Agent, cluster.Agent | cluster.Server, cluster.Node}[sc.rng.IntN(3)]
	delay := between(sc.rng, 0, 1500*time.Millisecond)
	sc.moves, sc.what = true, fmt.Sprintf("%s to %s, kill %s of %s after %s", sc.primary.Name, to.Name, kinds, victim.Name, round(delay))
	sc.s.command(ctx, sc.primary, "/switchover", map[string]any{"leader": sc.primary.Name, "candidate": to.Name})
	if err := sc.s.pass(ctx, delay); err != nil {
		return err
	}
	return sc.down(ctx, victim, kinds)
}

// pause pauses the cluster, optionally kills the primary's agent or server, and resumes.
func pause(ctx context.Context, sc *injection) error {
	sc.what = "nothing else"
	if err := sc.s.setPause(ctx, true); err != nil {
		return err
	}
	sc.undoLater(func(ctx context.Context) error { return sc.s.setPause(ctx, nil) })
	switch sc.rng.IntN(3) {
	case 0:
		sc.what = "and the primary's agent is killed"
		return sc.down(ctx, sc.primary, cluster.Agent)
	case 1:
		sc.what = "and the primary's server is killed"
		sc.moves = true
		return sc.down(ctx, sc.primary, cluster.Server)
	}
	return nil
}

// setPause changes the pause setting and waits until every running agent reports it.
func (s *runner) setPause(ctx context.Context, value any) error {
	want := value == true
	err := s.until(ctx, s.o.heal, func(ctx context.Context) (bool, string) {
		for _, m := range s.c.Members {
			hctx, cancel := context.WithTimeout(ctx, time.Second)
			response, err := m.HTTP(hctx, http.MethodPatch, "/config", map[string]any{"pause": value})
			cancel()
			if err == nil && response.Code == http.StatusOK {
				return true, ""
			}
		}
		return false, "no agent accepted the change"
	})
	if err != nil {
		return fmt.Errorf("set pause to %v: %w", value, err)
	}
	err = s.until(ctx, s.o.heal, func(ctx context.Context) (bool, string) {
		for _, m := range s.c.Members {
			if !m.Running() {
				continue
			}
			status, err := m.Status(ctx)
			if err != nil || status.Pause != want {
				return false, fmt.Sprintf("%s: pause %t, error %v", m.Name, status.Pause, err)
			}
		}
		return true, ""
	})
	if err != nil {
		return fmt.Errorf("not all agents report pause %t: %w", want, err)
	}
	return nil
}
