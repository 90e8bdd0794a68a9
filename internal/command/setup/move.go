package setup

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
)

// moveHost is the transition that gives a configured host the address in --address.
func moveHost(ctx context.Context, old *hostfile.Host, o Options, f facts) (*transition, error) {
	t, err := applyFlags(old, o, f)
	if err != nil {
		return nil, err
	}
	h := f.member.withCluster(t.host)
	t.host = h
	if err := checkMove(ctx, h, o, f.machine); err != nil {
		return nil, err
	}
	from := old.Address
	to := o.Address
	h.Address = to
	h.EtcdListen, _ = f.machine.listenAddress(ctx, to)
	h.Hosts = replaceHost(h.Hosts, from, to)
	h.Seeds = replaceHost(h.Seeds, from, to)
	h.SetMembers(slices.DeleteFunc(slices.Clone(h.Members), func(address string) bool { return address == from }))
	if h.WitnessHost == from {
		h.WitnessHost = to
	}
	t.checks = append(t.checks, t.checkAdoptedAddresses, t.checkAdoptedProxy)
	t.confirm = func(_ context.Context, c command) error {
		fmt.Fprintf(c.console.Err, "Plan:\n  Move %s from %s to %s, and restart its %s.\n"+
			"  Move one host at a time, while the cluster has a leader.\n",
			h.Name, from, to, strings.Join(h.MemberUnits(), " and "))
		return c.flags.confirm(c.console)
	}
	return t, nil
}

// checkMove returns an error if h cannot get the address in --address.
func checkMove(ctx context.Context, h *hostfile.Host, o Options, m machine) error {
	from := h.Address
	to := o.Address
	_, local := m.listenAddress(ctx, to)
	_, wasLocal := m.listenAddress(ctx, from)
	behindNAT := h.EtcdListen == anyAddress && !wasLocal
	others := slices.Concat(h.Hosts, h.Members) // after an interrupted move, they have the new address of a voter
	switch {
	case o.Join:
		return errhint.Flag("address", to, h.ConfigFile+" has "+strconv.Quote(from), "to change the address, omit --join")
	case !hostfile.IsHost(to) || len(h.Hosts) > 1 && hostfile.ValidateHosts([]string{from, to}) != nil:
		return errhint.Flag("address", to, "the other members cannot connect to this address", addressHint)
	case to == h.VIP || !local && slices.Contains(others, to) && (!h.Voter || slices.Contains(others, from)):
		return errhint.Flag("address", to, "another host of the cluster has this address", addressHint)
	case !local && !behindNAT:
		return errhint.Flag("address", to, "not an address of this host", "give the host its new address first")
	}
	return nil
}

// replaceHost returns a copy of hosts in which to replaces from, unless hosts already has it.
func replaceHost(hosts []string, from, to string) []string {
	hosts = slices.Clone(hosts)
	if i := slices.Index(hosts, from); i >= 0 && !slices.Contains(hosts, to) {
		hosts[i] = to
	}
	return hosts
}
