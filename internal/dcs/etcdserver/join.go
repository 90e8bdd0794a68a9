package etcdserver

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
)

// Scaling up. A new member adds itself as a learner, which replicates all data but does not vote. Two voters would be
// worse than one, because the loss of either stops the cluster, so learners are promoted in pairs.

// maxLearners is the maximum number of learners. etcd's default of one would not allow a pair.
const maxLearners = 8

const (
	// changeTimeout bounds a membership change. etcd drops one of two concurrent changes without a response.
	changeTimeout = 2 * time.Second
	stepPause     = 500 * time.Millisecond
)

// join adds this member to the cluster of a running member and adopts its member list.
func (c *Config) join(ctx context.Context, by peerStatus) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	conn, err := c.dial(by.address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	cluster := pb.NewClusterClient(conn)
	own := c.peerURL()
	members := by.members
	i := slices.IndexFunc(members, func(m *pb.Member) bool { return c.hasPeerAddress(m.PeerURLs) })
	if i >= 0 && len(members[i].ClientURLs) > 0 {
		// This member has run before and lost its data and votes, so it must not return under the same ID.
		if st := c.status(ctx, members[i].ClientURLs); st != nil && st.Header.MemberId == members[i].ID {
			return fmt.Errorf("member %q is already running with the same address %s", members[i].Name, own)
		}
		if members[i].Name != c.Name { // that member may return later at another address
			return fmt.Errorf("%s is the address of member %q, which is not running: start that member, or remove "+
				"it (pghactl member remove %x)", own, members[i].Name, members[i].ID)
		}
		if _, err := cluster.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: members[i].ID}); err != nil {
			return fmt.Errorf("could not remove member %x, whose data is lost: %w", members[i].ID, err)
		}
		members = slices.Delete(members, i, i+1)
		i = -1
	}
	if err := checkDistinctAddresses(ctx, members, c.AdvertisePeer); err != nil {
		return err
	}
	if i < 0 {
		added, err := cluster.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{own}, IsLearner: true})
		if err != nil {
			return fmt.Errorf("could not add this member: %w", err)
		}
		members = added.Members
	}
	c.joined = map[string]string{}
	for _, m := range members {
		name := m.Name
		if c.hasPeerAddress(m.PeerURLs) {
			name = c.Name
		} else if name == "" || name == c.Name { // not started yet, or a duplicate name; only the address matters
			name = fmt.Sprintf("%x", m.ID)
		}
		for _, u := range m.PeerURLs {
			c.joined[name] = u
		}
	}
	return nil
}

// checkDistinctAddresses checks that each member's name resolves to its own address. etcd identifies the local member
// by comparing these addresses. An unresolvable name blocks it for half a minute, and two names with one address, as
// after a recent DNS change, give it another member's identity.
func checkDistinctAddresses(ctx context.Context, members []*pb.Member, own string) error {
	seen := map[string]string{}
	names := []string{own}
	for _, m := range members {
		for _, text := range m.PeerURLs {
			if u, err := url.Parse(text); err == nil && u.Host != own {
				names = append(names, u.Host)
			}
		}
	}
	for _, name := range names {
		host, port, err := net.SplitHostPort(name)
		if err != nil {
			return err
		}
		found, err := net.DefaultResolver.LookupIPAddr(ctx, host)
		if err != nil {
			return err
		}
		address := net.JoinHostPort(found[0].String(), port)
		if seen[address] != "" {
			return fmt.Errorf("%s and %s resolve to the same address, %s", seen[address], name, address)
		}
		seen[address] = name
	}
	return nil
}

// voteHelps reports whether promoting this learner increases fault tolerance, because it results in an odd number of
// voters, either directly or together with another running learner.
func (m *Member) voteHelps(ctx context.Context) bool {
	own, voters := m.etcd.Server.MemberID(), 0
	var learners []*membership.Member
	for _, other := range m.etcd.Server.Cluster().Members() {
		switch {
		case !other.IsLearner:
			voters++
		case other.ID != own && len(other.ClientURLs) > 0:
			learners = append(learners, other)
		}
	}
	return voters%2 == 0 ||
		slices.ContainsFunc(learners, func(l *membership.Member) bool { return m.cfg.alive(ctx, l.ClientURLs) })
}

// updatePeerAddress publishes this member's peer address if it has changed since the member joined.
func (m *Member) updatePeerAddress(ctx context.Context) {
	s := m.etcd.Server
	own := m.cfg.peerURL()
	known := s.Cluster().Member(s.MemberID())
	if known == nil || slices.Contains(known.PeerURLs, own) {
		return
	}
	now := membership.Member{
		ID:             s.MemberID(),
		RaftAttributes: membership.RaftAttributes{PeerURLs: []string{own}, IsLearner: known.IsLearner},
	}
	for reported := false; ; reported = true {
		uctx, cancel := context.WithTimeout(ctx, changeTimeout)
		_, err := s.UpdateMember(uctx, now)
		cancel()
		if err == nil {
			m.log.Info("updated the peer address of this etcd member", zap.Strings("before", known.PeerURLs),
				zap.String("now", own))
			return
		}
		if !reported {
			m.log.Warn("could not update the peer address of this etcd member; retrying",
				zap.Strings("known", known.PeerURLs), zap.Error(err))
		}
		if !wait.Sleep(ctx, stepPause) {
			return
		}
	}
}
