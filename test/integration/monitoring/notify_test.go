//go:build integration && notifications

package monitoring

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/notify"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const (
	ntfyToken    = "tk_0123456789abcdefghijklmnopqrs"
	webhookToken = "webhook-token"
	// ntfyUser has a bcrypt hash of a password that the test does not use.
	ntfyUser = "pgha:$2a$10$dcp9wyqLp7EAiiVwrtrM/uy66Ath6HnXJBFTuB70pSeQhe.s343rS:admin"
)

// receivers is a real ntfy server that requires a token, a real Alertmanager, and a webhook.
type receivers struct {
	*harness.Scenario
	dir                string
	ntfy, alertmanager string // addresses
	webhook            *httptest.Server

	lock     sync.Mutex
	messages []notify.Message
}

func (r *receivers) address() string { return fmt.Sprint("127.0.0.1:", pgtest.FreePort(r.T)) }

func (r *receivers) file(name, content string) string {
	r.Helper()
	path := filepath.Join(r.dir, name)
	r.Must(os.WriteFile(path, []byte(content), 0o644))
	return path
}

// serve runs a program until the test ends, and waits until it accepts connections at address.
func (r *receivers) serve(address, program string, args ...string) {
	r.Helper()
	server := pgtest.Launch(r.T, program, args, os.Environ())
	r.Must(r.WaitFor(r.Ctx, harness.ShortTimeout, program+" to listen", func(ctx context.Context) (bool, string) {
		conn, err := r.Dial(ctx, "tcp", address)
		return err == nil && conn.Close() == nil, fmt.Sprint(err, server.Log())
	}))
}

func startReceivers(s *harness.Scenario) *receivers {
	r := &receivers{Scenario: s, dir: pgtest.Dir(s.T)}
	r.ntfy, r.alertmanager = r.address(), r.address()
	r.serve(r.ntfy, cmp.Or(os.Getenv("PGHA_NTFY"), "ntfy"), "serve", "--listen-http", r.ntfy, "--auth-file", filepath.Join(r.dir, "users.db"),
		"--visitor-request-limit-exempt-hosts", "127.0.0.1", // the test polls often
		"--auth-default-access", "deny-all", "--auth-users", ntfyUser, "--auth-tokens", "pgha:"+ntfyToken)
	r.serve(r.alertmanager, "prometheus-alertmanager", "--web.listen-address", r.alertmanager, "--cluster.listen-address=",
		"--storage.path", r.dir, "--config.file", r.file("alertmanager.yml", "route: {receiver: none}\nreceivers: [{name: none}]\n"))
	r.webhook = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		var m notify.Message
		if req.Header.Get("Authorization") != "Bearer "+webhookToken || json.NewDecoder(req.Body).Decode(&m) != nil {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		r.lock.Lock()
		defer r.lock.Unlock()
		r.messages = append(r.messages, m)
	}))
	s.Cleanup(r.webhook.Close)
	return r
}

