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
func (s *story) standStill(primary *cluster.Member, w *cluster.Writer) (begin time.Duration) {
	s.Helper()
	all := append(s.Others(primary), primary)
	begin = cluster.Mono()
	for _, m := range all {
		if m == primary {
			// Write more WAL than the socket buffers of the frozen standbys can hold.
			_, err := m.SQL(s.ctx, "SELECT count(pg_logical_emit_message(true, 'test', repeat('x', 8000))) FROM generate_series(1, 4000)")
			s.ok(err)
			s.ok(w.WaitAcks(s.ctx, 10, noticeTime))
		}
		s.ok(m.Freeze(s.ctx, cluster.Node))
	}
	for _, e := range s.Etcd.Members {
		s.ok(e.Freeze(s.ctx))
	}
	s.ok(s.Holds(s.ctx, s.Options.TTL+4*time.Second, "all members stay frozen", func(context.Context) (bool, string) {
		return !slices.ContainsFunc(all, func(m *cluster.Member) bool { return !m.Frozen() }), "a member is running"
	}))
	for _, m := range all {
		s.ok(m.Thaw(s.ctx))
	}
	for _, e := range s.Etcd.Members {
		s.ok(e.Thaw(s.ctx))
	}
	return begin
}

// dataIncarnation returns the ID of the member's data directory, which changes after a rewind or a clone.
func (s *story) copyOf(m *cluster.Member) string {
	s.Helper()
	a, err := m.HTTP(s.ctx, http.MethodGet, "/patroni", nil)
	s.ok(err)
	var body struct {
		Pgha struct {
			Copy string `json:"data_incarnation"`
		} `json:"pgha"`
	}
	s.ok(json.Unmarshal([]byte(a.Body), &body))
	if body.Pgha.Copy == "" {
		s.Fatalf("%s reports no data_incarnation: %s", m.Name, a.Body)
	}
	return body.Pgha.Copy
}

func TestSuspend_WholeCluster(t *testing.T) {
	t.Parallel()
	// The WAL written while the standbys are frozen exceeds the default maximum_lag_on_failover.
	s := begin(t, cluster.Options{HAProxy: true, DCS: map[string]any{"maximum_lag_on_failover": 1 << 30}})
	s.chapter("an asynchronous cluster loses nothing when all members return", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		copies := map[*cluster.Member]string{}
		for _, m := range s.Members {
			copies[m] = s.copyOf(m)
		}
		fault := s.standStill(primary, w)
		_, err := s.WaitPrimary(s.ctx, promoteTime)
		s.ok(err)
		s.judge(nothingLost, fault, w, nil)
		for m, was := range copies {
			if s.copyOf(m) != was {
				s.Errorf("%s was rewound or recloned\n%s", m.Name, s.Dump(s.ctx))
			}
		}
	})
	s.chapter("only the former leader is rewound when it is tagged nofailover", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		s.ok(primary.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nofailover": true} }))
		s.reload(primary)
		fault := s.standStill(primary, w)
		_, err := s.WaitPrimary(s.ctx, promoteTime, primary)
		s.ok(err)
		s.judge(tailLost, fault, w, nil)
		for _, m := range s.Others(primary) {
			// A standby may have to discard the few megabytes that were in its socket buffers when it resumed. The
			// former leader's diverged WAL is much larger.
			if lost := s.givenUp(m); lost > 16<<20 {
				s.Errorf("standby %s received %d bytes from the former leader and had to discard them\n%s", m.Name, lost, s.Dump(s.ctx))
			}
		}
	})
}

// A former primary must reject replication connections until its history has been compared with the leader's. A
// receiver that pgha does not manage, such as a WAL archiver or a Patroni standby, would otherwise stream WAL that the
// next leader does not have.
func TestRejoin_FormerPrimaryWithholdsWAL(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 4 * time.Second})
	primary := s.settle()
	others := s.Others(primary)
	s.ok(primary.Reconfigure(func(config map[string]any) { config["tags"] = map[string]any{"nofailover": true} }))
	for _, m := range others {
		s.ok(m.Stop(s.ctx))
	}
	s.ok(primary.PowerOff(s.ctx))
	s.ok(s.WaitFor(s.ctx, s.Options.TTL+noticeTime, "the leader key to expire", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader == "" && err == nil, fmt.Sprint(leader, err)
	}))
	s.ok(primary.PowerOn(s.ctx))
	answers := func(words string) {
		s.Helper()
		s.ok(s.WaitFor(s.ctx, promoteTime, "a replication connection to return: "+words, func(ctx context.Context) (bool, string) {
			out, err := exec.CommandContext(ctx, filepath.Join(postgresBin, "psql"), "-XAtc", "IDENTIFY_SYSTEM", primary.ReplicationDSN("archive")+"&replication=yes").CombinedOutput()
			return strings.Contains(string(out), words), fmt.Sprintf("%s: %v", out, err)
		}))
	}
	answers("rejects replication connection")
	for _, m := range others {
		s.ok(m.Start())
	}
	if now := s.settle(); now == primary {
		s.Errorf("%s is the leader despite nofailover", now.Name)
	}
	answers(s.sql(primary, "SELECT system_identifier FROM pg_control_system()"))
}

// lostBytes returns the largest amount of diverged WAL that the member has logged.
func (s *story) givenUp(m *cluster.Member) (most int) {
	s.Helper()
	log, err := os.ReadFile(m.LogFile())
	s.ok(err)
	for _, found := range regexp.MustCompile(`"lost_bytes": (\d+)`).FindAllStringSubmatch(string(log), -1) {
		n, err := strconv.Atoi(found[1])
		s.ok(err)
		most = max(most, n)
	}
	return most
}
