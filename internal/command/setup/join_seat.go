package setup

import (
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file decides, for --join, whether this host becomes an etcd voter and which lost members it replaces.

// wantedVoters tolerates one failure. A fourth would raise etcd's majority without tolerating another.
const wantedVoters = 3

// seatState is the relation of this host to the running etcd.
type seatState int

const (
	seatUnknown seatState = iota // the transition does not change etcd's members
	seated                       // etcd has this host's member
	unseated                     // etcd lacks it, so any data of the local etcd is that of a former member
)

// applicant is the host that joins.
type applicant struct {
	name, address string
	replace       []string // --replace
	configured    bool     // init has set it up before, so the cluster may have its member
	passive       bool     // --delay or --report-only, with which it takes no seat
}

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

func (s seat) removes(m admin.MemberInfo) bool { return slices.Contains(s.lost, m) }

// chooseSeat makes this host a voter if it replaces one, or if fewer than three work. A new voter replaces all that are
// down, because etcd adds no member while one is unreachable.
func (a applicant) chooseSeat(membership admin.Membership) (s seat, _ error) {
	members := membership.Members
	for _, name := range a.replace {
		known := slices.ContainsFunc(members, func(m admin.MemberInfo) bool { return m.Name == name })
		if !known && !slices.Contains(membership.Removed, name) { // an interrupted run may have removed it
			return s, errhint.Flag("replace", name, "the cluster has no such member", "see pghactl member list")
		}
	}
	working := 0
	var down []admin.MemberInfo
	for _, m := range members {
		sameAddress := m.Host == a.address || hostfile.HostOf(m.EtcdEndpoint) == a.address
		named := slices.Contains(a.replace, m.Name)
		switch {
		case a.configured && m.Name == a.name && (sameAddress || m.Host+m.EtcdEndpoint == ""):
			s.seated = m.Etcd != ""
		case sameAddress || named || m.Name == a.name:
			if err := a.checkLost(m, named); err != nil {
				return s, err
			}
			s.lost = append(s.lost, m)
			s.voter = s.voter || m.Etcd != ""
			s.confirm = s.confirm || !sameAddress && !named && m.Etcd != ""
		case m.EtcdResponding && m.Etcd != "learner":
			working++
		case !m.EtcdResponding && m.EtcdEndpoint != "":
			down = append(down, m)
		}
	}
	if a.passive {
		s.voter = s.seated
		s.addRemainingHosts(members)
		return s, checkTakesNoSeat(s.lost)
	}
	s.voter = s.voter || s.seated || working < wantedVoters
	if s.voter && !s.seated {
		if err := s.replaceVoters(down); err != nil {
			return s, err
		}
		s.hosts = []string{a.address}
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
		s.lost = append(s.lost, m)
		s.confirm = true
	}
	return nil
}

func (s *seat) addRemainingHosts(members []admin.MemberInfo) {
	for _, m := range members {
		if m.EtcdEndpoint != "" && !s.removes(m) {
			s.hosts = append(s.hosts, hostfile.HostOf(m.EtcdEndpoint))
		}
	}
	slices.Sort(s.hosts)
}

// checkLost refuses to take the place of a member that is running.
func (a applicant) checkLost(m admin.MemberInfo, named bool) error {
	switch {
	case !m.Responds() && !m.EtcdResponding:
		return nil
	case named:
		return errhint.Flag("replace", m.Name, "this member is running",
			"stop it first: systemctl disable --now pgha-agent pgha-etcd")
	case m.Name == a.name:
		return errhint.Flag("name", a.name, "the cluster already has a member of this name, which is running",
			"choose another one with --name")
	}
	return errhint.Flag("address", a.address, "member "+m.Name+" has this address", "set --address to this host's")
}

// assign gives h the hosts that the cluster has after the join. It refuses a witness that adds no fault tolerance.
func (s seat) assign(h *hostfile.Host, members []admin.MemberInfo) error {
	h.Hosts = s.hosts
	h.Voter = s.voter
	h.WitnessHost = ""
	var hosts []string
	for _, m := range members {
		if s.removes(m) {
			continue
		}
		hosts = append(hosts, m.Host)
		if isWitnessMember(m) {
			h.WitnessHost = hostfile.HostOf(m.EtcdEndpoint)
		}
	}
	h.SetMembers(hosts)
	switch {
	case !h.IsWitness():
		return nil
	case !h.Voter:
		return errhint.Flag("witness", "", "etcd already has three working voters",
			"stop the host that the witness is to replace, or omit --witness to add a server")
	case h.WitnessHost != "" && h.WitnessHost != h.Address:
		return errhint.Flag("witness", "", "the cluster already has a witness, "+h.WitnessHost,
			"omit --witness to add a server")
	}
	h.WitnessHost = h.Address
	return nil
}
