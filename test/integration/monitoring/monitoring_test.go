//go:build integration && monitoring

package monitoring

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestMonitoring_PrometheusWithRealCluster(t *testing.T) {
	// Separate volumes keep the disk alerts independent of this machine.
	volumes := map[string]int64{"a": 4 << 30, "b": 4 << 30, "c": 4 << 30}
	c := harness.NewBackupScenario(t, cluster.Options{Volumes: volumes},
		map[string]any{"verify": map[string]any{"interval": "24h"}})
	primary := c.Primary(c.Ctx)
	c.WaitBackups(1)
	c.MustPghactl("backup", "verify", "--member", primary.Name)
	s := startMonitoring(c.Scenario, primary)
	s.waitSeries(`count(up == 1) == 8`, `count(pg_up == 1) == 3`, `count(pgha_replication_lag_bytes) == 2`)

	s.checkNoAlerts()
	s.checkRole(primary)
	s.checkLag(primary)
	s.checkExporterQueries(primary)

	s.Must(primary.Crash(s.Ctx))
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
	s.Must(err)
	s.waitSeries(fmt.Sprintf(`ALERTS{alertname="PghaFailover", name=%q, cause="leader_lost"}`, successor.Name))
	// pghactl pause would wait for the lost member.
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "its member key to expire", func(ctx context.Context) (bool, string) {
		key, err := s.Get(ctx, "members/"+primary.Name)
		return err == nil && key == "", fmt.Sprint(key, err)
	}))
	s.MustPghactl("pause") // a problem for the queries to find
	s.waitSeries(s.panelQueries()...)
	s.waitSeries(s.ruleSelectors()...)
	s.waitNotification("PghaMemberDown", fmt.Sprintf("Member it/%s is down or unreachable", primary.Name))
	s.waitSeries(`count(ALERTS{alertname!="PghaPaused"}) == 1`) // no other alert is pending
	for _, n := range s.notifications() {
		if n.Labels["alertname"] != "PghaMemberDown" {
			t.Errorf("the lost member raised a second alert: %v", n)
		}
	}
	s.checkRulesEvaluate()
}

// checkNoAlerts also rejects pending alerts, so it does not have to wait for the longest "for" of any rule.
func (s *monitoringStack) checkNoAlerts() {
	s.checkRulesEvaluate()
	const raised = `ALERTS unless ALERTS{alertstate="pending", alertname=~".*Down"}` // a scrape can time out on a busy machine
	s.waitSeries(`count(sum_over_time(up[1m]) >= 2) == 8`)
	s.Must(s.Holds(s.Ctx, 10*time.Second, "a healthy cluster has no alert", func(context.Context) (bool, string) {
		alerts, err := s.series(raised)
		received := s.notifications()
		return err == nil && len(alerts)+len(received) == 0, fmt.Sprint(alerts, received, err)
	}))
}

func (s *monitoringStack) checkRulesEvaluate() {
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all rules to evaluate without error", func(context.Context) (bool, string) {
		var data struct {
			Groups []struct {
				Rules []struct{ Name, Health, LastError string }
			}
		}
		err := s.api("rules", &data)
		for _, group := range data.Groups {
			for _, rule := range group.Rules {
				if rule.Health != "ok" {
					return false, fmt.Sprint(rule)
				}
			}
		}
		return len(data.Groups) > 0, fmt.Sprint(err)
	}))
}

