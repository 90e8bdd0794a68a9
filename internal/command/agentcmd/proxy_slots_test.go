package agentcmd

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/deploy/haproxy"
	"github.com/pgha/pgha/internal/config"
)

func TestProxySlots_SaveAbsentMembersToo(t *testing.T) {
	s := newProxySlots(newAddressSyncer("", zaptest.NewLogger(t)), []string{"db1:5432"})
	s.file = filepath.Join(t.TempDir(), "members")
	if err := errors.Join(s.assign([]string{"10.0.0.4:5432"}), s.save()); err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(config.ReadAddresses(s.file), " "); got != "10.0.0.4:5432 db1:5432" {
		t.Errorf("saved %q", got)
	}
}

func TestProxySlots_RouteOnlyToCheckedMembers(t *testing.T) {
	at := fakeMembers(t, "127.0.0.2", "127.0.0.3")
	at[1].serve() // the agent of the other one never responds
	unchecked, primary := at[0].sql.Addr().String(), at[1].sql.Addr().String()
	socket := shortPath(t)
	dir := filepath.Dir(socket)
	s := newProxySlots(newAddressSyncer(dir+"/haproxy.sock", zaptest.NewLogger(t)), []string{unchecked})
	path, err := haproxy.Write(dir, haproxy.Setup{
		Quiet:   true,
		Primary: "unix@" + socket, Replicas: "unix@" + socket + "2", Servers: s.servers(at[0].agent.Addr().(*net.TCPAddr).Port),
	})
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("haproxy", "-db", "-f", path)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	report := func(times int, members ...string) {
		t.Helper()
		for range times {
			if err := s.assign(members); err != nil {
				t.Fatal(err)
			}
		}
		for deadline := time.Now().Add(time.Minute); s.apply(t.Context()) != nil; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal(s.apply(t.Context()))
			}
		}
	}
	expectStatus := func(slot int, want string) {
		t.Helper()
		all, err := s.syncer.execute(t.Context(), "show stat")
		_, rest, _ := strings.Cut(all, "\nprimary,"+slotName(slot))
		if line, _, _ := strings.Cut(rest, "\n"); !strings.Contains(line, ","+want+",") {
			t.Fatalf("slot %d is not %s: %s (%v)", slot, want, line, err)
		}
	}
	expectRoute := func() {
		t.Helper()
		conn, err := net.Dial("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		if got, err := io.ReadAll(conn); string(got) != primary {
			t.Fatalf("the route leads to %q (%v), want %s", got, err, primary)
		}
	}

	report(1, unchecked)
	expectStatus(0, "DOWN")
	report(1, unchecked, primary)
	expectRoute()
	report(retireAfter, unchecked)
	expectRoute()
	report(1, unchecked)
	expectStatus(1, "MAINT")
	report(1, unchecked, primary)
	expectRoute()
}

func TestProxySlots_ReplacedSeedIsNotRoutedTo(t *testing.T) {
	s := newProxySlots(newAddressSyncer("", zaptest.NewLogger(t)), []string{"kept:5432", "new:5432", "replaced:5432"})
	file := filepath.Join(t.TempDir(), "members")
	if s.restore(file); s.slots[2].member != "replaced:5432" {
		t.Errorf("the first start has the slots %v", s.slots)
	}
	if err := config.SaveAddresses(file, []string{"kept:5432", "new:5432"}); err != nil {
		t.Fatal(err)
	}
	if s.restore(file); s.slots[1].member != "new:5432" || s.slots[2].member != "" {
		t.Errorf("a later start has the slots %v", s.slots)
	}
}

func TestProxySlots_LeaveAgentWithoutLeader(t *testing.T) {
	agent := func(host, role string) string {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, `{"scope":"main","members":[{"role":%q,"host":%q,"port":5432,"api_url":"http://%s/"}]}`,
				role, host, r.Host)
		}))
		t.Cleanup(server.Close)
		return server.Listener.Addr().String()
	}
	superseded, current := agent("old", "replica"), agent("new", "leader")
	poller, err := newClusterPoller("http://"+superseded, "main", "", "")
	if err != nil {
		t.Fatal(err)
	}
	poller.known = []string{superseded, current}
	s := newProxySlots(newAddressSyncer("", zaptest.NewLogger(t)), []string{"new:5432"})
	for range 50 {
		if err := s.poll(t.Context(), poller); err != nil || s.slots[0].absent > 0 || s.slots[1].member != "" {
			t.Fatalf("got the slots %v, and the error %v", s.slots, err)
		}
	}
	if poller.preferred != current {
		t.Error("the proxy still asks the agent without a leader")
	}
}
