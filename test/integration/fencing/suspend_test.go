//go:build integration

package fencing

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// suspendCluster freezes the standbys, the primary and etcd, in that order, for longer than the TTL, as when a laptop
// or a group of virtual machines is suspended. It then resumes all but the primary, which alone has the last
// acknowledged commits. It returns the time at which the fault began.
func suspendCluster(s *harness.Scenario, primary *cluster.Member, w *cluster.Writer) (begin time.Duration) {
	s.Helper()
	all := append(s.Others(primary), primary)
	begin = cluster.Mono()
	for _, m := range all {
		if m == primary {
			// Write more WAL than the socket buffers of the frozen standbys can hold.
			_, err := m.SQLOnce(s.Ctx, "SELECT count(pg_logical_emit_message(true, 'test', repeat('x', 8000))) FROM generate_series(1, 4000)")
			s.Must(err)
			s.Must(w.WaitAcks(s.Ctx, 10, harness.ShortTimeout))
		}
		s.Must(m.Freeze(s.Ctx, harness.AllButEtcd))
	}
	for _, e := range s.Etcd.Members {
		s.Must(e.Freeze(s.Ctx))
	}
	s.Must(s.Holds(s.Ctx, s.Options.TTL+4*time.Second, "all members stay frozen", func(context.Context) (bool, string) {
		return !slices.ContainsFunc(all, func(m *cluster.Member) bool { return !m.Frozen() }), "a member is running"
	}))
	for _, m := range s.Others(primary) {
		s.Must(m.Thaw(s.Ctx))
	}
	for _, e := range s.Etcd.Members {
		s.Must(e.Thaw(s.Ctx))
	}
	// Hosts do not resume at the same moment. The primary returns last, after the standbys have probed it in vain.
	s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader != primary.Name && err == nil, fmt.Sprint(leader, err)
	}))
	s.Must(s.Holds(s.Ctx, time.Second, "the standbys wait for the primary", func(ctx context.Context) (bool, string) {
		leader, _ := s.Get(ctx, "leader")
		return leader == "", leader + " is the leader"
	}))
	return begin
}

// holdRecovery makes the next recovery of a frozen member last until finish is called. It replaces a file that the
// startup process reads with a named pipe.
func holdRecovery(s *harness.Scenario, m *cluster.Member) (finish func()) {
	s.Helper()
	path := filepath.Join(m.DataDir(), "pg_logical", "replorigin_checkpoint")
	kept := filepath.Join(m.DataDir(), "replorigin_checkpoint.kept")
	content, err := os.ReadFile(path)
	s.Must(err)
	s.Must(os.Rename(path, kept))
	s.Must(unix.Mkfifo(path, 0o644))
	return func() {
		pipe, err := os.OpenFile(path, os.O_WRONLY|unix.O_NONBLOCK, 0) // fails unless the startup process is waiting
		s.Must(err)
		s.Must(os.Rename(kept, path))
		_, err = pipe.Write(content)
		s.Must(errors.Join(err, pipe.Close()))
	}
}

// dataIncarnation returns the ID of the member's data directory, which changes after a rewind or a clone.
func dataIncarnation(s *harness.Scenario, m *cluster.Member) string {
	s.Helper()
	a, err := m.HTTP(s.Ctx, http.MethodGet, "/patroni", nil)
	s.Must(err)
	var body struct {
		Pgha struct {
			Incarnation string `json:"data_incarnation"`
		} `json:"pgha"`
	}
	s.Must(json.Unmarshal([]byte(a.Body), &body))
	if body.Pgha.Incarnation == "" {
		s.Fatalf("%s reports no data_incarnation: %s", m.Name, a.Body)
	}
	return body.Pgha.Incarnation
}

