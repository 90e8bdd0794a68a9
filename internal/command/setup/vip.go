package setup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/versioncheck"
)

// vipProbeTimeout exceeds the time after which Linux reports an address without a neighbor as unreachable. That is 3 s,
// or 8 s if the address had one recently.
const vipProbeTimeout = 10 * time.Second

const freeAddressHint = "choose an address of the hosts' subnet that nothing uses, and that DHCP does not assign"

// checkVIP verifies that keepalived is installed and, if the address is new to the cluster, that nothing uses it. It
// sets the interface for the address.
func (p *plan) checkVIP(ctx context.Context) (err error) {
	if p.VIP == "" {
		return nil
	}
	if _, err := exec.LookPath(versioncheck.FindDaemon("keepalived")); err != nil {
		return errhint.With(errors.New("the virtual IP address needs keepalived, which is not installed"),
			"install its package, for example with: apt install keepalived")
	}
	if slices.Contains(append(p.clientHosts(), p.WitnessHost), p.VIP) {
		return flagError("vip", p.VIP, "it is the address of a member", freeAddressHint)
	}
	if p.VIPDevice, err = findVIPDevice(p.VIP); err != nil {
		return err
	}
	isNew := p.first || p.old != nil && p.settings.Clients.VIP == ""
	if isNew && addressResponds(ctx, p.VIP) {
		return flagError("vip", p.VIP, "another machine already uses this address", freeAddressHint)
	}
	return nil
}

// addressResponds reports whether a machine has an address of a local subnet. Without one, the kernel finds no neighbor
// and fails the connection. A timeout therefore means that a machine has dropped the packet.
func addressResponds(ctx context.Context, address string) bool {
	dialer := net.Dialer{Timeout: vipProbeTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", hostPort(address, primaryPort))
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return !errors.Is(err, syscall.EHOSTUNREACH) && ctx.Err() == nil
}

// subnet is an address of this host with its prefix length.
type subnet struct {
	device string
	prefix netip.Prefix
}

// findVIPDevice is vipDevice for the subnets of this host.
func findVIPDevice(vip string) (string, error) {
	var subnets []subnet
	devices, err := net.Interfaces()
	for _, device := range devices {
		addresses, failure := device.Addrs()
		err = errors.Join(err, failure)
		for _, a := range addresses {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil && device.Flags&net.FlagMulticast != 0 {
				subnets = append(subnets, subnet{device.Name, prefix})
			}
		}
	}
	if err != nil {
		return "", fmt.Errorf("could not list the network interfaces of this host: %w", err)
	}
	return vipDevice(netip.MustParseAddr(vip), subnets)
}

// vipDevice returns the interface whose subnet contains the address. It fails if no host can hold the address there.
func vipDevice(vip netip.Addr, subnets []subnet) (string, error) {
	var own []string
	for _, s := range subnets {
		network := s.prefix.Masked()
		switch {
		case s.prefix.IsSingleIP() || !s.prefix.Addr().IsGlobalUnicast(): // such as the virtual address itself
		case !network.Contains(vip):
			own = append(own, network.String())
		case vip == s.prefix.Addr():
			return "", flagError("vip", vip.String(), "it is the address of this host", freeAddressHint)
		case vip == network.Addr() || vip.Is4() && !network.Contains(vip.Next()):
			return "", flagError("vip", vip.String(), "it is reserved in the subnet "+network.String(), freeAddressHint)
		default:
			return s.device, nil
		}
	}
	return "", flagError("vip", vip.String(), "not in a subnet of this host ("+strings.Join(own, ", ")+")",
		"all hosts must be in the address's subnet; otherwise use a load balancer and --dns-name")
}

// vrrp holds keepalived's settings for a virtual IP address.
type vrrp struct {
	Prefix netip.Prefix
	// Group is the setting for a link-local multicast group that IANA has not assigned. Each pair of it and RouterID
	// belongs to one of 25,500 consecutive addresses, so clusters in one subnet do not collide.
	Group    string
	RouterID int
}

func vrrpOf(address string) vrrp {
	vip := netip.MustParseAddr(address) // host.validate has checked it
	bytes := vip.As16()
	n := int(bytes[13])<<16 | int(bytes[14])<<8 | int(bytes[15])
	group := fmt.Sprintf("vrrp_mcast_group6 ff02::7067:%x", n/255%100)
	if vip.Is4() {
		group = fmt.Sprint("vrrp_mcast_group4 224.0.0.", 151+n/255%100)
	}
	return vrrp{Prefix: netip.PrefixFrom(vip, vip.BitLen()), Group: group, RouterID: n%255 + 1}
}