func (s *monitoringStack) session(m *cluster.Member, user, password, database string) *pgx.Conn {
	conn, err := s.Connect(s.Ctx, m.DSN(), func(c *pgx.ConnConfig) {
		c.Database = database
		if user != "" {
			c.User, c.Password = user, password
		}
	})
	s.Must(err)
	s.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

func (s *monitoringStack) checkRole(primary *cluster.Member) {
	s.SQL(primary, "CREATE TABLE private AS SELECT 1 AS n")
	conn := s.session(primary, "pgha_monitor", monitorPassword, "postgres")
	for _, statement := range []string{"TABLE public.private", "TABLE pg_authid", "SHOW primary_conninfo", "SELECT pg_read_file('pg_hba.conf')"} {
		if _, err := conn.Exec(s.Ctx, statement); err == nil || !strings.Contains(err.Error(), "42501") {
			s.Errorf("%s as pgha_monitor: got %v, want insufficient privilege", statement, err)
		}
	}
}

// checkLag pauses replay on one standby, and creates a slot that nothing reads.
func (s *monitoringStack) checkLag(primary *cluster.Member) {
	standby := s.Others(primary)[0]
	s.SQL(primary, "SELECT pg_create_physical_replication_slot('unused', true)::text")
	s.SQL(standby, "SELECT pg_wal_replay_pause()::text")
	s.SQL(primary, "SELECT pg_logical_emit_message(true, 'test', repeat('x', 2000000))::text")
	on := fmt.Sprintf("{name=%q}", standby.Name)
	s.waitSeries("pgha_replication_lag_bytes"+on+" > 2e6", "pgha_replication_lag_seconds"+on+" > 2",
		`pgha_slot_retained_wal_bytes{slot="unused"} > 2e6`, `count(pgha_disk_size_bytes == 4 * 2^30) == 3`)
	s.SQL(standby, "SELECT pg_wal_replay_resume()::text")
	s.SQL(primary, "SELECT pg_drop_replication_slot('unused')::text")
	s.waitSeries("pgha_replication_lag_seconds" + on + " == 0")
}

// checkExporterQueries provokes what the shipped queries measure, in a database that is created after the exporter started.
func (s *monitoringStack) checkExporterQueries(primary *cluster.Member) {
	s.SQL(primary, "CREATE DATABASE scratch")
	s.SQL(primary, "CREATE DATABASE shop")
	holder, waiter := s.session(primary, "", "", "shop"), s.session(primary, "", "", "shop")
	_, err := holder.Exec(s.Ctx, `
		CREATE TABLE due WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 100) AS n;
		CREATE TABLE tuned WITH (autovacuum_vacuum_threshold = 1000) AS TABLE due;
		CREATE TABLE unchanged AS TABLE due;
		DELETE FROM due; DELETE FROM tuned; SELECT pg_advisory_lock(1)`)
	s.Must(err)
	waited := make(chan error, 1)
	go func() {
		_, err := waiter.Exec(s.Ctx, "SELECT pg_advisory_lock(1)")
		waited <- err
	}()
	s.waitSeries(`pg_lock_wait_sessions == 1 and pg_lock_wait_longest_seconds > 1 and pg_connections_used >= 2`)
	s.Must(holder.Close(s.Ctx)) // also flushes its statistics
	s.Must(<-waited)
	s.Must(waiter.Close(s.Ctx))
	s.waitSeries(`pg_vacuum_due_tables{datname="shop"} == 1 and pg_vacuum_due_oldest_seconds > 0`, `pg_wraparound_age{datname="shop"} > 0`)
	s.SQL(primary, "DROP DATABASE scratch") // fails if the exporter has a session in a database that it was not given
	s.waitSeries(`count(pg_exporter_last_scrape_error == 0) == 3`)
}

func (s *monitoringStack) waitNotification(alert, summary string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, time.Minute+harness.RecoveryTimeout, alert+" at the receiver", func(context.Context) (bool, string) {
		received := s.notifications()
		return slices.ContainsFunc(received, func(n notification) bool {
			return n.Labels["alertname"] == alert && n.Annotations["summary"] == summary
		}), fmt.Sprint(received)
	}))
}

// panelQueries returns the queries of all panels, with the variables replaced as Grafana would. It omits the dashboard
// that needs kubelets, which TestKubeMonitoring_DashboardsHaveData covers.
func (s *monitoringStack) panelQueries() (queries []string) {
	files, _ := filepath.Glob(filepath.Join(deployDir, "grafana/dashboards/*.json"))
	files = slices.DeleteFunc(files, func(file string) bool { return filepath.Base(file) == "pgha-pods.json" })
	variables := strings.NewReplacer("$scope", s.Options.Scope, "$__rate_interval", "1m", "$__range", "1h")
	for _, file := range files {
		var dashboard struct {
			Panels []struct {
				Type, Title string
				Targets     []struct{ Expr string }
			}
		}
		s.Must(json.Unmarshal([]byte(s.shipped("grafana/dashboards/"+filepath.Base(file))), &dashboard))
		for _, panel := range dashboard.Panels {
			if panel.Type != "row" && len(panel.Targets) == 0 {
				s.Errorf("%s: panel %q has no query", file, panel.Title)
			}
			for _, target := range panel.Targets {
				queries = append(queries, variables.Replace(target.Expr))
			}
		}
	}
	if len(queries) == 0 {
		s.Fatal("found no panel queries")
	}
	s.Logf("%d queries in %d dashboards", len(queries), len(files))
	return queries
}

// ruleSelectors returns the selectors of all rules. Matchers for a state that this cluster does not have are removed.
func (s *monitoringStack) ruleSelectors() []string {
	rules := regexp.MustCompile(`, (code|service|severity|volume)[!=~]+"[^"]*"`).ReplaceAllString(s.shipped("prometheus/alerts.yml"), "")
	selectors := regexp.MustCompile(`[\w:]+\{\s*job=[^}]*\}`).FindAllString(rules, -1)
	if len(selectors) < strings.Count(rules, "- alert:") {
		s.Fatalf("found only %d selectors", len(selectors))
	}
	return selectors
}
