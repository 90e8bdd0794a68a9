package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

// Member is a running member.
type Member struct {
	cfg  *Config
	etcd *embed.Etcd
	log  *zap.Logger
	// endStreams ends all open watches and keep-alives.
	endStreams context.CancelFunc
	// stopRequested is the time of the stop request, and lastNeeded when a member that stays has last responded since.
	stopRequested, lastNeeded atomic.Pointer[time.Time]
	// peerScheme and trustedCA are the TLS settings that etcd was started with.
	peerScheme string
	trustedCA  []byte
}

// errRemoved means that the cluster has removed this member and will never accept its old ID again.
var errRemoved = errors.New("this member was removed from its cluster")

// errAgain means that a start without data failed and should be retried.
var errAgain = errors.New("not joined yet")

// errStopped means that the etcd server stopped on its own.
var errStopped = errors.New("the etcd server stopped unexpectedly; it may have been removed from the cluster")

// Run runs a member until ctx ends and then stops it gracefully, transferring leadership first. It returns an error if
// the member cannot start or stops on its own. A member that was removed stays out of its cluster, unless
// RemoveUnlisted applies.
func Run(ctx context.Context, cfg Config, log *zap.Logger) error {
	cfg.setDefaults()
	if err := cfg.validate(); err != nil {
		return fmt.Errorf("embedded etcd: invalid configuration: %w", err)
	}
	if cfg.Identity != nil {
		if err := cfg.writeCertificates(); err != nil {
			return fmt.Errorf("embedded etcd: %w", err)
		}
		var refreshing sync.WaitGroup
		refresh, stop := context.WithCancel(ctx)
		defer func() { stop(); refreshing.Wait() }()
		refreshing.Go(func() { cfg.refreshCertificates(refresh, log) })
	}
	peerScheme := cfg.scheme()
	for reported := ""; ; {
		err := cfg.run(ctx, &peerScheme, log)
		if ctx.Err() != nil {
			return nil // it was to end
		}
		switch damage, damaged := errors.AsType[*dcs.DamagedError](err); {
		case damaged:
			if err := cfg.awaitMove(ctx, damage, log); err != nil {
				return fmt.Errorf("embedded etcd: %w", err)
			}
		case errors.Is(err, errRestart):
			log.Info("restarting the etcd member to apply new TLS settings", zap.String("peer_scheme", peerScheme))
			continue
		case errors.Is(err, errRemoved):
			peerScheme = cfg.scheme()
			if err := cfg.preserveData(log); err != nil {
				return fmt.Errorf("embedded etcd: %w", err)
			}
		case errors.Is(err, errAgain):
			if err.Error() != reported {
				reported = err.Error()
				log.Info("etcd member could not start; retrying", zap.Error(err))
				cfg.report(reported)
			}
		default:
			if err != nil {
				err = fmt.Errorf("embedded etcd: %w", err)
			}
			return err
		}
		if !wait.Sleep(ctx, stepPause) {
			return nil
		}
	}
}