func TestSuspend_WholeCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		HAProxy: true,
		Mode:    cluster.Asynchronous, // the primary must acknowledge commits that no standby has
		TTL:     8 * time.Second,      // the suspension outlasts the lease
		// The WAL written while the standbys are frozen exceeds the default.
		DCS: map[string]any{"maximum_lag_on_failover": 1 << 30},
	})
	s.Step("an asynchronous cluster loses nothing when all members return", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		primary := s.WaitStable()
		copies := map[*cluster.Member]string{}
		for _, m := range s.Members {
			copies[m] = dataIncarnation(s, m)
		}
		fault := suspendCluster(s, primary, w)
		finishRecovery := holdRecovery(s, primary)
		s.Must(primary.Thaw(s.Ctx))
		s.Must(s.Holds(s.Ctx, s.Options.TTL+2*time.Second, "the standbys wait for its crash recovery",
			func(ctx context.Context) (bool, string) {
				leader, _ := s.Get(ctx, "leader")
				return leader == "", leader + " is the leader"
			}))
		finishRecovery()
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout)
		s.Must(err)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
		for m, was := range copies {
			if dataIncarnation(s, m) != was {
				s.Errorf("%s was rewound or recloned\n%s", m.Name, s.Dump(s.Ctx))
			}
		}
	})
	s.Step("only the former leader is rewound when it is tagged nofailover", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		primary := s.WaitStable()
		s.Must(primary.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nofailover": true} }))
		s.Reload(primary)
		fault := suspendCluster(s, primary, w)
		s.Must(primary.Thaw(s.Ctx))
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
		s.Must(err)
		s.CheckLedger(harness.TailLoss, fault, w, nil)
		for _, m := range s.Others(primary) {
			// A standby may have to discard the few megabytes that were in its socket buffers when it resumed. The
			// former leader's diverged WAL is much larger.
			if lost := lostBytes(s, m); lost > 16<<20 {
				s.Errorf("UNSAFE: standby %s received %d bytes from the former leader and had to discard them\n%s", m.Name,
					lost, s.Dump(s.Ctx))
			}
		}
	})
}

// A former primary must reject replication connections until its history has been compared with the leader's. A
// receiver that pgha does not manage, such as a WAL archiver or a Patroni standby, would otherwise stream WAL that the
// next leader does not have.
func TestRejoin_FormerPrimaryWithholdsWAL(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Mode: cluster.Asynchronous, // standbys that have left the quorum could not be promoted
		TTL:  8 * time.Second,      // the test waits for the lease to expire
	})
	primary := s.WaitStable()
	others := s.Others(primary)
	s.Must(primary.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nofailover": true} }))
	for _, m := range others {
		s.Must(m.Stop(s.Ctx))
	}
	s.Must(primary.Crash(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader == "" && err == nil, fmt.Sprint(leader, err)
	}))
	s.Must(primary.PowerOn(s.Ctx))
	waitResponse := func(want string) {
		s.Helper()
		s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a replication connection to return: "+want,
			func(ctx context.Context) (bool, string) {
				out, err := exec.CommandContext(ctx, filepath.Join(harness.PostgresBin, "psql"), "-XAtc", "IDENTIFY_SYSTEM",
					primary.ReplicationDSN("archive")+"&replication=yes").CombinedOutput()
				return strings.Contains(string(out), want), fmt.Sprintf("%s: %v", out, err)
			}))
	}
	waitResponse("rejects replication connection")
	for _, m := range others {
		s.Must(m.Start())
	}
	if now := s.WaitStable(); now == primary {
		s.Errorf("%s is the leader despite nofailover", now.Name)
	}
	waitResponse(s.SQL(primary, "SELECT system_identifier FROM pg_control_system()"))
}

// lostBytes returns the largest amount of diverged WAL that the member has logged.
func lostBytes(s *harness.Scenario, m *cluster.Member) (limit int) {
	s.Helper()
	log, err := os.ReadFile(m.LogFile())
	s.Must(err)
	for _, found := range regexp.MustCompile(`"lost_bytes": (\d+)`).FindAllStringSubmatch(string(log), -1) {
		n, err := strconv.Atoi(found[1])
		s.Must(err)
		limit = max(limit, n)
	}
	return limit
}
