package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// Member is a running member.
type Member struct {
	cfg  *Config
	etcd *embed.Etcd
	log  *zap.Logger
	// endStreams ends all open watches and keep-alives.
	endStreams context.CancelFunc
	// stopAsked is when the member was asked to stop.
	stopAsked atomic.Pointer[time.Time]
}

// errTakenOut says: the cluster has taken this member out, and never lets it in again under its old id.
var errTakenOut = errors.New("this member was taken out of its cluster")

// errAgain says: the member could not start without data, and nothing but another try can help.
var errAgain = errors.New("not joined yet")

// errStopped says: etcd's own server ended.
var errStopped = errors.New("the server stopped by itself; it may have been removed from the cluster")

// Run runs a member until ctx ends, and then stops it in good order: leadership goes to another
// member first. It gives an error if the member cannot start or ends by itself; one with a list of others
// waits for them, and joins anew when it was taken out.
func Run(ctx context.Context, cfg Config, log *zap.Logger) error {
	cfg.setDefaults()
	if err := cfg.validate(); err != nil {
		return fmt.Errorf("embedded etcd: configuration: %w", err)
	}
	for told := ""; ; {
		err := cfg.run(ctx, log)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // it was to end
		}
		switch {
		case errors.Is(err, errTakenOut):
			if err := cfg.retire(log); err != nil {
				return fmt.Errorf("embedded etcd: %w", err)
			}
		case errors.Is(err, errAgain):
			if err.Error() != told {
				told = err.Error()
				log.Info("this etcd member tries again", zap.Error(err))
				cfg.tell(told)
			}
		default:
			if err != nil {
				err = fmt.Errorf("embedded etcd: %w", err)
			}
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(stepPause):
		}
	}
}

// run is the member's life under one id. How it finds its place is told to a copy of the settings.
func (c Config) run(ctx context.Context, log *zap.Logger) error {
	existing, err := c.hasData()
	if err != nil {
		return err
	}
	if !existing {
		if err := c.startEmpty(ctx, log); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(c.DataDir, 0o700); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	streams, endStreams := context.WithCancel(context.Background())
	defer endStreams()
	settings := c.embedded(existing, quiet(streams, log))
	var server atomic.Pointer[embed.Etcd]
	settings.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainStreamInterceptor(endingWith(streams)), grpc.ChainUnaryInterceptor(survivingEnd(&server))}
	e, err := embed.StartEtcd(settings)
	if err != nil {
		err = fmt.Errorf("start: %w", err)
		if !existing && len(c.others()) > 0 { // another one that joins at the same time changes the list of members
			err = fmt.Errorf("%w: %w", errAgain, err)
		}
		return err
	}
	server.Store(e)
	m := &Member{cfg: &c, etcd: e, log: log.Named("etcd"), endStreams: endStreams}
	defer m.close()
	return m.serve(ctx)
}

// close ends the member. Open watches are ended first: a graceful stop would wait seconds for them.
// A server that never became ready must be ended before its listeners, which otherwise wait for it
// without end.
func (m *Member) close() {
	m.endStreams()
	select {
	case <-m.etcd.Server.ReadyNotify():
	default:
		m.etcd.Server.HardStop()
	}
	m.etcd.Close()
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

// survivingEnd answers requests that meet the end of a member that was taken out: its server closes its database while clients
// are still served, and a read then panics.
func survivingEnd(server *atomic.Pointer[embed.Etcd]) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (answer any, err error) {
		defer func() {
			what := recover()
			if what == nil {
				return
			}
			if e := server.Load(); e != nil {
				select {
				case <-e.Server.StoppingNotify():
					answer, err = nil, status.Error(codes.Unavailable, "this member ends")
					return
				default:
				}
			}
			panic(what)
		}()
		return handler(ctx, req)
	}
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
	if err := m.cfg.writeNote(s.Cluster().ID().String(), s.MemberID().String()); err != nil {
		return err
	}
	m.log.Info("etcd member is ready", zap.String("member_id", s.MemberID().String()), zap.Bool("learner", s.IsLearner()))
	m.cfg.tell("serves")
	if m.cfg.Ready != nil {
		m.cfg.Ready(m)
		defer m.cfg.Ready(nil)
	}
	care := make(chan struct{})
	careCtx, cancel := context.WithCancel(ctx)
	go func() {
		defer close(care)
		m.withdrawStop(careCtx)
		m.tellAddress(careCtx)
		m.becomeVoter(careCtx)
		m.takeOutGone(careCtx)
	}()
	defer func() { cancel(); <-care }()
	select {
	case <-ctx.Done():
		m.moveLeadership()
		return nil
	case err := <-m.etcd.Err():
		return m.ended(ctx, err)
	case <-s.StopNotify():
		return m.ended(ctx, errStopped)
	}
}

