//go:build integration

package health

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRejoin_RewindRetriedOnlyWhenUseful checks that the agent waits for pg_rewind while it can still succeed, and
// clones otherwise.
func TestRejoin_RewindRetriedOnlyWhenUseful(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := harness.DivergingOptions()
	o.Config = harness.AddRewindRole
	o.Parameters["log_checkpoints"] = "on"
	s := harness.New(t, o)
	s.Step("pg_rewind waits for a slow first checkpoint on the leader", func(s *harness.Scenario) {
		// A checkpoint waits at its first log message. Since version 19, a stopped checkpointer would block the promotion.
		var releases []func()
		for _, m := range s.Others(s.WaitStable()) {
			releases = append(releases, s.DelayCheckpointer(m, "write", 10*time.Minute))
		}
		l := s.Diverge()
		s.Must(l.Old.PowerOn(s.Ctx))
		s.Must(s.WaitLog(s.Ctx, l.Old, harness.ShortTimeout, "first checkpoint"))
		s.Must(s.Holds(s.Ctx, 5*time.Second, "no rewind or clone starts before the checkpoint", func(context.Context) (bool, string) {
			return !l.Old.Reported(cluster.JobStarted("rewind")) && !l.Old.Reported(cluster.JobStarted("clone")), "a job was started"
		}))
		for _, release := range releases {
			release()
		}
		s.WaitStable()
		s.CheckRejoined(l)
		if !l.Old.Reported(cluster.JobCompleted("rewind")) || l.Old.Reported(cluster.JobStarted("clone")) {
			s.Errorf("%s did not rejoin with pg_rewind only\n%s", l.Old.Name, s.Dump(s.Ctx))
		}
	})
	s.Step("the superuser is used while the rewind role has no free connection", func(s *harness.Scenario) {
		l := s.Diverge()
		s.SQL(l.Successor, "ALTER ROLE rewinder CONNECTION LIMIT 0") // the same SQLSTATE as max_connections
		s.Must(l.Old.PowerOn(s.Ctx))
		s.WaitStable()
		s.CheckRejoined(l)
		if !l.Old.Logged("running pg_rewind as the superuser") || !l.Old.Reported(cluster.JobCompleted("rewind")) {
			s.Errorf("%s was not rewound as the superuser\n%s", l.Old.Name, s.Dump(s.Ctx))
		}
		s.SQL(l.Successor, "ALTER ROLE rewinder CONNECTION LIMIT -1")
	})
	s.Step("a missing privilege leads to a clone", func(s *harness.Scenario) {
		l := s.Diverge()
		_, err := l.Successor.SQLOnce(s.Ctx, "REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder")
		s.Must(err)
		s.Must(l.Old.PowerOn(s.Ctx))
		s.WaitStable()
		s.CheckRejoined(l)
		if !l.Old.Reported(cluster.JobFailed("rewind").With("permission denied")) || !l.Old.Reported(cluster.JobCompleted("clone")) {
			s.Errorf("%s was not cloned after pg_rewind was denied permission", l.Old.Name)
		}
	})
}

// TestShutdown_DoesNotWaitForArchiver simulates `systemctl stop` or a reboot. No write is possible after the shutdown
// checkpoint, so a slow archiver must not delay the handover.
func TestShutdown_DoesNotWaitForArchiver(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "archive")
	set, hold := harness.ArchiveTo(t, archive), archive+".hold"
	set["archive_command"] = "while test -e " + hold + "; do sleep 0.1; done"
	maps.Copy(set, harness.LongReplicationTimeouts()) // a disconnected standby could not receive the remaining WAL
	// With quorum commit, the stalled standbys would leave the synchronous set and could not take over.
	s := harness.New(t, cluster.Options{HAProxy: true, Mode: cluster.Asynchronous, Parameters: set})
	s.Step("lagging", func(s *harness.Scenario) { stopWithHungArchiver(s, hold, false) })
	s.Step("unresponsive", func(s *harness.Scenario) { stopWithHungArchiver(s, hold, true) })
}

