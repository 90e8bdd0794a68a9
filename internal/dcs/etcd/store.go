// Package etcd implements dcs.Store with etcd's v3 protocol. It is the only package that acts as an etcd client.
//
// It uses one go.etcd.io/etcd/client/v3 client per endpoint for the connection, and sends requests with the gRPC stubs
// instead of the client's convenience methods. Those methods hide what a lease holder needs: which endpoint responded
// and when, whether a write was sent at all, one response per keep-alive, and an error when a watch breaks. (The
// client's keep-alive retries without a pause on a refused connection, its watch reconnects without notice, and a
// request sticks to a half-open connection.)
//
// # Endpoint selection
//
// Endpoints are ordered, with the most responsive first; idle ones have no connection. Reads, keep-alives and grants
// are hedged: if there is no response after a short delay, the next endpoint is tried as well, and the first good
// response wins. The slow endpoint moves to the end of the order. An endpoint that accepts requests but never responds
// therefore costs one hedge delay, once.
//
// A write is sent to a second endpoint in only two cases. Either the first certainly did not apply it, because it was
// not sent or etcd rejected it before proposing it. Or it can be applied at most once however often it is sent
// (dcs.Once), because it compares the revision of a key that it writes. In that case "done" from any attempt is
// definite, but "a condition did not hold" may be the effect of another attempt, so it counts only when all other
// attempts are known to have had no effect. A transaction that only requires a key to be absent is never sent twice:
// the key can become absent again, and an attempt delayed in a frozen server would then create it a second time.
//
// # Response validation
//
// Every response carries etcd's cluster ID and raft term. A response with an older term than one already seen comes
// from a stale server, and is treated as a failed request (row D-11). So is a response from another etcd cluster, such
// as that of a host that returns after a recovery. A write is sent only on a connection whose cluster ID is known.
//
// LeaseGone performs a linearizable read on one endpoint and then lists the leases that the same endpoint has applied.
// The usual request, LeaseTimeToLive, is served by any server that considers itself the leader, possibly from stale
// state, and could report a new lease as ended.
package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
)

// Store implements dcs.Store on etcd for one cluster's base path.
type Store struct {
	opts   Options
	prefix string
	log    *zap.Logger

	closed chan struct{}
	once   sync.Once
	wg     sync.WaitGroup // watches and discoveries

	mu          sync.Mutex
	order       []*endpoint // in order of preference
	unlisted    []*endpoint // no longer listed; closed with the store
	clusterID   uint64
	avoided     []uint64 // see Avoid
	term        uint64
	termSeen    time.Time // when a response last carried that term
	discovered  time.Time // time of the last discovery
	discovering bool
	following   map[*watcher]*endpoint // the endpoint of each watch's stream
}

var _ dcs.Store = (*Store)(nil)

// New returns a store without waiting for a connection, so that an agent can start and report the problem while etcd is
// unreachable.
func New(o Options) (*Store, error) {
	o.setDefaults()
	if o.BasePath == "" {
		return nil, errors.New("etcd: the base path is empty")
	}
	if len(o.Endpoints) == 0 && o.SRV == "" {
		return nil, errors.New("etcd: neither endpoints nor an SRV domain are configured")
	}
	if _, err := o.TLS.clientTLS(); err != nil {
		return nil, fmt.Errorf("etcd: %w", err)
	}
	s := &Store{
		opts: o, prefix: strings.TrimRight(o.BasePath, "/") + "/", log: o.Logger.Named("etcd"),
		closed:    make(chan struct{}),
		clusterID: o.ClusterID, termSeen: time.Now(),
	}
	for _, text := range o.Endpoints {
		t, err := parseEndpoint(text, o.Protocol, o.DefaultPort)
		if err == nil {
			err = s.addEndpoint(t, false)
		}
		if err != nil {
			_ = s.Close() // nothing is open yet that could fail to close
			return nil, fmt.Errorf("etcd: %w", err)
		}
	}
	return s, nil
}