func (r *receivers) get(url string) *json.Decoder {
	r.Helper()
	req, err := http.NewRequestWithContext(r.Ctx, http.MethodGet, url, nil)
	r.Must(err)
	req.Header.Set("Authorization", "Bearer "+ntfyToken)
	resp, err := http.DefaultClient.Do(req)
	r.Must(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	r.Must(err)
	return json.NewDecoder(strings.NewReader(string(body)))
}

// titles returns what each receiver has. For Alertmanager, that is the active alerts.
func (r *receivers) titles() (webhook, ntfy, alertmanager []string) {
	r.Helper()
	for lines := r.get("http://" + r.ntfy + "/databases/json?poll=1"); lines.More(); {
		var m struct{ Title string }
		r.Must(lines.Decode(&m))
		ntfy = append(ntfy, m.Title)
	}
	var alerts []struct{ Annotations struct{ Summary string } }
	r.Must(r.get("http://" + r.alertmanager + "/api/v2/alerts").Decode(&alerts))
	for _, a := range alerts {
		alertmanager = append(alertmanager, a.Annotations.Summary)
	}
	r.lock.Lock()
	defer r.lock.Unlock()
	for _, m := range r.messages {
		webhook = append(webhook, m.Title)
	}
	return webhook, ntfy, alertmanager
}

func countContaining(titles []string, text string) int {
	return len(slices.DeleteFunc(slices.Clone(titles), func(title string) bool { return !strings.Contains(title, text) }))
}

// waitMessage waits until the webhook and ntfy have one message with a text, and Alertmanager has the given number of
// active alerts with alertText.
func (r *receivers) waitMessage(text, alertText string, alerts int) {
	r.Helper()
	r.Must(r.WaitFor(r.Ctx, harness.RecoveryTimeout, text, func(context.Context) (bool, string) {
		webhook, ntfy, active := r.titles()
		return countContaining(webhook, text) == 1 && countContaining(ntfy, text) == 1 && countContaining(active, alertText) == alerts,
			fmt.Sprintf("webhook %q, ntfy %q, Alertmanager %q", webhook, ntfy, active)
	}))
}

func TestNotifications_ReachRealTargetsOnce(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{
		// A member counts as lost when its lease expires. The outage of the store must leave no primary.
		TTL: 8 * time.Second, NoFailsafe: true,
		Idle: true, Volumes: map[string]int64{"a": 512 << 20, "b": 512 << 20, "c": 512 << 20},
		Env: func(string) []string { return []string{"PGHA_NOTIFY_NTFY_TOKEN=" + ntfyToken} },
	})
	r := startReceivers(s)
	settings := map[string]any{
		"ntfy":         map[string]any{"url": "http://" + r.ntfy + "/databases"},
		"webhook":      map[string]any{"url": r.webhook.URL, "token_file": r.file("token", webhookToken+"\n")},
		"alertmanager": map[string]any{"url": "http://" + r.alertmanager},
	}
	s.Options.Config = func(_ string, c map[string]any) { cluster.Section(c, "pgha")["notify"] = settings }
	a, c := s.Member("a"), s.Member("c")
	for _, m := range s.Members {
		s.Must(m.WriteConfig())
		s.Must(m.Start())
		s.Must(s.WaitLog(s.Ctx, a, harness.RecoveryTimeout, "initialized a new cluster"))
		// A member that started before this could become the sender instead.
		s.Must(s.WaitLog(s.Ctx, a, harness.ShortTimeout, "now sends the cluster's notifications"))
	}
	s.WaitStable()
	out, err := s.Pghactl("notify", "--test")
	s.Must(err)
	t.Log("\n" + out)
	r.waitMessage("test message from member c", "test message", 3)

	// The leader is also the sender.
	s.FillThreeQuarters(c)
	s.Must(a.Crash(s.Ctx))
	r.waitMessage("failover: leader a lost", "failover", 1)
	const lost = "pgha-agent: service is stopped or refuses connections (a)"
	r.waitMessage(lost, lost, 1)
	r.waitMessage("disk is filling up (c)", "disk is filling up", 1)
	s.Must(a.PowerOn(s.Ctx))
	r.waitMessage("resolved: "+lost, lost, 0)

	_, err = s.Etcd.KillMajority(s.Ctx)
	s.Must(err)
	r.waitMessage("the cluster has no leader", "the cluster has no leader", 1)
	s.Must(s.Etcd.Restore(s.Ctx))
	r.waitMessage("resolved: the cluster has no leader", "the cluster has no leader", 0)
	r.lock.Lock()
	for i, m := range r.messages {
		t.Logf("%s %s: %s\n%s", m.Severity, m.Status, m.Title, m.Details)
		if slices.ContainsFunc(r.messages[:i], func(earlier notify.Message) bool { return earlier.ID == m.ID }) {
			t.Errorf("%s was sent twice", m.ID)
		}
	}
	r.lock.Unlock()

	r.checkFailingTargets(settings)
	config, err := s.Get(s.Ctx, "config")
	s.Must(err)
	for _, secret := range []string{ntfyToken, webhookToken, "/databases"} {
		if strings.Contains(config, secret) || slices.ContainsFunc(s.Members, func(m *cluster.Member) bool { return m.Logged(secret) }) {
			t.Errorf("%s appears in /config or in a log", secret)
		}
	}
}

// checkFailingTargets reloads one member with a wrong token and an address without a server.
func (r *receivers) checkFailingTargets(settings map[string]any) {
	r.Helper()
	r.WaitStable()
	r.file("token", "wrong")
	_, port, _ := net.SplitHostPort(r.address())
	settings["ntfy"] = map[string]any{"url": "http://127.0.0.1:" + port + "/databases"}
	r.Must(r.Member("b").WriteConfig())
	_, err := r.Pghactl("reload", r.Options.Scope, "b", "--force")
	r.Must(err)
	out, err := r.Pghactl("notify", "--test", "b")
	r.Log("\n" + out)
	if err == nil || !strings.Contains(out, "401") || !strings.Contains(out, "refused") || strings.Contains(out, "/databases") {
		r.Errorf("got %v, want two failures without the URL", err)
	}
}
