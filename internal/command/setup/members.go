package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/restapi/client"
)

// This file decides, for --join, whether this host becomes an etcd voter and which lost members it replaces.

const (
	// wantedVoters tolerates one failure. A fourth would raise etcd's majority without tolerating another.
	wantedVoters = 3
	// expiryTimeout limits the wait for the key of a lost member, which expires after ttl.
	expiryTimeout = 5 * time.Minute
)

// seat is this host's place in a running cluster.
type seat struct {
	voter bool
	// seated is set if etcd already has this host's member.
	seated bool
	hosts  []string // of the etcd members afterwards, sorted
	// lost holds the members to remove. confirm is set if neither --replace nor this host's address identifies one.
	lost    []admin.MemberInfo
	confirm bool
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // empty for a member that never started
	return host
}

// withStore calls use with a client of the cluster's etcd.
func (p *plan) withStore(use func(dcs.Store, *pki.Identity) error) error {
	_, identity, err := p.identity()
	if err != nil {
		return err
	}
	defaults := config.Default()
	defaults.Etcd3.Hosts = endpoints(slices.Concat(p.Hosts, p.memberHosts), etcdClientPort)
	store, err := consensus.Open(defaults.Store(), "/service", p.Cluster, consensus.Options{Identity: identity})
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }() // all requests have ended
	return use(store, identity)
}

// withCluster calls use with a client of the running cluster.
func (p *plan) withCluster(use func(*admin.Client) error) error {
	return p.withStore(func(store dcs.Store, identity *pki.Identity) error {
		agents, err := client.New(client.Options{Identity: identity})
		if err != nil {
			return err
		}
		defer agents.Close()
		return use(admin.New(admin.Options{Scope: p.Cluster, Namespace: "/service", Store: store, Agents: agents}))
	})
}

// planSeat reads the membership, and sets the hosts and p.seat accordingly. It changes nothing.
func (p *plan) planSeat(ctx context.Context) error {
	return p.withCluster(func(c *admin.Client) error {
		membership, err := c.Membership(ctx)
		if err == nil && membership.Error != "" {
			err = errors.New(membership.Error)
		}
		if err != nil {
			return errhint.With(fmt.Errorf("--join: could not read the members from etcd: %w", err),
				"check pghactl list on a member, and that this host can reach the port %d", etcdClientPort)
		}
		if p.seat, err = p.chooseSeat(membership); err != nil {
			return err
		}
		p.Hosts, p.voter = p.seat.hosts, p.seat.voter
		p.memberHosts, err = nil, p.noteWitness(membership.Members)
		for _, m := range membership.Members {
			if p.seat.removes(m) {
				continue
			}
			if m.Host != "" {
				p.memberHosts = append(p.memberHosts, m.Host)
			}
		}
		return err
	})
}

func (s seat) removes(m admin.MemberInfo) bool { return slices.Contains(s.lost, m) }

// chooseSeat makes this host a voter if it replaces one, or if fewer than three work. A new voter replaces all that are
// down, because etcd adds no member while one is unreachable.
func (p *plan) chooseSeat(membership admin.Membership) (s seat, _ error) {
	members := membership.Members
	for _, name := range p.Replace {
		known := slices.ContainsFunc(members, func(m admin.MemberInfo) bool { return m.Name == name })
		if !known && !slices.Contains(membership.Removed, name) { // an interrupted run may have removed it
			return s, flagError("replace", name, "the cluster has no such member", "see pghactl member list")
		}
	}
	working := 0
	var down []admin.MemberInfo
	for _, m := range members {
		sameAddress := m.Host == p.Address || hostOf(m.EtcdEndpoint) == p.Address
		named := slices.Contains(p.Replace, m.Name)
		switch {
		case p.existing != nil && m.Name == p.Name && (sameAddress || m.Host+m.EtcdEndpoint == ""):
			s.seated = m.Etcd != ""
		case sameAddress || named || m.Name == p.Name:
			if err := p.checkLost(m, named); err != nil {
				return s, err
			}
			s.lost, s.voter = append(s.lost, m), s.voter || m.Etcd != ""
			s.confirm = s.confirm || !sameAddress && !named && m.Etcd != ""
		case m.EtcdResponding && m.Etcd != "learner":
			working++
		case !m.EtcdResponding && m.EtcdEndpoint != "":
			down = append(down, m)
		}
	}
	s.voter = s.voter || s.seated || working < wantedVoters
	if s.voter && !s.seated {
		if err := s.replaceVoters(down); err != nil {
			return s, err
		}
		s.hosts = []string{p.Address}
	}
	s.addRemainingHosts(members)
	return s, nil
}