// run runs the member under one ID. It modifies a copy of the settings while joining. The peer port uses
// peerScheme, which run updates for the next start.
func (c Config) run(ctx context.Context, peerScheme *string, log *zap.Logger) error {
	existing, err := c.hasData()
	if err != nil {
		return err
	}
	if existing {
		err = c.checkDatabase()
	} else {
		err = c.startEmpty(ctx, log)
	}
	if err != nil {
		return err
	}
	if err := os.MkdirAll(c.DataDir, 0o700); err != nil {
		return fmt.Errorf("could not access the data directory: %w", err)
	}
	streams, endStreams := context.WithCancel(context.Background())
	defer endStreams()
	settings := c.embedded(existing, quiet(streams, log))
	settings.ListenPeerUrls[0].Scheme = *peerScheme
	trustedCA := c.currentCA()
	var server atomic.Pointer[embed.Etcd]
	settings.GRPCAdditionalServerOptions = []grpc.ServerOption{
		grpc.ChainStreamInterceptor(endingWith(streams)),
		grpc.ChainUnaryInterceptor(recoverOnStop(&server)),
	}
	e, stop, err := startEtcd(settings, log.Named("etcd"))
	if errors.Is(err, walpb.ErrCRCMismatch) {
		return c.damaged(filepath.Join(c.DataDir, "member", "wal"), err)
	}
	if err != nil {
		err = fmt.Errorf("could not start: %w", err)
		if !existing && len(c.others()) > 0 { // a concurrent join may have changed the member list
			err = fmt.Errorf("%w: %w", errAgain, err)
		}
		return err
	}
	server.Store(e)
	m := &Member{
		cfg:        &c,
		etcd:       e,
		log:        log.Named("etcd"),
		endStreams: endStreams,
		peerScheme: *peerScheme,
		trustedCA:  trustedCA,
	}
	defer stop()
	defer m.prepareStop()
	if err = m.serve(ctx); errors.Is(err, errRestart) {
		*peerScheme = m.recordedPeerScheme()
	}
	return err
}

// prepareStop ends open watches, because a graceful stop would wait seconds for them. A server
// that never became ready must be stopped before its listeners, which would otherwise wait for it indefinitely.
func (m *Member) prepareStop() {
	m.endStreams()
	select {
	case <-m.etcd.Server.ReadyNotify():
	default:
		m.etcd.Server.HardStop()
	}
}

// endingWith makes every stream end with a context.
func endingWith(end context.Context) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, cancel := context.WithCancel(stream.Context())
		defer cancel()
		defer context.AfterFunc(end, cancel)()
		return handler(srv, &endingStream{ServerStream: stream, ctx: ctx})
	}
}

// recoverOnStop fails requests that race with the stop of a removed member. A status request panics from the removal on,
// and a read once the server has closed the database, while clients are still served.
func recoverOnStop(server *atomic.Pointer[embed.Etcd]) grpc.UnaryServerInterceptor {
	return func(
		ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
	) (responding any, err error) {
		defer func() {
			what := recover()
			if what == nil {
				return
			}
			if e := server.Load(); e == nil || !ending(e) {
				panic(what)
			}
			responding, err = nil, status.Error(codes.Unavailable, "this etcd member is stopping")
		}()
		return handler(ctx, req)
	}
}

// ending reports whether the server is stopping, or was removed and stops a second later.
func ending(e *embed.Etcd) bool {
	select {
	case <-e.Server.StoppingNotify():
		return true
	default:
		return !e.Server.IsMemberExist(e.Server.MemberID())
	}
}

// isLearner is like the server's IsLearner, which panics if the member was removed.
func (m *Member) isLearner() bool {
	self := m.etcd.Server.Cluster().Member(m.etcd.Server.MemberID())
	return self != nil && self.IsLearner
}

// endingStream is a stream with a context of its own.
type endingStream struct {
	grpc.ServerStream
	ctx context.Context //nolint:containedctx // that is how gRPC hands a stream's context to its handler
}

func (s *endingStream) Context() context.Context { return s.ctx }

func (m *Member) serve(ctx context.Context) error {
	if err := m.untilReady(ctx); err != nil {
		return err
	}
	s := m.etcd.Server
	if err := m.cfg.writeMarker(s.Cluster().ID().String(), s.MemberID().String()); err != nil {
		return err
	}
	m.log.Info("etcd member is ready", zap.String("member_id", s.MemberID().String()),
		zap.Bool("learner", m.isLearner()))
	m.cfg.report("serves")
	if m.cfg.Ready != nil {
		m.cfg.Ready(m)
		defer m.cfg.Ready(nil)
	}
	var maintenance sync.WaitGroup
	maintenanceCtx, cancel := context.WithCancel(ctx)
	restart := make(chan struct{})
	maintenance.Go(func() {
		if m.awaitRestart(maintenanceCtx) {
			close(restart)
		}
	})
	maintenance.Go(func() {
		m.withdrawStop(maintenanceCtx)
		m.updatePeerAddress(maintenanceCtx)
		m.becomeVoter(maintenanceCtx)
		m.removeUnlisted(maintenanceCtx)
	})
	maintenance.Go(func() { m.reclaimSpace(maintenanceCtx) })
	maintenance.Go(func() { m.answerBroadcasts(maintenanceCtx) })
	defer func() { cancel(); maintenance.Wait() }()
	select {
	case <-restart:
		m.moveLeadership(ctx)
		return errRestart
	case <-ctx.Done():
		m.moveLeadership(ctx)
		return nil
	case err := <-m.etcd.Err():
		return m.ended(ctx, err)
	case <-s.StopNotify():
		return m.ended(ctx, errStopped)
	}
}

