package etcdserver

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
)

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
	if err := os.RemoveAll(kept); err != nil {
		return fmt.Errorf("could not move the data of the removed etcd member: %w", err)
	}
	if err := os.Rename(c.DataDir, kept); err != nil {
		return fmt.Errorf("could not move the data of the removed etcd member: %w", err)
	}
	log.Warn("this etcd member was removed from its cluster; preserved its old data", zap.String("kept", kept))
	return nil
}