// addEndpoint appends an endpoint unless it is known.
func (s *Store) addEndpoint(t target, discovered bool) error {
	if s.opts.Identity != nil {
		t.secure = s.opts.Identity.Required()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(s.order, func(e *endpoint) bool { return e.target == t }) {
		return nil
	}
	e, err := newEndpoint(t, &s.opts)
	if err != nil {
		return err
	}
	e.discovered = discovered
	s.order = append(s.order, e)
	return nil
}

// Close implements dcs.Store. It waits until every watch has ended.
func (s *Store) Close() error {
	// Hold the lock, so that no goroutine is added to the group after Wait begins.
	s.mu.Lock()
	s.once.Do(func() { close(s.closed) })
	s.mu.Unlock()
	s.wg.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, e := range append(s.order, s.unlisted...) {
		errs = append(errs, e.client.Close())
	}
	s.order, s.unlisted = nil, nil
	return errors.Join(errs...)
}

// endpoints returns the endpoints in order of preference, resolving SRV records first if there are none.
func (s *Store) endpoints(ctx context.Context) ([]*endpoint, error) {
	s.mu.Lock()
	order := slices.Clone(s.order)
	s.mu.Unlock()
	if len(order) > 0 {
		s.discoverSoon()
		return order, nil
	}
	if s.isClosed() {
		return nil, fmt.Errorf("%w: the store is closed", dcs.ErrUnavailable)
	}
	if err := s.discover(ctx); err != nil {
		return nil, fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.order) == 0 {
		return nil, fmt.Errorf("%w: no endpoint is known", dcs.ErrUnavailable)
	}
	return slices.Clone(s.order), nil
}

// prefer moves the endpoint that responded ahead of those that were tried before it.
func (s *Store) prefer(winner *endpoint, slower []*endpoint) {
	if len(slower) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range slower {
		s.toEndLocked(e)
	}
	s.log.Debug("endpoint preferred", zap.String("endpoint", winner.target.address))
}

// demote moves an endpoint to the end of the order.
func (s *Store) demote(e *endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.toEndLocked(e)
}

// suspect makes the watches on an endpoint probe it now, because it is slow to serve another request.
func (s *Store) suspect(e *endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.suspectLocked(e)
}

func (s *Store) suspectLocked(e *endpoint) {
	for w, on := range s.following {
		if on != e {
			continue
		}
		select {
		case w.suspicions <- struct{}{}:
		default: // a wake-up is already pending
		}
	}
}

// probeAfter returns how long a watch on an endpoint may be idle. It is shorter if requests go to another endpoint,
// because they would not reveal a failure of this one.
func (s *Store) probeAfter(e *endpoint) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.order) > 0 && s.order[0] == e {
		return s.opts.WatchProbe
	}
	return min(s.opts.WatchProbe, idleEndpointProbe)
}

// follows records the endpoint of a watch's stream, or nil for none.
func (s *Store) follows(w *watcher, e *endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e == nil {
		delete(s.following, w)
		return
	}
	if s.following == nil {
		s.following = make(map[*watcher]*endpoint)
	}
	s.following[w] = e
}

func (s *Store) toEndLocked(e *endpoint) {
	s.suspectLocked(e)
	if i := slices.Index(s.order, e); i >= 0 {
		s.order = append(slices.Delete(s.order, i, i+1), e)
	}
}

// staleTerm is how long the highest raft term seen stays valid. If all responses have a lower term for longer, etcd was
// restored or rebuilt. Its cluster ID would not show that, because the ID is derived from the addresses and the token.
const staleTerm = 10 * time.Second

