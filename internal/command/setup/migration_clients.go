package setup

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/command/lockstep"
)

// poolerGrace is how long a proxy or a pooler may take to stop. New clients are refused meanwhile.
const poolerGrace = 200 * time.Millisecond

// clientPath holds the units through which clients reach the cluster.
type clientPath struct{ vip, proxies []unit }

func (m *migration) formerPath() clientPath { return clientPath{m.Keepalived, m.Proxies} }

func (m *migration) ownPath() (p clientPath) {
	for _, name := range m.Host.ClientUnits() {
		if name == "pgha-vip" {
			p.vip = ownUnits(name)
		} else {
			p.proxies = append(p.proxies, ownUnits(name)...)
		}
	}
	return p
}

// clientSteps replaces one path by the other. The two keepalived do not see each other, so all of the first kind stop
// before the second kind starts, and the host that has the virtual IP address keeps it throughout. That host
// goes last.
func (m *migration) clientSteps(from, to clientPath, text string) [3]migrationStep {
	return [3]migrationStep{
		{run: func(ctx context.Context) error {
			if m.holdsVIP(true) {
				m.swapped = lockstep.Rehearse
				return nil
			}
			m.swapped = m.Goal
			return m.swapPath(ctx, from, to)
		}},
		{run: func(ctx context.Context) error { return m.swapPath(ctx, from, to) }, skip: m.swapped == m.Goal},
		{text: text, run: func(ctx context.Context) error {
			if err := enableUnits(ctx, to.vip); err != nil {
				return err
			}
			return systemctl(ctx, "daemon-reload") // for the changes of setBoot
		}},
	}
}

func (m *migration) swapPath(ctx context.Context, from, to clientPath) error {
	holder := m.holdsVIP(true)
	// On the loopback interface, the address remains usable while no keepalived has it. It expires if this process dies.
	pin := func(verb string, lifetime ...string) error {
		if !holder {
			return nil
		}
		vip := netip.MustParseAddr(m.Host.VIP)
		prefix := netip.PrefixFrom(vip, vip.BitLen()).String()
		_, err := run(ctx, "ip", append([]string{"address", verb, prefix, "dev", "lo"}, lifetime...)...)
		return err
	}
	hold := func() error { return pin("replace", "valid_lft", "30", "preferred_lft", "30") }
	for _, action := range []func() error{
		func() error { return setBoot(ctx, "disable", slices.Concat(from.vip, from.proxies)) },
		func() error { return setBoot(ctx, "enable", to.proxies) },
		hold,
		func() error { return stopUnits(ctx, commandTimeout, from.vip) },
		func() error { return pin("del") }, // pgha-vip removes a route of the address when it stops
		hold,
		func() error { return stopUnits(ctx, poolerGrace, from.proxies) },
		func() error { return startUnits(ctx, to.proxies) },
	} {
		if err := action(); err != nil {
			return err
		}
	}
	if !holder {
		return nil
	}
	if err := enableUnits(ctx, to.vip); err != nil {
		return err
	}
	// If this host does not get the address, another one does in the next step.
	_ = await(ctx, func(context.Context) error { return require(m.holdsVIP(false), "keepalived has not taken the address") })
	return pin("del")
}

// holdsVIP reports whether an interface of this host has the virtual IP address.
func (m *migration) holdsVIP(withLoopback bool) bool {
	devices, _ := net.Interfaces() // without them, keepalived decides
	return m.Host.VIP != "" && slices.ContainsFunc(devices, func(device net.Interface) bool {
		addresses, _ := device.Addrs()
		return (withLoopback || device.Flags&net.FlagLoopback == 0) && slices.ContainsFunc(addresses, func(a net.Addr) bool {
			prefix, _ := netip.ParsePrefix(a.String())
			return prefix.Addr().String() == m.Host.VIP
		})
	})
}