// replaceVoters adds the members whose etcd is down to the lost ones.
func (s *seat) replaceVoters(down []admin.MemberInfo) error {
	for _, m := range down {
		if m.Responds() {
			return errhint.With(fmt.Errorf("--join: the etcd of %s is down, but its agent is running", m.Name),
				"run systemctl start pgha-etcd there; to replace that host, stop its agent")
		}
		s.lost, s.confirm = append(s.lost, m), true
	}
	return nil
}

func (s *seat) addRemainingHosts(members []admin.MemberInfo) {
	for _, m := range members {
		if m.EtcdEndpoint != "" && !s.removes(m) {
			s.hosts = append(s.hosts, hostOf(m.EtcdEndpoint))
		}
	}
	slices.Sort(s.hosts)
}

// checkLost refuses to take the place of a member that is running.
func (p *plan) checkLost(m admin.MemberInfo, named bool) error {
	switch {
	case !m.Responds() && !m.EtcdResponding:
		return nil
	case named:
		return flagError("replace", m.Name, "this member is running",
			"stop it first: systemctl disable --now pgha-agent pgha-etcd")
	case m.Name == p.Name:
		return flagError("name", p.Name, "the cluster already has a member of this name, which is running",
			"choose another one with --name")
	}
	return flagError("address", p.Address, "member "+m.Name+" has this address", "set --address to this host's")
}

// confirmSeat shows which members will be removed, and asks unless the flags or the address have decided. The answer
// comes from the terminal, because standard input may be the pipe with the token.
func (p *plan) confirmSeat(console Console) error {
	if len(p.seat.lost) == 0 {
		return nil
	}
	var names []string
	fmt.Fprintln(console.Err, "Plan:")
	for _, m := range p.seat.lost {
		names = append(names, m.Name)
		fmt.Fprintf(console.Err, "  Remove %s from the cluster. It does not respond.\n",
			strings.TrimSuffix(m.Name+" ("+cmp.Or(m.Host, hostOf(m.EtcdEndpoint))+")", " ()"))
	}
	role := "a standby"
	if p.Witness {
		role = "a witness"
	} else if p.voter {
		role += " and etcd voter"
	}
	fmt.Fprintf(console.Err, "  Make %s (%s) %s.\n", p.Name, p.Address, role)
	if !p.seat.confirm || p.Force {
		return nil
	}
	refusal := errhint.With(
		fmt.Errorf("--join: the removal of %s was not confirmed; nothing was changed", strings.Join(names, ", ")),
		"if the host is permanently lost, add --replace %s; otherwise start it first", strings.Join(names, ","))
	if !console.Interactive {
		terminal, err := os.Open("/dev/tty")
		if err != nil {
			return refusal
		}
		defer func() { _ = terminal.Close() }() // read-only
		console.In = terminal
	}
	if !console.agrees() {
		return refusal
	}
	return nil
}

// removals returns the changes that remove the lost members. They precede all changes of this host.
func (p *plan) removals(ctx context.Context, progress io.Writer) (changes []change) {
	for _, m := range p.seat.lost {
		changes = append(changes, change{"Removed " + m.Name + " from the cluster.", func() error {
			return p.withCluster(func(c *admin.Client) error { return remove(ctx, c, m.Name, progress) })
		}})
	}
	return changes
}

// remove waits until the key of a lost member has expired, and then removes it.
func remove(ctx context.Context, c *admin.Client, name string, progress io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, expiryTimeout)
	defer cancel()
	for start, next := time.Now(), time.Duration(0); ; {
		membership, err := c.Membership(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(membership.Members, func(m admin.MemberInfo) bool { return m.Name == name })
		if i < 0 && membership.Error == "" {
			return nil
		}
		if i >= 0 && (membership.Members[i].Role == "" || membership.Members[i].Responds()) {
			_, err := c.RemoveMember(ctx, name) // it refuses a member that has returned
			return err
		}
		if waited := time.Since(start); waited >= next {
			fmt.Fprintf(progress, "Waiting for the registration of %s to expire, which takes up to ttl (%.0f s so far)...\n",
				name, waited.Seconds())
			next += requestTimeout
		}
		if !wait.Sleep(ctx, time.Second) {
			return fmt.Errorf("could not remove %s: its agent is still registered, but this host cannot reach it", name)
		}
	}
}
