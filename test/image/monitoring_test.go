//go:build image

package image

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// The member creates the monitoring role, and a second container of the image exports its statistics.
func TestImage_ExportsPostgreSQLMetrics(t *testing.T) {
	t.Parallel()
	const monitorPassword = `POSTGRES_MONITOR_PASSWORD=p@ss 'w:rd/\`
	net := network(t)
	start(t, "db", "--network", net, "-e", "POSTGRES_PASSWORD="+password, "-e", "POSTGRES_DB=shop", "-e", monitorPassword, "pgha")
	exporter := start(t, "exporter", "--network", net, "-e", "PGHOST="+resourceName(t)+"-db", "-e", "MONITOR_DATABASES=shop",
		"-e", monitorPassword, "pgha", "postgres-exporter")
	var metrics string
	until(t, "the exporter reports the shipped queries", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", exporter, "bash", "-c",
			`exec 3<>/dev/tcp/127.0.0.1/9187 && printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3 && grep ^pg_ <&3`)
		metrics = "\n" + out
		return strings.Contains(out, "pg_up 1") && strings.Contains(out, "pg_exporter_last_scrape_error 0") &&
			strings.Contains(out, `pg_vacuum_due_tables{datname="shop"`), fmt.Sprint(tail(out, 20), err)
	})
	if failed := regexp.MustCompile(`(?m)^pg_scrape_collector_success.* 0$`).FindAllString(metrics, -1); failed != nil {
		t.Errorf("collectors failed: %q", failed)
	}

	// The exporter's built-in metrics differ between its versions.
	for _, file := range []string{"prometheus/alerts.yml", "grafana/dashboards/pgha-postgresql.json"} {
		text, err := os.ReadFile("../../deploy/" + file)
		used := regexp.MustCompile(`[^:\w](pg_\w+)\{`).FindAllSubmatch(text, -1)
		if len(used) == 0 {
			t.Fatalf("found no metrics in %s (read error: %v)", file, err)
		}
		for _, match := range used {
			if name := string(match[1]); !strings.Contains(metrics, "\n"+name+"{") && !strings.Contains(metrics, "\n"+name+" ") {
				t.Errorf("%s uses %s, which the exporter does not report", file, name)
			}
		}
	}
}
