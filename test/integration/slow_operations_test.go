//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/test/cluster"
)

// TestRejoin_RewindRetriedOnlyWhenUseful checks that the agent waits for pg_rewind while it can still succeed, and
// clones otherwise.
func TestRejoin_RewindRetriedOnlyWhenUseful(t *testing.T) {
	t.Parallel()
	o := divergingOptions()
	o.Config = addRewindRole
	o.Parameters["log_checkpoints"] = "on"
	s := newScenario(t, o)
	s.step("pg_rewind waits for a slow first checkpoint on the leader", func(s *scenario) {
		// A checkpoint waits at its first log message. Since version 19, a stopped checkpointer would block the promotion.
		var releases []func()
		for _, m := range s.Others(s.waitStable()) {
			releases = append(releases, s.delayCheckpointer(m, "write", 10*time.Minute))
		}
		l := s.diverge()
		s.must(l.old.PowerOn(s.ctx))
		s.must(s.WaitLog(s.ctx, l.old, shortTimeout, "first checkpoint"))
		s.must(s.Holds(s.ctx, 5*time.Second, "no rewind or clone starts before the checkpoint", func(context.Context) (bool, string) {
			return !l.old.Reported(cluster.JobStarted("rewind")) && !l.old.Reported(cluster.JobStarted("clone")), "a job was started"
		}))
		for _, release := range releases {
			release()
		}
		s.waitStable()
		s.checkRejoined(l)
		if !l.old.Reported(cluster.JobCompleted("rewind")) || l.old.Reported(cluster.JobStarted("clone")) {
			s.Errorf("%s did not rejoin with pg_rewind only\n%s", l.old.Name, s.Dump(s.ctx))
		}
	})
	s.step("the superuser is used while the rewind role has no free connection", func(s *scenario) {
		l := s.diverge()
		s.sql(l.successor, "ALTER ROLE rewinder CONNECTION LIMIT 0") // the same SQLSTATE as max_connections
		s.must(l.old.PowerOn(s.ctx))
		s.waitStable()
		s.checkRejoined(l)
		if !l.old.Logged("running pg_rewind as the superuser") || !l.old.Reported(cluster.JobCompleted("rewind")) {
			s.Errorf("%s was not rewound as the superuser\n%s", l.old.Name, s.Dump(s.ctx))
		}
		s.sql(l.successor, "ALTER ROLE rewinder CONNECTION LIMIT -1")
	})
	s.step("a missing privilege leads to a clone", func(s *scenario) {
		l := s.diverge()
		_, err := l.successor.SQLOnce(s.ctx, "REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder")
		s.must(err)
		s.must(l.old.PowerOn(s.ctx))
		s.waitStable()
		s.checkRejoined(l)
		if !l.old.Reported(cluster.JobFailed("rewind").With("permission denied")) || !l.old.Reported(cluster.JobCompleted("clone")) {
			s.Errorf("%s was not cloned after pg_rewind was denied permission", l.old.Name)
		}
	})
}

// TestShutdown_DoesNotWaitForArchiver simulates `systemctl stop` or a reboot. No write is possible after the shutdown
// checkpoint, so a slow archiver must not delay the handover.
func TestShutdown_DoesNotWaitForArchiver(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	set, hold := archiveTo(t, archive), archive+".hold"
	set["archive_command"] = "while test -e " + hold + "; do sleep 0.1; done"
	maps.Copy(set, longReplicationTimeouts()) // a disconnected standby could not receive the remaining WAL
	// With quorum commit, the stalled standbys would leave the synchronous set and could not take over.
	s := newScenario(t, cluster.Options{HAProxy: true, Mode: cluster.Asynchronous, Parameters: set})
	s.step("lagging", func(s *scenario) { s.stopWithHungArchiver(hold, false) })
	s.step("unresponsive", func(s *scenario) { s.stopWithHungArchiver(hold, true) })
}

// stopWithHungArchiver stops a leader whose standbys lag. If unresponsive is true, it first waits until the leader no
// longer counts them as connected.
func (s *scenario) stopWithHungArchiver(hold string, unresponsive bool) {
	primary := s.waitStable()
	w, witness, start := s.startWriter(cluster.WriterOptions{}), s.startWitness(), cluster.Mono()
	s.must(os.WriteFile(hold, nil, 0o600))

	// The standbys lag by the rest of the segment when the shutdown begins.
	signalReceivers := func(sig unix.Signal) {
		for _, m := range s.Others(primary) {
			s.must(s.serverProcess(m, "walreceiver").Signal(sig))
		}
	}
	signalReceivers(unix.SIGSTOP)
	s.sql(primary, "SELECT pg_switch_wal()")
	s.sql(primary, "SELECT pg_create_restore_point('lag')")
	switched := s.sql(primary, "SELECT pg_switch_wal() - '0/0'")
	s.must(s.WaitFor(s.ctx, shortTimeout, "the leader to observe the lag", func(ctx context.Context) (bool, string) {
		status, err := s.Get(ctx, "status")
		s.must(err)
		return s.sql(primary, "SELECT ('"+status+"'::json->>'optime')::numeric >= "+switched) == "t", status
	}))
	if unresponsive {
		s.must(s.WaitFor(s.ctx, shortTimeout, "the leader to ignore its standbys", func(ctx context.Context) (bool, string) {
			response, err := primary.HTTP(ctx, http.MethodGet, doctor.Path, nil)
			if err != nil {
				return false, err.Error()
			}
			var facts doctor.Facts
			err = json.Unmarshal([]byte(response.Body), &facts)
			return err == nil && facts.View != nil && len(facts.View.Local.Walsenders) == 0, response.Body
		}))
	}
	fault := cluster.Mono()
	stopped := make(chan error, 1)
	go func() { stopped <- primary.Stop(s.ctx) }()
	s.must(s.WaitEvent(s.ctx, primary, shortTimeout, cluster.Rule("stop.server")))
	signalReceivers(unix.SIGCONT)
	s.must(<-stopped)
	s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
	s.checkShortOutage(w, fault)
	if left, err := primary.Processes(cluster.Server); err != nil || len(left) > 0 {
		s.Errorf("PostgreSQL is still running: %v, %v", left, err)
	}
	s.must(os.Remove(hold))
	s.must(primary.Start())
	s.verify(noLoss, start, w, witness)
}

