package setup

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
)

// aliveTimeout is short, because the hosts of a lost cluster do not respond at all.
const aliveTimeout = 3 * time.Second

// findRunning returns the first URL of a REST API whose member has the given database system, or "". identity
// may be nil.
func findRunning(ctx context.Context, urls []string, system uint64, identity *pki.Identity) string {
	// Without the old token there is no CA. The request has no secret, and the response is only compared.
	configs := []*tls.Config{{InsecureSkipVerify: true}}
	if identity != nil {
		configs = append(configs, identity.ClientConfig())
	}
	results := make(chan string, len(urls)*len(configs))
	for _, url := range urls {
		for _, c := range configs {
			go func() {
				if systemAt(ctx, url, c) == strconv.FormatUint(system, 10) {
					results <- url
				} else {
					results <- ""
				}
			}()
		}
	}
	for range cap(results) {
		if url := <-results; url != "" {
			return url
		}
	}
	return ""
}

// systemAt returns the system identifier in a member's health check, or "" after any failure.
func systemAt(ctx context.Context, url string, c *tls.Config) string {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/health", nil)
	if err != nil {
		return ""
	}
	client := http.Client{Timeout: aliveTimeout, Transport: &http.Transport{TLSClientConfig: c, DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return ""
	}
	defer func() { _ = resp.Body.Close() }() // it was only read
	var status struct {
		SystemID string `json:"database_system_identifier"`
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&status) // another program may have the port
	return status.SystemID
}
