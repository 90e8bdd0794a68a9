//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// gates holds scripts that block at a named step while a file of that name exists, so that a crash hits exactly there.
type gates struct{ dir string }

func (g gates) script(name string) string {
	return fmt.Sprintf("while test -e %s/%s; do touch %[1]s/%[2]s.reached; sleep 0.05; done", g.dir, name)
}

// newGates returns options whose members can be held in before_stop, in pre_promote, and in pgBackRest: after a restore
// has written all files, and before WAL is fetched.
func newGates(t *testing.T, o cluster.Options) (gates, cluster.Options) {
	t.Helper()
	g := gates{pgtest.Dir(t)}
	for name, text := range map[string]string{
		"pgbackrest": fmt.Sprintf(`PATH=${PATH#*:}
case " $* " in
*" restore "*) pgbackrest "$@" || exit; %s ;;
*" archive-get "*) %s; exec pgbackrest "$@" ;;
*) exec pgbackrest "$@" ;;
esac`, g.script("files"), g.script("replay")),
		"before_stop": g.script("stop"),
		"pre_promote": g.script("promote"),
	} {
		if err := pgtest.WriteProgram(filepath.Join(g.dir, name), []byte("#!/bin/sh\n"+text+"\n")); err != nil {
			t.Fatal(err)
		}
	}
	o.Env = func(string) []string { return []string{"PATH=" + g.dir + ":" + os.Getenv("PATH")} }
	o.Config = func(_ string, config map[string]any) {
		section := config["postgresql"].(map[string]any)
		section["before_stop"], section["pre_promote"] = filepath.Join(g.dir, "before_stop"), filepath.Join(g.dir, "pre_promote")
	}
	return g, o
}

func closeGates(s *harness.Scenario, g gates, names ...string) {
	for _, name := range names {
		s.Must(os.RemoveAll(filepath.Join(g.dir, name+".reached")))
		s.Must(os.WriteFile(filepath.Join(g.dir, name), nil, 0o644))
	}
}

// killAt kills all processes of m once a gate has been reached, and opens the gate.
func killAt(s *harness.Scenario, g gates, name string, m *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "the step "+name, func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(g.dir, name+".reached"))
		return err == nil, fmt.Sprint(err)
	}))
	s.Must(m.Crash(s.Ctx))
	s.Must(os.Remove(filepath.Join(g.dir, name)))
}

// acceptInBackground runs pghactl restore accept, and returns a function that waits for its error. It uses the
// configuration file of a member that is not killed, because a process with that file counts as the member's.
func acceptInBackground(s *harness.Scenario, survivor *cluster.Member) (wait func() error) {
	done := make(chan error, 1)
	go func() {
		out, err := s.Cluster.Run(s.Options.Ctl, "-c", survivor.ConfigFile(), "restore", "accept", "--force")
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		done <- err
	}()
	return func() error { return <-done }
}

func TestBackup_RestoreSurvivesKillAtEachStep(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// The store must stay available while two hosts are down.
	g, o := newGates(t, cluster.Options{Etcd: cluster.EtcdExternal, TTL: expiringTTL})
	s := newRestoreScenario(t, o)
	primary := s.WaitStable()
	member, other := s.Others(primary)[0], s.Others(primary)[1]
	s.SQL(primary, "INSERT INTO orders VALUES (1)")
	target := serverTime(s.Scenario, primary)
	s.SQL(primary, "INSERT INTO orders VALUES (2)")

	// Abandoned halfway, the partly restored data must be replaced and never started.
	closeGates(s.Scenario, g, "files")
	restore(s.Scenario, "--to-time", target, "--member", member.Name, "--no-wait")
	killAt(s.Scenario, g, "files", member)
	restore(s.Scenario, "abandon")
	s.Must(member.PowerOn(s.Ctx))
	waitOrders(s.Scenario, "1 2")

	steps := []string{"stop", "files", "replay"}
	closeGates(s.Scenario, g, steps...)
	restore(s.Scenario, "--to-time", target, "--member", member.Name, "--no-wait")
	for _, step := range steps {
		killAt(s.Scenario, g, step, member)
		closeGates(s.Scenario, g, steps[slices.Index(steps, step)+1:]...)
		s.Must(member.PowerOn(s.Ctx))
	}
	checkOrders(s.Scenario, s.WaitRestore(election.RestoreReady), "1")
	s.Must(member.Crash(s.Ctx))
	s.Must(member.PowerOn(s.Ctx))
	waitValue(s.Scenario, member, "SELECT pg_get_wal_replay_pause_state()", "paused")
	checkOrders(s.Scenario, s.WaitRestore(election.RestoreReady), "1")
	checkOrders(s.Scenario, primary, "1 2")

	// The old leader dies while it steps down. Either outcome is valid, and the command must report it.
	closeGates(s.Scenario, g, "stop", "promote")
	wait := acceptInBackground(s.Scenario, other)
	killAt(s.Scenario, g, "stop", primary)
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a new leader", func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(g.dir, "promote.reached"))
		return err == nil, fmt.Sprint(err)
	}))
	if s.RestoreStatus().Phase != election.RestoreAccepted {
		s.Must(os.Remove(filepath.Join(g.dir, "promote")))
		if err := wait(); err == nil || !strings.Contains(err.Error(), "nothing was discarded") {
			t.Fatalf("got %v from an acceptance that a failover has voided", err)
		}
		s.WaitLonePrimary(other)
		checkOrders(s.Scenario, other, "1 2")
		closeGates(s.Scenario, g, "promote")
		wait = acceptInBackground(s.Scenario, other)
	}

	// The restored member dies with the leader key, before its promotion. The others must not bring the old data back.
	killAt(s.Scenario, g, "promote", member)
	s.Must(primary.PowerOn(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, other.Name+" to be ineligible", func(ctx context.Context) (bool, string) {
		why := other.Why(ctx)
		return strings.Contains(why, "may have discarded commits"), why
	}))
	s.Must(member.PowerOn(s.Ctx))
	s.Must(wait())
	if got := waitOrders(s.Scenario, "1"); got != member {
		t.Errorf("got primary %s, want the restored member %s", got.Name, member.Name)
	}
}
