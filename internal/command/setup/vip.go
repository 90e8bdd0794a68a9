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
	"github.com/pgha/pgha/internal/hostfile"
)

// vipProbeTimeout exceeds the time after which Linux reports an address without a neighbor as unreachable. That is 3 s,
// or 8 s if the address had one recently.
const vipProbeTimeout = 10 * time.Second

const freeAddressHint = "choose an address of the hosts' subnet that nothing uses, and that DHCP does not assign"

// checkVIP verifies that keepalived is installed and, if the address is new to the cluster, that nothing uses it. It
// sets the interface for the address.
func (d delta) checkVIP(ctx context.Context) (err error) {
	h := d.next
	if h.VIP == "" {
		return nil
	}
	if _, err := exec.LookPath(versioncheck.FindDaemon("keepalived")); err != nil {
		return errhint.With(errors.New("the virtual IP address needs keepalived, which is not installed"),
			"install its package, for example with: apt install keepalived")
	}
	if slices.Contains(append(h.ClientHosts(), h.WitnessHost), h.VIP) {
		return errhint.Flag("vip", h.VIP, "it is the address of a member", freeAddressHint)
	}
	if h.VIPDevice, err = findVIPDevice(h.VIP); err != nil {
		return err
	}
	if d.t.newVIP && addressResponds(ctx, h.VIP) {
		return errhint.Flag("vip", h.VIP, "another machine already uses this address", freeAddressHint)
	}
	return nil
}

// addressResponds reports whether a machine has an address of a local subnet. Without one, the kernel finds no neighbor
// and fails the connection. A timeout therefore means that a machine has dropped the packet.
func addressResponds(ctx context.Context, address string) bool {
	dialer := net.Dialer{Timeout: vipProbeTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", hostfile.HostPort(address, hostfile.PrimaryPort))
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
			return "", errhint.Flag("vip", vip.String(), "it is the address of this host", freeAddressHint)
		case vip == network.Addr() || vip.Is4() && !network.Contains(vip.Next()):
			return "", errhint.Flag("vip", vip.String(), "it is reserved in the subnet "+network.String(), freeAddressHint)
		default:
			return s.device, nil
		}
	}
	return "", errhint.Flag("vip", vip.String(), "not in a subnet of this host ("+strings.Join(own, ", ")+")",
		"all hosts must be in the address's subnet; otherwise use a load balancer and --dns-name")
}