// checkTerm rejects a response from a stale server (row D-11), or from another etcd cluster while the known one is
// responding. For example, a lost member that was restored standalone at its old address has none of the leases or
// keys. When the known cluster has not responded for a while, another one is accepted. The agent receives the cluster
// ID with every snapshot and decides how to react.
func (s *Store) checkTerm(h *pb.ResponseHeader) error {
	if h == nil {
		return fmt.Errorf("%w: response without a header", dcs.ErrUnavailable)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if s.foreignLocked(h.ClusterId, now) {
		return errForeign
	}
	if h.ClusterId != s.clusterID {
		s.clusterID = h.ClusterId
		s.term = h.RaftTerm
		s.termSeen = now
		return nil
	}
	if h.RaftTerm < s.term && now.Sub(s.termSeen) < staleTerm {
		return errStale
	}
	s.term, s.termSeen = h.RaftTerm, now
	return nil
}

func (s *Store) foreignLocked(clusterID uint64, now time.Time) bool {
	if slices.Contains(s.opts.Refused, clusterID) {
		return true
	}
	avoided := s.term != 0 && slices.Contains(s.avoided, clusterID)
	return clusterID != s.clusterID && s.clusterID != 0 && (avoided || now.Sub(s.termSeen) < staleTerm)
}

// Avoid prevents a switch to the etcd cluster with this ID from one that has responded, however long that is down.
func (s *Store) Avoid(clusterID uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.avoided, clusterID) {
		s.avoided = append(s.avoided, clusterID)
	}
}

// checkCluster rejects an endpoint that has responded with the ID of another etcd cluster. Zero means no ID.
func (s *Store) checkCluster(e *endpoint, clusterID uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if clusterID == 0 || !s.foreignLocked(clusterID, time.Now()) {
		return nil
	}
	s.toEndLocked(e)
	return errForeign
}

// checkBeforeWrite keeps a write from reaching another etcd cluster. A request cannot name the cluster that it is for,
// so a connection that has had no response yet needs a read first.
func (s *Store) checkBeforeWrite(ctx context.Context, e *endpoint) error {
	if id := e.clusterID.Load(); id != 0 {
		return s.checkCluster(e, id)
	}
	header, err := s.localHeader(unsent(ctx), e)
	if err != nil {
		return err
	}
	return s.checkCluster(e, header.GetClusterId())
}

// localHeader returns the header of a read that needs no other server.
func (s *Store) localHeader(ctx context.Context, e *endpoint) (*pb.ResponseHeader, error) {
	key := []byte(s.prefix + dcs.KeyLeader)
	resp, err := e.kv.Range(ctx, &pb.RangeRequest{Key: key, CountOnly: true, Serializable: true})
	return resp.GetHeader(), err
}

// bound returns the context for one operation.
func (s *Store) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, s.opts.RequestTimeout)
}

func (s *Store) isClosed() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}

// spawn runs a goroutine that Close cancels and waits for. It returns false if the store is closed.
func (s *Store) spawn(ctx context.Context, run func(context.Context)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosed() {
		return false
	}
	ctx, cancel := context.WithCancel(ctx)
	s.wg.Go(func() {
		defer cancel()
		run(ctx)
	})
	s.wg.Go(func() {
		select {
		case <-s.closed:
			cancel()
		case <-ctx.Done():
		}
	})
	return true
}

// service is one kind of SRV record.
type service struct {
	name   string
	secure bool
	peers  bool // the records name peer ports, which serve the client URLs
}

// services returns the SRV services in lookup order. The first that exists is used (row C-054).
func services() []service {
	return []service{
		{"etcd-client-ssl", true, false},
		{"etcd-client", false, false},
		{"etcd-ssl", true, false},
		{"etcd", false, false},
		{"etcd-server-ssl", true, true},
		{"etcd-server", false, true},
	}
}

// discoverSoon refreshes the endpoints in the background if the last lookup is old. It needs no timer, because requests
// are made every few seconds.
func (s *Store) discoverSoon() {
	if !s.opts.Discover && s.opts.SRV == "" {
		return
	}
	s.mu.Lock()
	due := !s.discovering && time.Since(s.discovered) > discoverInterval
	if due {
		s.discovering, s.discovered = true, time.Now()
	}
	s.mu.Unlock()
	if !due {
		return
	}
	s.spawn(context.Background(), func(ctx context.Context) {
		ctx, cancel := s.bound(ctx)
		defer cancel()
		err := s.discover(ctx)
		if s.opts.Discover {
			_, failure := s.DiscoverMembers(ctx)
			err = errors.Join(err, failure)
		}
		s.mu.Lock()
		s.discovering = false
		if err != nil {
			s.discovered = time.Now().Add(discoverRetryInterval - discoverInterval)
		}
		s.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			s.log.Info("could not discover etcd endpoints", zap.Error(err))
		}
	})
}