// untilReady waits until the member serves clients.
func (m *Member) untilReady(ctx context.Context) error {
	tick := time.NewTicker(stepPause)
	defer tick.Stop()
	for reported, since := "", time.Now(); ; {
		select {
		case <-m.etcd.Server.ReadyNotify():
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case err := <-m.etcd.Err():
			return m.ended(ctx, err)
		case <-m.etcd.Server.StopNotify():
			return m.ended(ctx, errStopped)
		case <-tick.C:
			if m.restartWithoutQuorum(time.Since(since)) {
				return errRestart
			}
			found := m.queryOthers(ctx)
			if m.removedAccordingTo(found) {
				return errRemoved
			}
			why := "is waiting for a majority of the members to start"
			if i := slices.IndexFunc(found,
				func(o peerStatus) bool {
					return o.state == runs && o.cluster != uint64(m.etcd.Server.Cluster().ID())
				}); i >= 0 {
				why = fmt.Sprintf(
					"has data of another cluster than the one that %s belongs to: to join that cluster, move %s away",
					found[i].address, m.cfg.DataDir,
				)
			}
			if why != reported {
				reported = why
				m.log.Info("this etcd member " + why)
				m.cfg.report(why)
			}
		}
	}
}

// ended distinguishes a removed member from a failed one. Removal is not an error for a member that was stopping.
func (m *Member) ended(ctx context.Context, err error) error {
	switch {
	case !m.removedAccordingTo(m.queryOthers(ctx)):
		return err
	case m.stopRequested.Load() != nil:
		return nil
	}
	return errRemoved
}

// moveLeadership transfers leadership while clients are still served, so that they see no interruption. It runs even if
// ctx has ended. etcd would choose the voter with the oldest connection, although it may be stalled, and accept no
// writes meanwhile. The successor is therefore the first voter that completes a request through its raft log.
func (m *Member) moveLeadership(ctx context.Context) {
	s, voters := m.etcd.Server, m.otherVoters()
	if s.Leader() != s.MemberID() {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.Cfg.ReqTimeout())
	defer cancel()
	probing, found := context.WithCancel(ctx)
	defer found()
	works := parallel.Map(voters, func(v *membership.Member) bool {
		_, err := request(probing, m.cfg, v.ClientURLs, pb.MaintenanceClient.Alarm, &pb.AlarmRequest{})
		if err != nil && !denied(err) { // with authentication, a response must suffice
			return false
		}
		found()
		return true
	})
	if i := slices.Index(works, true); i >= 0 {
		if err := s.MoveLeader(ctx, uint64(s.MemberID()), uint64(voters[i].ID)); err != nil {
			m.log.Warn("could not transfer etcd leadership", zap.Error(err))
		}
	}
}

func (m *Member) otherVoters() []*membership.Member {
	return slices.DeleteFunc(m.etcd.Server.Cluster().Members(), func(v *membership.Member) bool {
		return v.IsLearner || v.ID == m.etcd.Server.MemberID()
	})
}

