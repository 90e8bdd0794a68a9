//go:build integration

package integration

import (
	"context"
	"encoding/json"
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

	"github.com/pgha/pgha/test/cluster"
)

// suspendCluster freezes the standbys, the primary and etcd, in that order, for longer than the TTL, and then resumes
// them all, as when a laptop or a group of virtual machines is suspended. The last acknowledged commits exist only on
// the primary. It returns the time at which the fault began.
func (s *scenario) suspendCluster(primary *cluster.Member, w *cluster.Writer) (begin time.Duration) {
	s.Helper()
	all := append(s.Others(primary), primary)
	begin = cluster.Mono()
	for _, m := range all {
		if m == primary {
			// Write more WAL than the socket buffers of the frozen standbys can hold.
			_, err := m.SQLOnce(s.ctx, "SELECT count(pg_logical_emit_message(true, 'test', repeat('x', 8000))) FROM generate_series(1, 4000)")
			s.must(err)
			s.must(w.WaitAcks(s.ctx, 10, shortTimeout))
		}
		s.must(m.Freeze(s.ctx, allButEtcd))
	}
	for _, e := range s.Etcd.Members {
		s.must(e.Freeze(s.ctx))
	}
	s.must(s.Holds(s.ctx, s.Options.TTL+4*time.Second, "all members stay frozen", func(context.Context) (bool, string) {
		return !slices.ContainsFunc(all, func(m *cluster.Member) bool { return !m.Frozen() }), "a member is running"
	}))
	for _, m := range s.Others(primary) {
		s.must(m.Thaw(s.ctx))
	}
	for _, e := range s.Etcd.Members {
		s.must(e.Thaw(s.ctx))
	}
	// Hosts do not resume at the same moment. The primary returns last, after the standbys have probed it in vain.
	s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader != primary.Name && err == nil, fmt.Sprint(leader, err)
	}))
	s.must(s.Holds(s.ctx, time.Second, "the standbys wait for the primary", func(ctx context.Context) (bool, string) {
		leader, _ := s.Get(ctx, "leader")
		return leader == "", leader + " is the leader"
	}))
	s.must(primary.Thaw(s.ctx))
	return begin
}

// dataIncarnation returns the ID of the member's data directory, which changes after a rewind or a clone.
func (s *scenario) dataIncarnation(m *cluster.Member) string {
	s.Helper()
	a, err := m.HTTP(s.ctx, http.MethodGet, "/patroni", nil)
	s.must(err)
	var body struct {
		Pgha struct {
			Incarnation string `json:"data_incarnation"`
		} `json:"pgha"`
	}
	s.must(json.Unmarshal([]byte(a.Body), &body))
	if body.Pgha.Incarnation == "" {
		s.Fatalf("%s reports no data_incarnation: %s", m.Name, a.Body)
	}
	return body.Pgha.Incarnation
}

func TestSuspend_WholeCluster(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		HAProxy: true,
		Mode:    cluster.Asynchronous, // the primary must acknowledge commits that no standby has
		TTL:     8 * time.Second,      // the suspension outlasts the lease
		// The WAL written while the standbys are frozen exceeds the default.
		DCS: map[string]any{"maximum_lag_on_failover": 1 << 30},
	})
	s.step("an asynchronous cluster loses nothing when all members return", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		copies := map[*cluster.Member]string{}
		for _, m := range s.Members {
			copies[m] = s.dataIncarnation(m)
		}
		fault := s.suspendCluster(primary, w)
		_, err := s.WaitPrimary(s.ctx, promoteTimeout)
		s.must(err)
		s.verify(noLoss, fault, w, nil)
		for m, was := range copies {
			if s.dataIncarnation(m) != was {
				s.Errorf("%s was rewound or recloned\n%s", m.Name, s.Dump(s.ctx))
			}
		}
	})
	s.step("only the former leader is rewound when it is tagged nofailover", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		s.must(primary.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nofailover": true} }))
		s.reload(primary)
		fault := s.suspendCluster(primary, w)
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, primary)
		s.must(err)
		s.verify(tailLoss, fault, w, nil)
		for _, m := range s.Others(primary) {
			// A standby may have to discard the few megabytes that were in its socket buffers when it resumed. The
			// former leader's diverged WAL is much larger.
			if lost := s.lostBytes(m); lost > 16<<20 {
				s.Errorf("standby %s received %d bytes from the former leader and had to discard them\n%s", m.Name,
					lost, s.Dump(s.ctx))
			}
		}
	})
}

// A former primary must reject replication connections until its history has been compared with the leader's. A
// receiver that pgha does not manage, such as a WAL archiver or a Patroni standby, would otherwise stream WAL that the
// next leader does not have.
func TestRejoin_FormerPrimaryWithholdsWAL(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Mode: cluster.Asynchronous, // standbys that have left the quorum could not be promoted
		TTL:  8 * time.Second,      // the test waits for the lease to expire
	})
	primary := s.waitStable()
	others := s.Others(primary)
	s.must(primary.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nofailover": true} }))
	for _, m := range others {
		s.must(m.Stop(s.ctx))
	}
	s.must(primary.Crash(s.ctx))
	s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader == "" && err == nil, fmt.Sprint(leader, err)
	}))
	s.must(primary.PowerOn(s.ctx))
	waitResponse := func(want string) {
		s.Helper()
		s.must(s.WaitFor(s.ctx, promoteTimeout, "a replication connection to return: "+want,
			func(ctx context.Context) (bool, string) {
				out, err := exec.CommandContext(ctx, filepath.Join(postgresBin, "psql"), "-XAtc", "IDENTIFY_SYSTEM",
					primary.ReplicationDSN("archive")+"&replication=yes").CombinedOutput()
				return strings.Contains(string(out), want), fmt.Sprintf("%s: %v", out, err)
			}))
	}
	waitResponse("rejects replication connection")
	for _, m := range others {
		s.must(m.Start())
	}
	if now := s.waitStable(); now == primary {
		s.Errorf("%s is the leader despite nofailover", now.Name)
	}
	waitResponse(s.sql(primary, "SELECT system_identifier FROM pg_control_system()"))
}

// lostBytes returns the largest amount of diverged WAL that the member has logged.
func (s *scenario) lostBytes(m *cluster.Member) (limit int) {
	s.Helper()
	log, err := os.ReadFile(m.LogFile())
	s.must(err)
	for _, found := range regexp.MustCompile(`"lost_bytes": (\d+)`).FindAllStringSubmatch(string(log), -1) {
		n, err := strconv.Atoi(found[1])
		s.must(err)
		limit = max(limit, n)
	}
	return limit
}
