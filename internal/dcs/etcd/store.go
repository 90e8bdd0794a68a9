package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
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
