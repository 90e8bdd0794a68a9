//go:build kube

package kube_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// waitForExporters waits until the exporter of each member has logged in and has run the shipped queries.
func (r *release) waitForExporters() {
	r.t.Helper()
	r.waitFor("the exporters report PostgreSQL's metrics", func() error {
		for _, p := range r.pods("member") {
			transport := &http.Transport{DialContext: dialFrom(&p), DisableKeepAlives: true}
			response, err := (&http.Client{Timeout: 10 * time.Second, Transport: transport}).Get("http://127.0.0.1:9187/metrics")
			if err != nil {
				return fmt.Errorf("pod %s: %w", p.Name, err)
			}
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			for _, want := range []string{"pg_up 1", "pg_exporter_last_scrape_error 0", "pg_vacuum_due_tables{"} {
				if !strings.Contains(string(body), "\n"+want) {
					return fmt.Errorf("pod %s does not report %s", p.Name, want)
				}
			}
		}
		return nil
	})
}