// suspendWALReceiver checks that a WAL receiver that is blocked on disk I/O, and so receives no messages, keeps its
// connection.
func suspendWALReceiver(s *scenario) {
	primary := s.waitStable()
	standby := s.Others(primary)[0]
	before := s.serverProcess(standby, "walreceiver")
	for range 3 {
		// A receiver blocks while it writes a message. On an idle stream, half of its timeout may have passed already.
		written := s.sql(primary, "SELECT pg_logical_emit_message(true, 'x', 'y')")
		s.waitTrue(standby, "SELECT pg_last_wal_receive_lsn() >= '"+written+"'")
		s.must(before.Signal(unix.SIGSTOP))
		s.must(s.WaitFor(s.ctx, shortTimeout, "the WAL receiver to be suspended",
			func(context.Context) (bool, string) { return before.Stopped(), "still running" }))
		s.must(s.Holds(s.ctx, 3*time.Second, "the WAL receiver to be suspended",
			func(context.Context) (bool, string) { return before.Stopped(), "still running" }))
		s.must(before.Signal(unix.SIGCONT))
		s.waitStable()
	}
	if now := s.serverProcess(standby, "walreceiver"); now.PID != before.PID {
		s.Errorf("streaming was interrupted: WAL receiver PID %d → %d", before.PID, now.PID)
	}
}

// TestProblems_UnwritableLeader checks that `pghactl list` does not show a leader as running while it cannot accept
// writes.
func TestProblems_UnwritableLeader(t *testing.T) {
	t.Parallel()
	const small = 400 << 20
	s := newScenario(t, cluster.Options{Volumes: map[string]int64{"a": small, "b": small, "c": small}})
	leader := s.waitStable()
	var free func() error
	for _, c := range []struct {
		name, want string
		begin, end func()
	}{
		{
			"sessions are read-only", "default_transaction_read_only is on",
			func() { s.patch(parameters(map[string]any{"default_transaction_read_only": "on"})) },
			func() { s.patch(parameters(map[string]any{"default_transaction_read_only": nil})) },
		},
		{
			"the disk is full", "is full",
			func() {
				var err error
				free, err = leader.FillVolume()
				s.must(err)
			},
			func() { s.must(free()) },
		},
		{
			"PostgreSQL hangs", "the postmaster hangs",
			func() {
				s.setStallTimeout(0) // a failover would end the state that the test waits for
				s.must(leader.Freeze(s.ctx, cluster.Server))
			},
			func() { s.must(leader.Thaw(s.ctx)) },
		},
	} {
		s.T.Run(c.name, func(t *testing.T) {
			part := &scenario{T: t, Cluster: s.Cluster, ctx: t.Context()}
			row := func(out string) string {
				for line := range strings.SplitSeq(out, "\n") {
					if strings.Contains(line, "Leader") {
						return line
					}
				}
				return ""
			}
			c.begin()
			part.must(s.WaitFor(part.ctx, recoveryTimeout, "pghactl list to report the problem",
				func(context.Context) (bool, string) {
					out, err := s.Pghactl("list")
					return err == nil && strings.Contains(row(out), "takes no writes") &&
						strings.Contains(strings.Join(strings.Fields(out), " "), c.want), out
				}))
			c.end()
			part.must(s.WaitFor(part.ctx, recoveryTimeout, "pghactl list to show the leader as running",
				func(context.Context) (bool, string) {
					out, err := s.Pghactl("list")
					return err == nil && strings.Contains(row(out), "running"), out
				}))
		})
	}
}

// serverProcess finds a PostgreSQL process by its title, waiting until the process has set it.
func (s *scenario) serverProcess(m *cluster.Member, title string) (found cluster.Process) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the "+title+" of "+m.Name, func(context.Context) (bool, string) {
		all, err := m.Processes(cluster.Server)
		i := slices.IndexFunc(all, func(p cluster.Process) bool { return strings.Contains(strings.Join(p.Args, " "), title) })
		if i >= 0 {
			found = all[i]
		}
		return i >= 0, fmt.Sprint(all, err)
	}))
	return found
}
