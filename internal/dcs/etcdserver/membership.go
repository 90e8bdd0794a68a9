package etcdserver

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/parallel"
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

// Normally an operator removes a member, which then stays out, because another host has taken its place.
//
// With RemoveUnlisted, the seeds list all intended members, and a removed member joins again when it starts. Unlisted
// members that have stopped still count as voters, so two stopped members out of five use up all fault tolerance. They
// are removed one at a time, as is a member that is waiting to stop, provided that the responding members form a
// majority of the rest.

const (
	removalInterval = 3 * time.Second
	// removeAfter is how long an unlisted member must be unresponsive before it is removed. removeUnstartedAfter
	// applies to a member that added itself but never started.
	removeAfter          = 5 * time.Second
	removeUnstartedAfter = time.Minute
)

// removeUnlisted runs for the member's lifetime. The etcd leader removes members, or any member does if the leader
// itself is unlisted.
func (m *Member) removeUnlisted(ctx context.Context) {
	if !m.cfg.removesUnlisted() {
		return
	}
	s := m.etcd.Server
	downSince := map[types.ID]time.Time{}
	pause := removalInterval
	if m.cfg.fast {
		pause = stepPause
	}
	for wait.Sleep(ctx, pause) {
		list := call(m.cfg.Seeds)
		var unlisted []*membership.Member
		leader := s.Cluster().Member(s.Leader())
		if m.cfg.removesUnlisted() && slices.Contains(list, m.cfg.AdvertiseClient) && leader != nil &&
			(leader.ID == s.MemberID() || !named(list, leader)) {
			unlisted = slices.DeleteFunc(s.Cluster().Members(), func(o *membership.Member) bool {
				return o.ID == s.MemberID() || o.ID == leader.ID || named(list, o)
			})
		}
		if len(unlisted) == 0 {
			clear(downSince)
			continue
		}
		stopping, up := m.stopping(ctx), m.responding(ctx)
		for _, other := range unlisted {
			if up[other.ID] && !slices.Contains(stopping, stopKey(other.ID)) {
				delete(downSince, other.ID)
				continue
			}
			if downSince[other.ID].IsZero() {
				downSince[other.ID] = time.Now()
			}
			if time.Since(downSince[other.ID]) >= m.removalDelay(other) && m.majorityWithout(other, up) {
				m.removeMember(ctx, other)
				break // remove the next one after this removal is confirmed
			}
		}
	}
}

// responding returns which members respond now.
func (m *Member) responding(ctx context.Context) map[types.ID]bool {
	members := m.etcd.Server.Cluster().Members()
	up := map[types.ID]bool{}
	for i, results := range parallel.Map(members,
		func(other *membership.Member) bool { return m.cfg.responds(ctx, other) }) {
		up[members[i].ID] = results
	}
	return up
}

// majorityWithout reports whether the responding members form a majority after one is removed.
func (m *Member) majorityWithout(removed *membership.Member, up map[types.ID]bool) bool {
	rest, responding := 0, 0
	for _, v := range m.etcd.Server.Cluster().Members() {
		if v.IsLearner || v.ID == removed.ID {
			continue
		}
		rest++
		if up[v.ID] {
			responding++
		}
	}
	return responding > rest/2
}

func (m *Member) removeMember(ctx context.Context, other *membership.Member) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	_, err := m.etcd.Server.RemoveMember(ctx, uint64(other.ID))
	m.log.Warn("removing an etcd member that is no longer listed in pgha.etcd.seeds and is unresponsive or waiting "+
		"to stop",
		zap.String("member", other.Name), zap.Strings("addresses", other.PeerURLs), zap.Error(err))
}

func (m *Member) removalDelay(other *membership.Member) time.Duration {
	switch {
	case len(other.ClientURLs) == 0:
		return removeUnstartedAfter
	case m.cfg.fast:
		return 0
	}
	return removeAfter
}

// named reports whether the list contains a member. A member that never started has published no client address.
func named(list []string, m *membership.Member) bool {
	return slices.ContainsFunc(m.ClientURLs, func(text string) bool {
		u, err := url.Parse(text)
		return err != nil || slices.Contains(list, u.Host)
	})
}

// responds reports whether a member responds on its client port or its peer port.
func (c *Config) responds(ctx context.Context, m *membership.Member) bool {
	if st := c.status(ctx, m.ClientURLs); st != nil && st.Header.MemberId == uint64(m.ID) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	rt := c.peerTransport()
	return slices.ContainsFunc(m.PeerURLs, func(base string) bool { return len(queryPeer(ctx, rt, base)) > 0 })
}

// removedAccordingTo reports whether a majority of this member's cluster no longer lists it. Unlike a timeout this is
// certain, because IDs are never reused.
func (m *Member) removedAccordingTo(found []peerStatus) bool {
	s := m.etcd.Server
	return slices.ContainsFunc(found, func(o peerStatus) bool {
		return o.state == runs && o.cluster == uint64(s.Cluster().ID()) &&
			!slices.ContainsFunc(o.members, func(known *pb.Member) bool { return known.ID == uint64(s.MemberID()) })
	})
}

// preserveData moves away the data of a removed member, replacing earlier preserved data, so that it can join again.
func (c *Config) preserveData(log *zap.Logger) error {
	if err := c.markRemoved(); err != nil {
		return err
	}
	kept := filepath.Clean(c.DataDir) + ".removed"
	if err := fsutil.RemoveAll(kept); err != nil {
		return fmt.Errorf("could not move the data of the removed etcd member: %w", err)
	}
	if err := os.Rename(c.DataDir, kept); err != nil {
		return fmt.Errorf("could not move the data of the removed etcd member: %w", err)
	}
	log.Warn("this etcd member was removed from its cluster; preserved its old data", zap.String("kept", kept))
	return nil
}

// RemovedMarker returns the file that keeps a removed member from joining again.
func RemovedMarker(dataDir string) string { return filepath.Clean(dataDir) + ".left" }

// markRemoved writes RemovedMarker durably.
func (c *Config) markRemoved() error {
	if c.removesUnlisted() {
		return nil
	}
	if err := writeDurably(RemovedMarker(c.DataDir), ""); err != nil {
		return fmt.Errorf("could not record the removal of this member: %w", err)
	}
	return nil
}

// awaitReadmission waits while RemovedMarker exists. The ports stay closed: a removed member must not count as one that
// agrees to a new cluster.
func (c *Config) awaitReadmission(ctx context.Context, log *zap.Logger) error {
	marker := RemovedMarker(c.DataDir)
	why := `was removed from its cluster and stays out of it: disable it, or run "pgha-agent init --join" ` +
		"(without init, delete " + marker + ")"
	for reported := false; ; reported = true {
		if _, err := os.Lstat(marker); err != nil || c.removesUnlisted() {
			return nil //nolint:nilerr // there is no marker
		}
		if !reported {
			log.Warn("this etcd member " + why)
			c.report(why)
		}
		if !wait.Sleep(ctx, removalInterval) {
			return ctx.Err()
		}
	}
}

// denied reports whether etcd requires a login. It reports a missing user name as an invalid argument.
func denied(err error) bool {
	return status.Code(err) == codes.InvalidArgument || status.Code(err) == codes.PermissionDenied
}

func hostPorts(urls []string) (addresses []string) {
	for _, text := range urls {
		if u, err := url.Parse(text); err == nil {
			addresses = append(addresses, u.Host)
		}
	}
	return addresses
}

// queryOthers queries the configured addresses and the members in this member's data.
func (m *Member) queryOthers(ctx context.Context) []peerStatus {
	return m.cfg.queryOthers(ctx, m.ClientAddresses()...)
}
