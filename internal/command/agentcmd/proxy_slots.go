package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/deploy/haproxy"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// spareSlots is small because pgha.lua inspects every server ten times per second.
	spareSlots = 5
	// retireAfter is the number of consecutive member lists without a member after which it is no longer routed to,
	// because another cluster may reuse its address. That is about ten minutes.
	retireAfter = 600
	// resolveInterval is how often host names are resolved again. After a failure the last address remains in use.
	resolveInterval = 10 * time.Second
)

// proxySlots assigns the members to a fixed set of HAProxy's servers. A reload would leave the poolers' sessions in a
// process that no longer runs health checks.
type proxySlots struct {
	syncer *addressSyncer
	slots  []proxySlot
	// file saves the members, unless it is empty.
	file string
}

type proxySlot struct {
	member   string // host:port of PostgreSQL, or empty
	absent   int    // the number of consecutive member lists without it
	resolved time.Time
	// active is the address with which the server is enabled, or zero.
	active netip.AddrPort
}

func slotName(i int) string { return "member" + strconv.Itoa(i+1) }

func newProxySlots(syncer *addressSyncer, members []string) *proxySlots {
	syncer.keepDisabled = true
	s := &proxySlots{syncer: syncer, slots: make([]proxySlot, len(members)+spareSlots)}
	_ = s.assign(members) // there are enough slots
	return s
}

// restore sets the file that saves the members. If it lists any, the others are not routed to until an agent reports
// them, because another machine may have taken the address of a replaced host.
func (s *proxySlots) restore(file string) {
	s.file = file
	if saved := config.ReadAddresses(file); len(saved) > 0 {
		clear(s.slots)
		_ = s.assign(saved) // the initial members include these
	}
}

// servers returns the placeholders for HAProxy's configuration.
func (s *proxySlots) servers(agentPort int) (servers []haproxy.Server) {
	for i := range s.slots {
		servers = append(servers, haproxy.Server{
			Name:      slotName(i),
			Address:   "127.0.0.1:1",
			AgentPort: agentPort,
			Disabled:  true,
		})
	}
	return servers
}

// follow keeps HAProxy's servers up to date until ctx ends. The initial members are routed to even if no agent
// responds.
func (s *proxySlots) follow(ctx context.Context, poller *clusterPoller) {
	for wait.Sleep(ctx, proxyCheckInterval/50) {
		if _, err := s.syncer.execute(ctx, "show info"); err == nil {
			break
		}
	}
	for err := s.apply(ctx); wait.Sleep(ctx, proxyCheckInterval); err = errors.Join(s.poll(ctx, poller), s.apply(ctx)) {
		s.syncer.report(err)
	}
}

func (s *proxySlots) poll(ctx context.Context, poller *clusterPoller) error {
	known := poller.known
	members, err := poller.members(ctx)
	var list []string
	for _, m := range members {
		if m.Host != "" {
			list = append(list, net.JoinHostPort(m.Host, strconv.Itoa(m.Port)))
		}
	}
	// Without a leader, the list may be from a store that the cluster has left, so another agent is asked next.
	if !slices.ContainsFunc(members, func(m restapi.ClusterMember) bool { return strings.HasSuffix(m.Role, "leader") }) {
		poller.known = known
		if err == nil && len(known) > 0 {
			poller.preferred = known[rand.N(len(known))] //nolint:gosec // not a secret
		}
		return err
	}
	return errors.Join(s.assign(list), s.save())
}

// save records the members that are routed to. That includes those that are briefly absent, because after a power
// failure they may be the first to return.
func (s *proxySlots) save() error {
	if s.file == "" {
		return nil
	}
	var members []string
	for _, slot := range s.slots {
		if slot.member != "" {
			members = append(members, slot.member)
		}
	}
	return config.SaveAddresses(s.file, members)
}

// assign gives each member a slot. It fails if none is free.
func (s *proxySlots) assign(members []string) (err error) {
	for i := range s.slots {
		s.slots[i].absent++
	}
	for _, member := range members {
		i := slices.IndexFunc(s.slots, func(slot proxySlot) bool { return slot.member == member })
		if i < 0 {
			i = slices.IndexFunc(s.slots, func(slot proxySlot) bool { return slot.member == "" })
		}
		if i < 0 {
			err = fmt.Errorf("no server is free for member %q: add it to --members, and restart the proxy", member)
			continue
		}
		s.slots[i].member, s.slots[i].absent = member, 0
	}
	return err
}

// apply sets the addresses of HAProxy's servers, and then enables or disables them.
func (s *proxySlots) apply(ctx context.Context) (err error) {
	for i, slot := range s.slots {
		if slot.member != "" && time.Since(slot.resolved) > resolveInterval {
			err = errors.Join(err, s.resolve(ctx, i))
		}
	}
	if failure := s.syncer.reconcile(ctx); failure != nil {
		return errors.Join(err, failure)
	}
	for i, slot := range s.slots {
		switch address := s.syncer.members[slotName(i)]; {
		case slot.member != "" && slot.absent > retireAfter:
			if err := s.setServer(ctx, i, "state maint"); err != nil {
				return err
			}
			s.syncer.log.Info("stopped routing to a member that has left the cluster",
				zap.String("member", slot.member))
			delete(s.syncer.members, slotName(i))
			s.slots[i] = proxySlot{}
		case address != slot.active:
			// A server that is simply enabled counts as up until its first check, so a standby would receive writes.
			if err := s.setServer(ctx, i, "state drain", "health down", "state ready"); err != nil {
				return err
			}
			s.slots[i].active = address
		}
	}
	return err
}

func (s *proxySlots) resolve(ctx context.Context, i int) error {
	ctx, cancel := context.WithTimeout(ctx, clusterPollTimeout)
	defer cancel()
	host, port, _ := net.SplitHostPort(s.slots[i].member)
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return err
	}
	// The order of DNS records can change with each response.
	ip := slices.MinFunc(ips, func(a, b netip.Addr) int { return a.Unmap().Compare(b.Unmap()) })
	s.syncer.set(slotName(i), net.JoinHostPort(ip.Unmap().String(), port))
	s.slots[i].resolved = time.Now()
	return nil
}

// setServer changes a server in both backends.
func (s *proxySlots) setServer(ctx context.Context, i int, settings ...string) error {
	for _, backend := range []string{"primary", "replicas"} {
		for _, setting := range settings {
			if _, err := s.syncer.execute(ctx, "set server "+backend+"/"+slotName(i)+" "+setting); err != nil {
				return err
			}
		}
	}
	return nil
}
