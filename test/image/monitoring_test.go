//go:build image

package image

import (
	"fmt"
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
	until(t, "the exporter reports the shipped queries", func() (bool, string) {
		out, err := try(t.Context(), "podman", "exec", exporter, "bash", "-c",
			`exec 3<>/dev/tcp/127.0.0.1/9187 && printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3 && grep -E '^pg_(up|exporter|vacuum)' <&3`)
		return strings.Contains(out, "pg_up 1") && strings.Contains(out, "pg_exporter_last_scrape_error 0") &&
			strings.Contains(out, `pg_vacuum_due_tables{datname="shop"`), fmt.Sprint(out, err)
	})
}