// discover adds the endpoints from SRV records.
func (s *Store) discover(ctx context.Context) error {
	if s.opts.SRV == "" {
		return nil
	}
	var errs []error
	for _, svc := range services() {
		name := svc.name
		if s.opts.SRVSuffix != "" {
			name += "-" + s.opts.SRVSuffix
		}
		records, err := s.opts.LookupSRV(ctx, name, "tcp", s.opts.SRV)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		added := 0
		for _, r := range records {
			t := target{net.JoinHostPort(strings.TrimSuffix(r.Target, "."), strconv.Itoa(int(r.Port))), svc.secure}
			targets := []target{t}
			if svc.peers {
				if targets, err = s.queryPeer(ctx, t); err != nil {
					errs = append(errs, err)
					continue
				}
			}
			for _, t := range targets {
				if err := s.addEndpoint(t, true); err != nil {
					return err
				}
				added++
			}
		}
		if added > 0 {
			return nil
		}
	}
	return fmt.Errorf("could not look up the SRV records of %q: %w", s.opts.SRV, errors.Join(errs...))
}

// queryPeer requests the client URLs of all members from a peer port.
func (s *Store) queryPeer(ctx context.Context, peer target) ([]target, error) {
	cfg, err := s.opts.TLS.clientTLS()
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{
		TLSClientConfig: cfg,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return s.opts.Dial(ctx, address)
		},
	}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, peer.String()+"/members", nil)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return nil, err
	}
	var members []struct {
		ClientURLs []string `json:"clientURLs"`
	}
	if err := json.Unmarshal(body, &members); err != nil {
		return nil, fmt.Errorf("could not parse the member list of %s: %w", peer.address, err)
	}
	var out []target
	for _, m := range members {
		for _, u := range m.ClientURLs {
			if t, err := parseEndpoint(u, s.opts.Protocol, s.opts.DefaultPort); err == nil {
				out = append(out, t)
			}
		}
	}
	return out, nil
}

// DiscoverMembers adds the client URLs of the etcd voters and drops discovered endpoints that are no longer listed.
// Configured endpoints are always kept. It returns the client addresses of all members, including learners.
func (s *Store) DiscoverMembers(ctx context.Context) (addresses []string, _ error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	resp, err := hedge(ctx, s, "could not list etcd members", func(
		ctx context.Context, e *endpoint,
	) (*pb.MemberListResponse, error) {
		resp, err := e.cluster.MemberList(ctx, &pb.MemberListRequest{})
		if err != nil {
			return nil, err
		}
		return resp, s.checkCluster(e, resp.Header.GetClusterId())
	})
	if err != nil {
		return nil, err
	}
	var named []target
	for _, m := range resp.Members {
		for _, u := range m.ClientURLs {
			t, err := parseEndpoint(u, s.opts.Protocol, s.opts.DefaultPort)
			// An advertised loopback address is reachable only from the same host.
			if err != nil || loopback(t.address) && !s.anyLoopback() {
				continue
			}
			addresses = append(addresses, t.address)
			if !m.IsLearner {
				named = append(named, t)
			}
		}
	}
	if len(named) == 0 || !s.opts.Discover {
		return addresses, nil
	}
	for _, t := range named {
		if err := s.addEndpoint(t, true); err != nil {
			return nil, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.order = slices.DeleteFunc(s.order, func(e *endpoint) bool {
		drop := e.discovered && !slices.Contains(named, e.target)
		if drop {
			s.unlisted = append(s.unlisted, e)
		}
		return drop
	})
	return addresses, nil
}

// anyLoopback reports whether any configured endpoint is a loopback address.
func (s *Store) anyLoopback() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.order, func(e *endpoint) bool { return !e.discovered && loopback(e.target.address) })
}

func loopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	if host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && (ip.IsLoopback() || ip.IsUnspecified())
}
