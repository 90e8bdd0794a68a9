//go:build integration && monitoring

package monitoring

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/deploy/haproxy"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const (
	deployDir       = "../../../deploy"
	monitorPassword = "monitor-secret"
)

// notification is an alert as Alertmanager delivers it.
type notification struct {
	Labels, Annotations map[string]string
}

// monitoringStack is Prometheus, Alertmanager, the exporters and the proxies of a cluster, configured by the files in
// deploy. Only addresses, paths and the scrape interval are changed.
type monitoringStack struct {
	*harness.Scenario
	dir        string
	prometheus string // address

	mu       sync.Mutex
	received []notification
}

func (s *monitoringStack) address() string { return fmt.Sprint("127.0.0.1:", pgtest.FreePort(s.T)) }

// shipped returns a file of deploy with replacements, which are given as pairs and must all apply.
func (s *monitoringStack) shipped(path string, pairs ...string) string {
	s.Helper()
	content, err := os.ReadFile(filepath.Join(deployDir, path))
	s.Must(err)
	for pair := range slices.Chunk(pairs, 2) {
		if !strings.Contains(string(content), pair[0]) {
			s.Fatalf("%s does not contain %q", path, pair[0])
		}
	}
	return strings.NewReplacer(pairs...).Replace(string(content))
}

func (s *monitoringStack) file(name, content string) string {
	s.Helper()
	path := filepath.Join(s.dir, name)
	s.Must(os.WriteFile(path, []byte(content), 0o644))
	return path
}

// daemon runs a program until the test ends, and waits until it accepts connections at address.
func (s *monitoringStack) daemon(address string, env []string, program string, args ...string) {
	s.Helper()
	log, err := os.CreateTemp(s.dir, program+"-*.log")
	s.Must(err)
	cmd := exec.Command(program, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr, cmd.Dir = append(os.Environ(), env...), log, log, s.dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Credential: pgtest.Credential(s.T)}
	s.Must(cmd.Start())
	t := s.T
	t.Cleanup(func() {
		_, _, _ = cmd.Process.Kill(), cmd.Wait(), log.Close()
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("end of the log of %s:\n%s", program, text[max(0, len(text)-1000):])
		}
	})
	s.Must(s.WaitFor(s.Ctx, harness.BootTimeout, program+" to listen", func(ctx context.Context) (bool, string) {
		conn, err := s.Dial(ctx, "tcp", address)
		return err == nil && conn.Close() == nil, fmt.Sprint(err)
	}))
}

func startMonitoring(c *harness.Scenario, primary *cluster.Member) *monitoringStack {
	s := &monitoringStack{Scenario: c, dir: pgtest.Dir(c.T)}
	s.prometheus = s.address()
	pgtest.Run(s.T, filepath.Join(pgtest.Installed(s.T), "psql"), "-X", "-v", "ON_ERROR_STOP=1", "-d", primary.DSN(),
		"-f", s.file("role.sql", s.shipped("prometheus/monitor-role.sql")),
		"-c", "ALTER ROLE pgha_monitor PASSWORD '"+monitorPassword+"'")

	proxy, stats := s.startHAProxy()
	pairs := []string{
		"15s", "3s", "scope: main", "scope: " + s.Options.Scope, "haproxy:7000", stats,
		"  #- ", "  - ", "  #  ", "    ", "pgbouncer:9127", s.startPgBouncer(proxy),
	}
	for _, m := range s.Members {
		pairs = append(pairs, `"`+m.Name+":8008", fmt.Sprintf(`"%s:%d`, m.Address, m.RESTPort), `"`+m.Name+":9187", `"`+s.startExporter(m))
	}
	s.file("alerts.yml", s.shipped("prometheus/alerts.yml"))
	config := s.shipped("prometheus/prometheus.yml", pairs...) +
		fmt.Sprintf("alerting: {alertmanagers: [{static_configs: [{targets: [%q]}]}]}\n", s.startAlertmanager())
	s.daemon(s.prometheus, nil, "prometheus", "--config.file", s.file("prometheus.yml", config),
		"--storage.tsdb.path", filepath.Join(s.dir, "tsdb"), "--web.listen-address", s.prometheus)
	return s
}

// startExporter starts postgres_exporter with the settings for hosts, and returns its address.
func (s *monitoringStack) startExporter(m *cluster.Member) string {
	s.file("exporter-queries.yml", s.shipped("prometheus/exporter-queries.yml"))
	settings := s.shipped("prometheus/postgres-exporter.env", "127.0.0.1:5432", m.PG(), "/usr/share/pgha/prometheus", s.dir,
		"--include-databases=postgres", "--include-databases=postgres,shop",
		"/etc/prometheus/pgha_monitor.password", s.file("password", monitorPassword+"\n"))
	address := s.address()
	env, args := []string{}, []string{"--web.listen-address", address}
	for _, v := range regexp.MustCompile(`(?m)^(\w+)="(.*)"$`).FindAllStringSubmatch(settings, -1) {
		env = append(env, v[1]+"="+v[2])
		if v[1] == "ARGS" {
			args = append(args, strings.Fields(v[2])...)
		}
	}
	s.daemon(address, env, "prometheus-postgres-exporter", args...)
	return address
}

