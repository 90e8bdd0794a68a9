package setup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/versioncheck"
)

// runningVIPConfig is the copy of the configuration that pgha-vip.service makes when it starts.
const runningVIPConfig = "/run/pgha-vip/keepalived.conf"

// vipProbeTimeout exceeds the time after which Linux reports an address without a neighbor as unreachable. That is 3 s,
// or 8 s if the address had one recently.
const vipProbeTimeout = 10 * time.Second

// keepalivedFormat names no other host, so it remains valid when hosts are replaced.
const keepalivedFormat = `# Written by "pgha-agent init" for the unit pgha-vip. It is replaced when init runs with flags.
global_defs {
    vrrp_version 3
    # A group of its own keeps other VRRP routers on this network from seeing the router ID.
    {group}
    # Switches and clients that have missed a move are corrected.
    vrrp_garp_master_refresh 10
    max_auto_priority -1
    script_user pgha-vip
    enable_script_security
}

# The proxy responds.
vrrp_script proxy {
    script "/bin/bash {check} /live"
    interval 1
    timeout 1
    fall 3
    init_fail
}

# It has had a route to a primary within the time for which it lets connections wait.
vrrp_script route {
    script "/bin/bash {check} /primary"
    interval 2
    timeout 2
    fall 15
    init_fail
}

vrrp_instance pgha {
    interface {interface}
    virtual_router_id {id}
    # A move disconnects the clients, so a host that returns does not take the address back.
    state BACKUP
    nopreempt
    # Another host takes over after 3.6 intervals, which is about when a standby replaces a lost primary.
    advert_int 0.8
    virtual_ipaddress {
        {entry}
    }
    track_script {
        proxy
        route
    }
}
`

// checkScriptFormat needs no other program than bash, and starts no process.
const checkScriptFormat = `# Written by "pgha-agent init". Succeeds if the local proxy returns 200 for the path $1.
exec 3<>/dev/tcp/127.0.0.1/%d && printf 'GET %%s HTTP/1.0\r\n\r\n' "$1" >&3 && read -r _ status _ <&3 && [ "$status" = 200 ]
`

// stopScriptFormat covers the sessions of the proxy and the poolers alike. Once the address is gone, the kernel could
// not notify their clients.
const stopScriptFormat = `# Written by "pgha-agent init". Resets the connections before the address moves.
# Without the route, a client that reconnects at once gets no response until another host has the address.
ip route del table local %[1]s 2>/dev/null && ss --tcp --kill src '[%[1]s]' >/dev/null
`

// subnet is an address of this host with its prefix length.
type subnet struct {
	device string
	prefix netip.Prefix
}

func localSubnets() (subnets []subnet, _ error) {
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
		return nil, fmt.Errorf("could not list the network interfaces of this host: %w", err)
	}
	return subnets, nil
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

const freeAddressHint = "choose an address of the hosts' subnet that nothing uses, and that DHCP does not assign"

// vipEntry returns the address with a full-length prefix, so that it is never the source of the host's connections.
func (p *plan) vipEntry() string {
	vip := netip.MustParseAddr(p.VIP)
	return netip.PrefixFrom(vip, vip.BitLen()).String()
}

// vrrpIdentity returns the setting for a link-local multicast group, and a router ID. Each pair belongs to one of 25,500
// consecutive addresses, so clusters in one subnet do not collide. IANA has not assigned the groups.
func vrrpIdentity(vip netip.Addr) (group string, id int) {
	bytes := vip.As16()
	n := int(bytes[13])<<16 | int(bytes[14])<<8 | int(bytes[15])
	if vip.Is4() {
		return fmt.Sprint("vrrp_mcast_group4 224.0.0.", 151+n/255%100), n%255 + 1
	}
	return fmt.Sprintf("vrrp_mcast_group6 ff02::7067:%x", n/255%100), n%255 + 1
}

func (p *plan) vipFiles() ([]file, error) {
	if p.VIP == "" {
		return nil, nil
	}
	subnets, err := localSubnets()
	if err != nil {
		return nil, err
	}
	vip := netip.MustParseAddr(p.VIP)
	device, err := vipDevice(vip, subnets)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(filepath.Dir(p.Config), "vip")
	group, id := vrrpIdentity(vip)
	text := strings.NewReplacer("{group}", group, "{id}", fmt.Sprint(id), "{interface}", device,
		"{entry}", p.vipEntry(), "{check}", dir+"/check").Replace(keepalivedFormat)
	return []file{
		{path: dir + "/check", text: fmt.Sprintf(checkScriptFormat, healthPort), group: -1, public: true, update: true},
		{path: dir + "/stop", text: fmt.Sprintf(stopScriptFormat, vip), group: -1, public: true, update: true},
		{path: dir + "/keepalived.conf", text: text, group: -1, public: true, update: true},
	}, nil
}

// checkVIP verifies that keepalived is installed and, if the address is new to the cluster, that nothing uses it.
func (p *plan) checkVIP(ctx context.Context) error {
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
	if _, err := p.vipFiles(); err != nil {
		return err
	}
	isNew := p.first || p.existing != nil && p.storedClients.VIP == ""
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
