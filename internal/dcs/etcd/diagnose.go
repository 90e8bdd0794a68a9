package etcd

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pgha/pgha/internal/dcs"
)

// Diagnosis describes the health of one member of the etcd cluster.
type Diagnosis struct {
	Name    string `json:"name"`
	Address string `json:"address"` // the advertised client address, as host:port
	Learner bool   `json:"learner,omitempty"`
	// Error is why the member did not respond. Version is empty then, and also if the member is behind a proxy.
	Error   string `json:"error,omitempty"`
	Version string `json:"version,omitempty"`
	// Anonymous is true if a client without a password or a certificate can read the cluster's keys.
	Anonymous bool  `json:"anonymous,omitempty"`
	SizeBytes int64 `json:"size_bytes,omitempty"`
	// The remaining fields come from the member's metrics. MetricsError is why those could not be read.
	MetricsError string `json:"metrics_error,omitempty"`
	QuotaBytes   int64  `json:"quota_bytes,omitempty"`
	// Fsyncs counts the WAL flushes since the member started. At least 1% of them took longer than FsyncP99Seconds,
	// which is the lower bound of a histogram bucket.
	Fsyncs          int64   `json:"fsyncs,omitempty"`
	FsyncP99Seconds float64 `json:"fsync_p99_seconds,omitempty"`
}

// Diagnose lists the members of the etcd cluster and queries each of them. It writes nothing, and fails only if no
// member responds.
func (a *Admin) Diagnose(ctx context.Context) ([]Diagnosis, error) {
	ctx, cancel := a.s.bound(ctx)
	defer cancel()
	list, err := hedge(ctx, a.s, "list etcd members", func(
		ctx context.Context, e *endpoint,
	) (*pb.MemberListResponse, error) {
		return e.cluster.MemberList(ctx, &pb.MemberListRequest{})
	})
	if err != nil {
		return nil, err
	}
	endpoints, err := a.s.endpoints(ctx)
	if err != nil {
		return nil, err
	}
	ids, results := make([]uint64, len(endpoints)), make([]Diagnosis, len(endpoints))
	var wg sync.WaitGroup
	for i, e := range endpoints {
		wg.Go(func() { ids[i], results[i] = a.diagnoseEndpoint(ctx, e) })
	}
	wg.Wait()
	out := make([]Diagnosis, len(list.Members))
	for i, m := range list.Members {
		d, address := Diagnosis{Error: "it was added, but never started"}, ""
		if len(m.ClientURLs) > 0 {
			d.Error = ""
			if u, err := url.Parse(m.ClientURLs[0]); err == nil {
				address = u.Host
			}
		}
		for j, e := range endpoints {
			if ids[j] == m.ID || ids[j] == 0 && d.Version == "" && e.target.address == address {
				d = results[j]
			}
		}
		d.Name = m.Name
		d.Address = address
		d.Learner = m.IsLearner
		out[i] = d
	}
	return out, nil
}

// diagnoseEndpoint returns the ID of the member at an endpoint, or zero if it does not respond.
func (a *Admin) diagnoseEndpoint(ctx context.Context, e *endpoint) (id uint64, d Diagnosis) {
	status, err := do(ctx, e, a.s.serverStatus)
	if err != nil {
		_, err = classify(err)
		return 0, Diagnosis{Error: err.Error()}
	}
	d.Version, d.SizeBytes = status.Version, status.DbSize
	// This request has no token, but its connection may have a client certificate.
	_, err = e.kv.Range(ctx, &pb.RangeRequest{
		Key:          []byte(a.s.prefix + dcs.KeyLeader),
		CountOnly:    true,
		Serializable: true,
	})
	withoutToken := err == nil
	t, identity := e.target, a.s.opts.Identity
	if identity != nil { // the scheme is then ignored, and permissive mode uses either
		t.secure = identity.Required() || a.get(ctx, target{address: t.address}, "/version", false, discard) != nil
	}
	d.Anonymous = withoutToken && (!t.secure || a.get(ctx, t, "/version", false, discard) == nil)
	if err := a.get(ctx, t, "/metrics", true, d.readMetrics); err != nil {
		d.MetricsError = err.Error()
	}
	return status.Header.GetMemberId(), d
}

func discard(io.Reader) error { return nil }

// get passes the body of an HTTP response to read. certificate selects whether the client certificate is presented.
func (a *Admin) get(ctx context.Context, t target, path string, certificate bool, read func(io.Reader) error) error {
	config, err := a.s.opts.TLS.clientTLS()
	if identity := a.s.opts.Identity; identity != nil {
		config = identity.ClientConfig()
	} else if err != nil {
		return err
	}
	if !certificate {
		config.Certificates, config.GetClientCertificate = nil, nil
	}
	transport := &http.Transport{
		TLSClientConfig: config, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return a.s.opts.Dial(ctx, address)
		},
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, t.String()+path, nil)
	if err != nil {
		return err
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // read-only
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s returned %s", path, resp.Status)
	}
	return read(io.LimitReader(resp.Body, maxResponse))
}

// readMetrics reads the quota and the fsync histogram from Prometheus' text format.
func (d *Diagnosis) readMetrics(r io.Reader) error {
	var bounds, counts []float64 // cumulative, in ascending order
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		name, text, _ := strings.Cut(lines.Text(), " ")
		value, err := strconv.ParseFloat(text, 64)
		if err != nil {
			continue // a comment
		}
		if name == "etcd_mvcc_db_total_size_in_bytes" && d.SizeBytes == 0 { // see serverStatus
			d.SizeBytes = int64(value)
		}
		if name == "etcd_server_quota_backend_bytes" {
			d.QuotaBytes = int64(value)
		}
		if le, ok := strings.CutPrefix(name, `etcd_disk_wal_fsync_duration_seconds_bucket{le="`); ok {
			if bound, err := strconv.ParseFloat(strings.TrimSuffix(le, `"}`), 64); err == nil {
				bounds = append(bounds, bound)
				counts = append(counts, value)
				d.Fsyncs = int64(value)
			}
		}
	}
	for i, bound := range bounds {
		if counts[i] < 0.99*float64(d.Fsyncs) && !math.IsInf(bound, 1) {
			d.FsyncP99Seconds = bound
		}
	}
	return lines.Err()
}
