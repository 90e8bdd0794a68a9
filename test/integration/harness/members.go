//go:build integration

package harness

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

func (s *Scenario) WaitEtcdExit(e *cluster.EtcdMember) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "the exit of etcd member "+e.Name, func(context.Context) (bool, string) {
		running, err := e.Runs()
		return err == nil && !running, fmt.Sprint("running: ", running, ", error: ", err)
	}))
}

// CheckUndisturbed checks that the primary keeps its role for d and continues to accept writes.
func (s *Scenario) CheckUndisturbed(w *cluster.Writer, primary *cluster.Member, fault, d time.Duration) {
	s.Helper()
	s.CheckStaysPrimary(primary, d)
	s.Must(w.WaitAcks(s.Ctx, 20, ShortTimeout))
	s.CheckSameServer(w, fault)
}

// MostAdvanced returns the standby that has received the most WAL, or the last such standby in a tie. With synchronous
// replication the vote elects this standby regardless of the requested candidate, because it may hold the only copy of
// a committed row.
func (s *Scenario) MostAdvanced(standbys []*cluster.Member) (best *cluster.Member) {
	s.Helper()
	limit := int64(-1)
	for _, m := range standbys {
		text, err := m.SQLOnce(s.Ctx, "SELECT (pg_last_wal_receive_lsn() - '0/0')::bigint")
		s.Must(err)
		received, err := strconv.ParseInt(text, 10, 64)
		s.Must(err)
		if received >= limit {
			best, limit = m, received
		}
	}
	return best
}

// CheckNetAdmin checks whether the member's processes of the given kind have CAP_NET_ADMIN. It inspects at least one
// process.
func (s *Scenario) CheckNetAdmin(m *cluster.Member, kind cluster.Kind, want bool) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, fmt.Sprintf("a running %s process on %s", kind, m.Name),
		func(context.Context) (bool, string) {
			found, err := m.Processes(kind)
			inspected := 0
			for _, p := range found {
				got, err := hasNetAdmin(p)
				if !p.Alive() {
					continue // a short-lived backend may have exited, taking its /proc files with it
				}
				inspected++
				if err != nil || got != want {
					s.Errorf("%s of %s: has CAP_NET_ADMIN: %v, %v", kind, m.Name, got, err)
				}
			}
			return inspected > 0, fmt.Sprint(found, err)
		}))
}

// hasNetAdmin reports whether any thread of the process has CAP_NET_ADMIN or can acquire it.
func hasNetAdmin(p cluster.Process) (bool, error) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", p.PID))
	var all uint64
	read := 0
	for _, status := range threads {
		content, _ := os.ReadFile(status) // the thread may have exited
		for line := range strings.Lines(string(content)) {
			name, value, _ := strings.Cut(line, ":")
			if name == "CapPrm" || name == "CapInh" || name == "CapAmb" {
				bits, parseErr := strconv.ParseUint(strings.TrimSpace(value), 16, 64)
				err = errors.Join(err, parseErr)
				all |= bits
				read++
			}
		}
	}
	if read == 0 {
		err = errors.Join(err, fmt.Errorf("no capability sets found for process %d", p.PID))
	}
	return all&(1<<unix.CAP_NET_ADMIN) != 0, err
}

// SwitchTo performs a switchover under write load, through the REST API that Patroni and pgha share. If candidate is
// nil, the leader chooses one.
func (s *Scenario) SwitchTo(candidate *cluster.Member) {
	s.Helper()
	old := s.WaitStable()
	w := s.NewWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	request := map[string]any{"leader": old.Name}
	if candidate != nil {
		request["candidate"] = candidate.Name
		s.WaitPublishedRunning(candidate)
	}
	s.Post("/switchover", request, http.StatusOK, "witched over")
	successor, err := s.WaitPrimary(s.Ctx, RecoveryTimeout, old)
	s.Must(err)
	if candidate == nil {
		candidate = successor
	}
	s.WaitWritesOn(w, candidate)
	// Waiting for a Patroni lease to expire would take longer than the TTL.
	if got := s.Outage(w, fault); got > s.Options.TTL {
		s.Errorf("writes were blocked for %s with a TTL of %s: the switchover waited for the lease to expire", got,
			s.Options.TTL)
	}
	s.CheckLedger(NoLoss, fault, w, nil)
}

// WaitPublishedRunning waits until the member key reports the state running. Patroni updates the key in its next loop
// and is rejected as a candidate until then.
func (s *Scenario) WaitPublishedRunning(m *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, RecoveryTimeout, m.Name+" to publish the state running", func(ctx context.Context) (bool, string) {
		text, err := s.Get(ctx, "members/"+m.Name)
		return err == nil && regexp.MustCompile(`"state": ?"running"`).MatchString(text), fmt.Sprint(text, err)
	}))
}

// Standby waits for a healthy cluster and returns one of its standbys.
func (s *Scenario) Standby() *cluster.Member {
	s.Helper()
	return s.Others(s.WaitStable())[0]
}

// CheckOthersHealthy checks that the remaining members form a primary with a streaming standby.
func (s *Scenario) CheckOthersHealthy(faulty *cluster.Member) {
	s.Helper()
	primary, err := s.WaitHealthy(s.Ctx, len(s.Members)-2, RecoveryTimeout)
	s.Must(err)
	if primary == faulty {
		s.Errorf("the faulty member %s is the primary", faulty.Name)
	}
}

// WaitStandbyLeader waits until there is one standby leader and all running members have the given number of rows. It
// fails the test if a member reports itself as primary.
func (s *Scenario) WaitStandbyLeader(running, rows int) (leader *cluster.Member) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, BootTimeout, "a standby leader", func(ctx context.Context) (bool, string) {
		leader = nil
		var seen []string
		ready, leaders := 0, 0
		for _, m := range s.Members {
			if !m.Running() {
				continue
			}
			lead, writes := m.Code(ctx, "/standby-leader"), m.Code(ctx, "/primary")
			has, _ := m.SQL(ctx, "SELECT count(*) || ' ' || pg_is_in_recovery() FROM copied")
			seen = append(seen, fmt.Sprintf("%s: %d %d %q", m.Name, lead, writes, has))
			if writes == 200 {
				s.Fatalf("a member of a standby cluster reports itself as primary: %s", seen)
			}
			if lead == 200 {
				leader = m
				leaders++
			}
			if has == fmt.Sprint(rows, " true") {
				ready++
			}
		}
		list, err := s.List(ctx)
		listed := slices.ContainsFunc(list, func(m cluster.ListedMember) bool {
			return leader != nil && m.Role == "standby_leader" && m.Name == leader.Name
		})
		return leaders == 1 && ready == running && listed && len(list) >= running, fmt.Sprint(seen, list, err)
	}))
	return leader
}

func (s *Scenario) WaitStandIns(m *cluster.Member, want int) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, fmt.Sprint(want, " stand-ins"), func(context.Context) (bool, string) {
		found, err := m.Processes(cluster.StandIn)
		return err == nil && len(found) == want, fmt.Sprint(len(found), err)
	}))
}

// Health returns the status of a health check, whichever process responds, or 0 if there is no response.
func (s *Scenario) Health(m *cluster.Member, path string) int {
	client := http.Client{Timeout: ShortTimeout, Transport: &http.Transport{DialContext: s.Dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://" + m.API() + path)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

func (s *Scenario) CheckHealth(m *cluster.Member, path string, want int) {
	s.Helper()
	if got := s.Health(m, path); got != want {
		s.Errorf("%s of %s returns %d, want %d", path, m.Name, got, want)
	}
}