// startHAProxy returns the addresses for writes and for statistics.
func (s *monitoringStack) startHAProxy() (primary, stats string) {
	primary, stats = s.address(), s.address()
	setup := haproxy.Setup{Primary: primary, Replicas: s.address(), Stats: stats}
	for _, m := range s.Members {
		setup.Servers = append(setup.Servers, haproxy.Server{Name: m.Name, Address: m.PG(), AgentPort: m.RESTPort})
	}
	config, err := haproxy.Write(s.dir, setup)
	s.Must(err)
	s.daemon(stats, nil, "haproxy", "-db", "-f", config)
	return primary, stats
}

// startPgBouncer starts PgBouncer in front of server, and returns the address of its exporter.
func (s *monitoringStack) startPgBouncer(server string) string {
	port := func(address string) string { return address[strings.LastIndex(address, ":")+1:] }
	pooler, exporter := s.address(), s.address()
	s.daemon(pooler, nil, "pgbouncer", s.file("pgbouncer.ini", fmt.Sprintf(`[databases]
postgres = host=127.0.0.1 port=%s
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %s
unix_socket_dir =
auth_type = trust
auth_file = %s
stats_users = stats
ignore_startup_parameters = extra_float_digits
`, port(server), port(pooler), s.file("users.txt", `"stats" ""`+"\n"))))
	const program = "prometheus-pgbouncer-exporter"
	args := []string{
		"--web.listen-address", exporter, "--pgBouncer.pid-file=",
		"--pgBouncer.connectionString", "postgres://stats@" + pooler + "/pgbouncer?sslmode=disable",
	}
	// Debian 12 has another program of that name. Its per-database collectors need PgBouncer 1.7 or older.
	if strings.Contains(pgtest.Run(s.T, program, "--help"), "--pgbouncer-host") {
		args = []string{
			"--host", "127.0.0.1", "--port", port(exporter), "--database", "none",
			"--pgbouncer-host", "127.0.0.1", "--pgbouncer-port", port(pooler), "--pgbouncer-user", "stats",
		}
	}
	s.daemon(exporter, nil, program, args...)
	return exporter
}

// startAlertmanager returns the address of an Alertmanager that delivers to s.received.
func (s *monitoringStack) startAlertmanager() string {
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var message struct{ Alerts []notification }
		if err := json.NewDecoder(r.Body).Decode(&message); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.received = append(s.received, message.Alerts...)
	}))
	s.Cleanup(receiver.Close)
	address := s.address()
	config := fmt.Sprintf(`route: {receiver: test, group_by: [alertname], group_wait: 0s, group_interval: 1s}
receivers: [{name: test, webhook_configs: [{url: %q, send_resolved: false}]}]
`, receiver.URL)
	s.daemon(address, nil, "prometheus-alertmanager", "--config.file", s.file("alertmanager.yml", config),
		"--storage.path", filepath.Join(s.dir, "alertmanager"), "--web.listen-address", address, "--cluster.listen-address=")
	return address
}

func (s *monitoringStack) notifications() []notification {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.received)
}

// api decodes the data of a response of Prometheus.
func (s *monitoringStack) api(path string, data any) error {
	response, err := http.Get("http://" + s.prometheus + "/api/v1/" + path)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return errors.Join(fmt.Errorf("%s: %s", response.Status, body), err)
	}
	return json.Unmarshal(body, &struct{ Data any }{data})
}

// series returns the labels of each series that a query returns.
func (s *monitoringStack) series(query string) (labels []map[string]string, err error) {
	var data struct {
		Result []struct{ Metric map[string]string }
	}
	err = s.api("query?query="+url.QueryEscape(query), &data)
	for _, r := range data.Result {
		labels = append(labels, r.Metric)
	}
	return labels, err
}

// waitSeries waits until each query has returned a series.
func (s *monitoringStack) waitSeries(queries ...string) {
	s.Helper()
	var state strings.Builder
	var last time.Time
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "queries to return data", func(context.Context) (bool, string) {
		if time.Since(last) < 500*time.Millisecond { // the data changes only with a scrape
			return false, state.String()
		}
		last = time.Now()
		state.Reset()
		queries = slices.DeleteFunc(queries, func(query string) bool {
			found, err := s.series(query)
			if len(found) == 0 {
				fmt.Fprintf(&state, "\n%s: no data (error: %v)", query, err)
			}
			return len(found) > 0
		})
		return len(queries) == 0, state.String()
	}))
}