// untilReady waits until the member serves clients.
func (m *Member) untilReady(ctx context.Context) error {
	look := time.NewTicker(stepPause)
	defer look.Stop()
	for told := ""; ; {
		select {
		case <-m.etcd.Server.ReadyNotify():
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case err := <-m.etcd.Err():
			return m.ended(ctx, err)
		case <-m.etcd.Server.StopNotify():
			return m.ended(ctx, errStopped)
		case <-look.C:
			found := m.cfg.ask(ctx)
			if m.takenOutBy(found) {
				return errTakenOut
			}
			why := "waits until a majority of the members runs"
			if i := slices.IndexFunc(found, func(o other) bool { return o.state == runs && o.cluster != uint64(m.etcd.Server.Cluster().ID()) }); i >= 0 {
				why = fmt.Sprintf("has data of another cluster than the one that %s runs: to join that one, move %s away", found[i].address, m.cfg.DataDir)
			}
			if why != told {
				told = why
				m.log.Info("this etcd member " + why)
				m.cfg.tell(why)
			}
		}
	}
}

// ended tells a member that was taken out from one that failed. One that was to stop has come to its end.
func (m *Member) ended(ctx context.Context, err error) error {
	switch {
	case !m.takenOutBy(m.cfg.ask(ctx)):
		return err
	case m.stopAsked.Load() != nil:
		return nil
	}
	return errTakenOut
}

// moveLeadership gives leadership away while clients are still served, so that they see no gap.
func (m *Member) moveLeadership() {
	if err := m.etcd.Server.TryTransferLeadershipOnShutdown(); err != nil {
		m.log.Warn("leadership was not moved before stopping", zap.Error(err))
	}
}

// becomeVoter promotes a learner once it has caught up, which the cluster itself knows, and as soon as its vote helps.
func (m *Member) becomeVoter(ctx context.Context) {
	tick := time.NewTicker(stepPause)
	defer tick.Stop()
	for m.etcd.Server.IsLearner() {
		if m.voteHelps(ctx) {
			pctx, cancel := context.WithTimeout(ctx, changeTimeout)
			_, err := m.etcd.Server.PromoteMember(pctx, uint64(m.etcd.Server.MemberID()))
			cancel()
			if err == nil {
				m.log.Info("this learner became a voter")
				return
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// alive asks one member whether it runs and knows a leader.
func (c *Config) alive(ctx context.Context, urls []string) bool {
	st := c.status(ctx, urls)
	return st != nil && st.Leader != 0 && len(st.Errors) == 0
}

// status is what one member says of itself; nil: it does not answer.
func (c *Config) status(ctx context.Context, urls []string) *pb.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	for _, text := range urls {
		u, err := url.Parse(text)
		if err != nil {
			continue
		}
		conn, err := c.dial(u.Scheme, u.Host)
		if err != nil {
			continue
		}
		st, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		_ = conn.Close() // a connection for one question
		if err == nil {
			return st
		}
	}
	return nil
}

// dial connects to a client port, with the member's own certificate where TLS is on.
func (c *Config) dial(scheme, address string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	creds := insecure.NewCredentials()
	if scheme == "https" {
		cfg, err := c.ClientTLS.info().ClientConfig()
		if err != nil {
			return nil, err
		}
		creds = credentials.NewTLS(cfg)
	}
	options = append(options, grpc.WithTransportCredentials(creds), grpc.WithNoProxy())
	return grpc.NewClient("passthrough:///"+address, options...)
}
