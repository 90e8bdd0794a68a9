package etcd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

var _ dcs.Inspector = (*Store)(nil)

// LeaseRemaining implements dcs.Inspector.
func (s *Store) LeaseRemaining(ctx context.Context, id election.LeaseID) (time.Duration, error) {
	return hedge(ctx, s, "read lease", func(ctx context.Context, e *endpoint) (time.Duration, error) {
		resp, err := e.lease.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: int64(id)})
		return time.Duration(max(0, resp.GetTTL())) * time.Second, err
	})
}

// probe is the response of one server to a status request.
type probe struct {
	noResponse bool
	address    string
	status     *pb.StatusResponse
	members    []*pb.Member
	err        error
}

// Members implements dcs.Inspector. It queries the configured endpoints, and then the advertised addresses of members
// that are not among them.
func (s *Store) Members(ctx context.Context) []dcs.StoreMember {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	order, err := s.endpoints(ctx)
	if err != nil {
		return nil
	}
	return s.probeMembers(ctx, order)
}

func (s *Store) probeMembers(ctx context.Context, order []*endpoint) []dcs.StoreMember {
	results := make(chan probe)
	done := make(chan struct{})
	defer close(done)
	var started []string
	start := func(e *endpoint, temporary bool) {
		started = append(started, e.target.address)
		go func() {
			p := s.probeServer(ctx, e)
			if temporary {
				_ = e.client.Close() // it was only read from
			}
			select {
			case results <- p:
			case <-done:
			}
		}()
	}
	for _, e := range order {
		start(e, false)
	}
	var probes []probe
	var members []*pb.Member
	for len(probes) < len(started) {
		p := <-results
		probes = append(probes, p)
		if members == nil {
			members = p.members
		}
		waiting := members == nil
		for _, m := range members {
			t, known := s.advertised(m)
			if _, responded := responseOf(probes, m); responded || !known {
				continue
			}
			waiting = true
			// Credentials for a TLS endpoint must not be sent to a plain one.
			if slices.Contains(started, t.address) || t.secure != order[0].target.secure {
				continue
			}
			if e, err := newEndpoint(t, &s.opts); err == nil {
				start(e, true)
			}
		}
		if !waiting {
			break
		}
	}
	return s.describeMembers(members, probes)
}

const alarmTimeout = 500 * time.Millisecond

// serverStatus returns the status of the server at e. Some releases, such as 3.5.30, allow that request only for root.
// The result then has only the header of a local read, the alarms and the version "unknown".
func (s *Store) serverStatus(ctx context.Context, e *endpoint) (*pb.StatusResponse, error) {
	var trailer metadata.MD
	resp, err := e.maint.Status(ctx, &pb.StatusRequest{}, grpc.Trailer(&trailer))
	dial, dir := e.failedDial.Load(), trailer.Get(dcs.DamagedTrailer)
	switch code := status.Code(err); {
	case code == codes.Unavailable && dial != nil:
		return nil, dial.err
	case code == codes.DataLoss && len(dir) == 1:
		return nil, &dcs.DamagedError{DataDir: dir[0], Cause: status.Convert(err).Message()}
	case code != codes.PermissionDenied:
		return resp, err
	}
	header, err := s.localHeader(ctx, e)
	if err != nil {
		return nil, err
	}
	resp = &pb.StatusResponse{Header: header, Version: "unknown"}
	ctx, cancel := context.WithTimeout(ctx, alarmTimeout)
	defer cancel()
	alarms, _ := e.maint.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_GET}) // it needs a quorum
	for _, alarm := range alarms.GetAlarms() {
		resp.Errors = append(resp.Errors, alarm.String())
	}
	return resp, nil
}

func (s *Store) probeServer(ctx context.Context, e *endpoint) probe {
	p, err := do(ctx, e, func(ctx context.Context, e *endpoint) (p probe, err error) {
		md, _ := metadata.FromOutgoingContext(ctx)
		md.Delete(rpctypes.MetadataRequireLeaderKey) // a server without a leader is of particular interest
		ctx = metadata.NewOutgoingContext(ctx, md)
		if p.status, err = s.serverStatus(ctx, e); err != nil {
			return p, err
		}
		if err := s.checkCluster(e, p.status.GetHeader().GetClusterId()); err != nil {
			return p, err
		}
		list, _ := e.cluster.MemberList(ctx, &pb.MemberListRequest{}) // a learner refuses this request
		p.members = list.GetMembers()
		return p, nil
	})
	p.address = e.target.address
	_, p.err = classify(err)
	dial := e.failedDial.Load()
	p.noResponse = ctx.Err() != nil || status.Code(err) == codes.DeadlineExceeded || dial != nil && dial.unreachable
	return p
}

// advertised returns the first client address of m. A member that was never started has none.
func (s *Store) advertised(m *pb.Member) (target, bool) {
	for _, u := range m.ClientURLs {
		if t, err := parseEndpoint(u, s.opts.Protocol, s.opts.DefaultPort); err == nil {
			return t, true
		}
	}
	return target{}, false
}

func responseOf(probes []probe, m *pb.Member) (probe, bool) {
	for _, p := range probes {
		if p.err == nil && p.status.GetHeader().GetMemberId() == m.ID {
			return p, true
		}
	}
	return probe{}, false
}

func (s *Store) describeMembers(members []*pb.Member, probes []probe) []dcs.StoreMember {
	describe := func(p probe) dcs.StoreMember {
		if p.err != nil {
			damaged, _ := errors.AsType[*dcs.DamagedError](p.err)
			return dcs.StoreMember{Endpoint: p.address, Error: p.err.Error(), Rejected: !p.noResponse, Damaged: damaged}
		}
		return dcs.StoreMember{
			Endpoint: p.address, Version: p.status.Version, Healthy: true,
			Leader:   p.status.Leader == p.status.GetHeader().GetMemberId(),
			NoLeader: p.status.Leader == 0 && p.status.RaftTerm != 0, // see serverStatus
		}
	}
	var out []dcs.StoreMember
	for _, m := range members {
		t, _ := s.advertised(m)
		member := dcs.StoreMember{Endpoint: t.address, Error: "it has no usable client address"}
		if p, responded := responseOf(probes, m); responded {
			member = describe(p)
		} else if i := slices.IndexFunc(probes,
			func(p probe) bool { return p.address == t.address && p.err != nil }); i >= 0 {
			member = describe(probes[i])
		}
		member.ID = m.ID
		member.Name = m.Name
		member.Learner = m.IsLearner
		for _, peer := range m.PeerURLs {
			_, member.PeerEndpoint, _ = strings.Cut(peer, "://")
		}
		out = append(out, member)
	}
	if members == nil {
		for _, p := range probes {
			out = append(out, describe(p))
		}
	}
	slices.SortFunc(out, func(a, b dcs.StoreMember) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Endpoint, b.Endpoint))
	})
	return out
}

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
