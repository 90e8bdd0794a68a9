//go:build integration

package harness

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// A secret begins with "planted". Text that only a user's command prints, in a form that no redactor can know, begins
// with "printed": it belongs in the logs, and nowhere else.
const (
	PlantedSecret = `planted\w*|` + cluster.APIPassword + `|` + cluster.PoolerPassword + `|` + cluster.AppPassword +
		`|super-secret|replication-secret|pgha1-\w+|SCRAM-SHA-256\$`
	PrintedOutput = `|printed_\w+`
	NoisyScript   = `#!/bin/sh
echo 'ERROR: could not log in as printed_output' >&2
echo 'Authorization: Bearer planted_header' >&2
echo '{"password":"planted_json"} https://me:planted_url@example.invalid/' >&2
exit 1
`
)

// SecretSearch is a cluster with planted secrets, and the webhook that receives its notifications.
type SecretSearch struct {
	*Scenario
	Script string

	lock          sync.Mutex
	notifications strings.Builder
}

// StartWebhook returns the URL that receives the notifications.
func (s *SecretSearch) StartWebhook(t *testing.T) string {
	t.Helper()
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		s.lock.Lock()
		defer s.lock.Unlock()
		s.notifications.Write(body)
	}))
	t.Cleanup(webhook.Close)
	return webhook.URL
}

// Shown runs a command of pghactl that must succeed.
func (s *SecretSearch) Shown(args ...string) string {
	s.Helper()
	out, err := s.Pghactl(args...)
	s.Must(err)
	return out
}

func (s *SecretSearch) Notified() string {
	s.lock.Lock()
	defer s.lock.Unlock()
	return s.notifications.String()
}

func (s *SecretSearch) Read(path string) string {
	s.Helper()
	text, err := os.ReadFile(path)
	s.Must(err)
	return string(text)
}

// Search fails if text matches pattern, or lacks one of the parts that prove that it is the right text.
func (s *SecretSearch) Search(where, text, pattern string, parts ...string) {
	s.Helper()
	found := regexp.MustCompile(`.{0,160}(`+pattern+`).{0,40}`).FindAllString(text, 5)
	if len(found) > 0 {
		s.Errorf("UNSAFE: found a secret in %s:\n%s", where, strings.Join(found, "\n"))
	}
	for _, part := range parts {
		if !strings.Contains(text, part) {
			s.Errorf("%q is missing in %s", part, where)
		}
	}
}

// Fetch returns a response without following redirects. Of a stream, it returns the first seconds.
func (s *SecretSearch) Fetch(url, user, password string) (int, string) {
	s.Helper()
	ctx, cancel := context.WithCancel(s.Ctx)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	s.Must(err)
	if user != "" {
		r.SetBasicAuth(user, password)
	}
	transport := http.Transport{
		DialContext: s.Dial, DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
	}
	response, err := transport.RoundTrip(r)
	s.Must(err)
	defer response.Body.Close()
	if strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		time.AfterFunc(time.Second, cancel)
	}
	body, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(body)
}

// SearchRoutes requests the routes that TestRoutes_RolesAndAudit lists as open or public, every page that the web UI
// links to, and the routes that show settings.
func (s *SecretSearch) SearchRoutes(m *cluster.Member, secrets string) {
	open := strings.Fields(`/patroni /cluster /history /metrics /pgha/why /pgha/status /pgha/operations /pgha/installed
		/pgha/backup/tools /liveness /ui/`)
	private := strings.Fields(`/config /config/x /pgha/store /pgha/report /pgha/doctor /pgha/backup /ui/settings
		/ui/settings/work_mem /ui/events/settings`)
	paths := slices.Concat(open, private, strings.Fields(`/primary /replica /readiness /failsafe /pgha/weight /pgha/ca.crt
		/pgha/caught-up?lsn=0/1 /ui/events/overview /ui/events/history`))
	link := regexp.MustCompile(`href="(/ui/[^"#?]*)`)
	for i := 0; i < len(paths); i++ {
		path := paths[i]
		for _, scheme := range []string{"http://", "https://"} {
			url := scheme + m.API() + path
			code, body := s.Fetch(url, "", "")
			s.Search(url, body, secrets)
			if slices.Contains(open, path) && code != http.StatusOK || slices.Contains(private, path) && code == http.StatusOK {
				s.Errorf("GET %s without a login: got status %d", url, code)
			}
			for _, target := range link.FindAllStringSubmatch(body, -1) {
				if !slices.Contains(paths, target[1]) {
					paths = append(paths, target[1])
				}
			}
		}
	}
}

func (s *SecretSearch) SearchReport(secrets string) {
	path := filepath.Join(s.TempDir(), "report.tar.gz")
	s.Shown("report", "--file", path)
	unpacked, err := gzip.NewReader(strings.NewReader(s.Read(path)))
	s.Must(err)
	var names []string
	for archive := tar.NewReader(unpacked); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		s.Must(err)
		text, err := io.ReadAll(archive)
		s.Must(err)
		s.Search(header.Name, string(text), secrets)
		names = append(names, header.Name)
	}
	s.Search("the report's index", fmt.Sprint(names), PlantedSecret, "settings.yml", "history.json", "a/agent.log", "a/pgha.yml")
}
