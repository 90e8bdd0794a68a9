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

// ClientAddresses returns the client addresses of all members that have started, as host:port.
func (m *Member) ClientAddresses() (addresses []string) {
	for _, member := range m.etcd.Server.Cluster().Members() {
		addresses = append(addresses, hostPorts(member.ClientURLs)...)
	}
	return addresses
}