// becomeVoter promotes this learner once it has caught up, which etcd checks, and its vote is useful.
func (m *Member) becomeVoter(ctx context.Context) {
	for m.isLearner() {
		if m.voteHelps(ctx) {
			pctx, cancel := context.WithTimeout(ctx, changeTimeout)
			_, err := m.etcd.Server.PromoteMember(pctx, uint64(m.etcd.Server.MemberID()))
			cancel()
			if err == nil {
				m.log.Info("this etcd learner was promoted to a voter")
				return
			}
		}
		if !wait.Sleep(ctx, stepPause) {
			return
		}
	}
}

// alive reports whether a member is running and has a leader. An alarm does not keep it from voting.
func (c *Config) alive(ctx context.Context, urls []string) bool {
	st := c.status(ctx, urls)
	return st != nil && st.Leader != 0
}

// status returns a member's status, or nil if it does not respond.
func (c *Config) status(ctx context.Context, urls []string) *pb.StatusResponse {
	response, _ := request(ctx, c, urls, pb.MaintenanceClient.Status, &pb.StatusRequest{})
	return response
}

// request returns a member's response to a maintenance request, or the error at its last URL.
func request[Request, Response any](
	ctx context.Context, c *Config, urls []string,
	method func(pb.MaintenanceClient, context.Context, Request, ...grpc.CallOption) (*Response, error), r Request,
) (*Response, error) {
	failure := errors.New("the member has no valid URL")
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	for _, text := range urls {
		u, err := url.Parse(text)
		if err != nil {
			continue
		}
		conn, err := c.dial(u.Host)
		if err != nil {
			continue
		}
		response, err := method(pb.NewMaintenanceClient(conn), ctx, r)
		_ = conn.Close() // a short-lived connection
		if err == nil {
			return response, nil
		}
		failure = err
	}
	return nil, failure
}

// ErrMajority means that the other members could not continue without this one.
var ErrMajority = errors.New("the remaining members would lose the majority")

var errUnannounced = errors.New("the other members have not confirmed this shutdown, and may be stopping too")

// Members that are stopped at the same time would each see the others running. Each therefore first announces its stop
// in the store, and counts members with an earlier announcement as stopped.
const (
	stopPrefix = "pgha-etcd/stopping/"
	stopEnd    = "pgha-etcd/stopping0"
	// stopAnnouncementTTL is how many seconds an announcement remains after its member has stopped.
	stopAnnouncementTTL = 30
	// allStop is how long a member waits if all others are stopping too, or are down. During a rolling restart the first
	// member is back by then, so they stop one at a time.
	allStop = 10 * time.Second
	// announceTimeout is how long a member tries to announce its stop. One that cannot write may need the restart.
	announceTimeout = 30 * time.Second
)

func stopKey(id types.ID) string { return stopPrefix + id.String() }

// withLocalClient connects to this member's client port, because the etcd server must not be called directly once it
// has stopped on its own.
func (m *Member) withLocalClient(ctx context.Context, use func(context.Context, *grpc.ClientConn)) {
	conn, err := m.cfg.dialLocal()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }() // a short-lived connection
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	use(ctx, conn)
}

// announceStop writes or renews the announcement. It reports whether the store requires authentication, in which case
// no member can announce its stop.
func (m *Member) announceStop(ctx context.Context) (refused bool) {
	now := time.Now()
	m.stopRequested.CompareAndSwap(nil, &now)
	m.lastNeeded.CompareAndSwap(nil, &now)
	m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
		lease, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: stopAnnouncementTTL})
		if err == nil {
			_, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{
				Key:   []byte(stopKey(m.etcd.Server.MemberID())),
				Lease: lease.ID,
			})
		}
		refused = denied(err)
	})
	return refused
}

// stopping returns the announcements in creation order. The local read includes all that are older than this member's.
func (m *Member) stopping(ctx context.Context) (keys []string) {
	m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
		r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
			Key: []byte(stopPrefix), RangeEnd: []byte(stopEnd), KeysOnly: true, Serializable: true,
			SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND,
		})
		if err != nil {
			return
		}
		for _, kv := range r.Kvs {
			keys = append(keys, string(kv.Key))
		}
	})
	return keys
}