// stopWithHungArchiver stops a leader whose standbys lag. If unresponsive is true, it first waits until the leader no
// longer counts them as connected.
func stopWithHungArchiver(s *harness.Scenario, hold string, unresponsive bool) {
	primary := s.WaitStable()
	w, witness, start := s.NewWriter(cluster.WriterOptions{}), s.NewWitness(), cluster.Mono()
	s.Must(os.WriteFile(hold, nil, 0o600))

	// The standbys lag by the rest of the segment when the shutdown begins.
	signalReceivers := func(sig unix.Signal) {
		for _, m := range s.Others(primary) {
			s.Must(s.ServerProcess(m, "walreceiver").Signal(sig))
		}
	}
	signalReceivers(unix.SIGSTOP)
	s.SQL(primary, "SELECT pg_switch_wal()")
	s.SQL(primary, "SELECT pg_create_restore_point('lag')")
	switched := s.SQL(primary, "SELECT pg_switch_wal() - '0/0'")
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the leader to observe the lag", func(ctx context.Context) (bool, string) {
		status, err := s.Get(ctx, "status")
		s.Must(err)
		return s.SQL(primary, "SELECT ('"+status+"'::json->>'optime')::numeric >= "+switched) == "t", status
	}))
	if unresponsive {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the leader to ignore its standbys", func(ctx context.Context) (bool, string) {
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
	go func() { stopped <- primary.Stop(s.Ctx) }()
	s.Must(s.WaitEvent(s.Ctx, primary, harness.ShortTimeout, cluster.Rule("stop.server")))
	signalReceivers(unix.SIGCONT)
	s.Must(<-stopped)
	s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
	s.CheckShortOutage(w, fault)
	if left, err := primary.Processes(cluster.Server); err != nil || len(left) > 0 {
		s.Errorf("PostgreSQL is still running: %v, %v", left, err)
	}
	s.Must(os.Remove(hold))
	s.Must(primary.Start())
	s.CheckLedger(harness.NoLoss, start, w, witness)
}

// TestProblems_UnwritableLeader checks that `pghactl list` does not show a leader as running while it cannot accept
// writes.
func TestProblems_UnwritableLeader(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const small = 400 << 20
	s := harness.New(t, cluster.Options{Volumes: map[string]int64{"a": small, "b": small, "c": small}})
	leader := s.WaitStable()
	var free func() error
	for _, c := range []struct {
		name, want string
		begin, end func()
	}{
		{
			"sessions are read-only", "default_transaction_read_only is on",
			func() { s.Patch(harness.Parameters(map[string]any{"default_transaction_read_only": "on"})) },
			func() { s.Patch(harness.Parameters(map[string]any{"default_transaction_read_only": nil})) },
		},
		{
			"the disk is full", "is full",
			func() {
				var err error
				free, err = leader.FillVolume()
				s.Must(err)
			},
			func() { s.Must(free()) },
		},
		{
			"PostgreSQL hangs", "the postmaster hangs",
			func() {
				s.SetStallTimeout(0) // a failover would end the state that the test waits for
				s.Must(leader.Freeze(s.Ctx, cluster.Server))
			},
			func() { s.Must(leader.Thaw(s.Ctx)) },
		},
	} {
		s.T.Run(c.name, func(t *testing.T) {
			part := &harness.Scenario{T: t, Cluster: s.Cluster, Ctx: t.Context()}
			row := func(out string) string {
				for line := range strings.SplitSeq(out, "\n") {
					if strings.Contains(line, "Leader") {
						return line
					}
				}
				return ""
			}
			c.begin()
			part.Must(s.WaitFor(part.Ctx, harness.RecoveryTimeout, "pghactl list to report the problem",
				func(context.Context) (bool, string) {
					out, err := s.Pghactl("list")
					return err == nil && strings.Contains(row(out), "takes no writes") &&
						strings.Contains(strings.Join(strings.Fields(out), " "), c.want), out
				}))
			c.end()
			part.Must(s.WaitFor(part.Ctx, harness.RecoveryTimeout, "pghactl list to show the leader as running",
				func(context.Context) (bool, string) {
					out, err := s.Pghactl("list")
					return err == nil && strings.Contains(row(out), "running"), out
				}))
		})
	}
}
