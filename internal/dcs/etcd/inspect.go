package etcd

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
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
	resp, err := e.maint.Status(ctx, &pb.StatusRequest{})
	if status.Code(err) != codes.PermissionDenied {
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
	p.noResponse = ctx.Err() != nil || status.Code(err) == codes.DeadlineExceeded || e.unreachable.Load()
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
			return dcs.StoreMember{Endpoint: p.address, Error: p.err.Error(), Rejected: !p.noResponse}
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