// withdrawStop deletes the announcement of this member's previous process, which would otherwise expire some seconds
// later.
func (m *Member) withdrawStop(ctx context.Context) {
	own := stopKey(m.etcd.Server.MemberID())
	if slices.Contains(m.stopping(ctx), own) {
		m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
			_, _ = pb.NewKVClient(conn).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(own)})
		})
	}
}

// CanStop is called repeatedly once this member should stop. It returns ErrMajority if stopping now would leave the
// others without a majority, which it checks by querying each voter, unless none of them is going to keep running. It
// also returns an error for up to announceTimeout while the others cannot know of this stop.
func (m *Member) CanStop(ctx context.Context) error {
	cluster, own := m.etcd.Server.Cluster(), m.etcd.Server.MemberID()
	if self := cluster.Member(own); self == nil {
		return errRemoved // it stops on its own about a second after the removal
	} else if self.IsLearner {
		return nil // a learner does not vote
	}
	others := m.otherVoters()
	if len(others) == 0 {
		return nil // a single member has no majority to protect
	}
	need := (len(others)+1)/2 + 1
	refused := m.announceStop(ctx)
	announcements := m.stopping(ctx)
	position := slices.Index(announcements, stopKey(own))
	earlier, pending := announcements[:max(0, position)], position < 0 && !refused
	alive := parallel.Map(others, func(v *membership.Member) bool { return m.cfg.alive(ctx, v.ClientURLs) })
	var up, leaving, down []string
	for i, v := range others {
		if alive[i] && !slices.Contains(announcements, stopKey(v.ID)) {
			m.lastNeeded.Store(new(time.Now()))
		}
		switch {
		case slices.Contains(earlier, stopKey(v.ID)):
			leaving = append(leaving, v.Name)
		case alive[i]:
			up = append(up, v.Name)
		default:
			down = append(down, v.Name)
		}
	}
	if time.Since(*m.lastNeeded.Load()) > allStop {
		return nil
	}
	if len(up) >= need {
		if pending && time.Since(*m.stopRequested.Load()) < announceTimeout {
			return errUnannounced
		}
		return nil
	}
	m.moveLeadership(ctx) // removing the leader is risky: the others may never receive its last commit
	return fmt.Errorf("%w: %d of %d are needed; remaining: %s; also stopping: %s; not responding: %s",
		ErrMajority, need, len(others)+1, hostsOf(up), hostsOf(leaving), hostsOf(down))
}

// dialLocal connects to this member's client listener without resolving the advertised address. DNS may be stale after
// a restart, or the name may already be deleted during a shutdown.
func (c *Config) dialLocal() (*grpc.ClientConn, error) { return c.dial(c.ListenClient) }

// Probe returns nil if the local member with configuration cfg is a voter, serves clients and has a leader.
// An open port does not prove this, because etcd opens its listeners before it joins. ctx must have a deadline.
func Probe(ctx context.Context, cfg Config) error {
	cfg.setDefaults()
	conn, err := cfg.dialLocal()
	if err != nil {
		return fmt.Errorf("could not connect to the local etcd member: %w", err)
	}
	defer func() { _ = conn.Close() }()
	status, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	switch {
	case err != nil:
		return fmt.Errorf("could not query the local etcd member, which may not have joined its cluster: %w", err)
	case status.Leader == 0:
		return errors.New("the local etcd member has no leader")
	case status.IsLearner: // it does not count for the majority, so no other member may be stopped or emptied yet
		return errors.New("the local etcd member is a learner and does not vote yet")
	case len(status.Errors) > 0:
		return fmt.Errorf("the local etcd member reports errors: %q", status.Errors)
	}
	return nil
}

// Ping returns nil if the member at a client address accepts identity and responds.
func Ping(ctx context.Context, identity *pki.Identity, address string) error {
	conn, err := (&Config{Identity: identity}).dial(address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // a short-lived connection
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	_, err = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	return err
}
