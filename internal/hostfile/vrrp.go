package hostfile

import (
	"fmt"
	"net/netip"
)

// vrrp holds keepalived's settings for a virtual IP address.
type vrrp struct {
	Prefix netip.Prefix
	// Group is the setting for a link-local multicast group that IANA has not assigned. Each pair of it and RouterID
	// belongs to one of 25,500 consecutive addresses, so clusters in one subnet do not collide.
	Group    string
	RouterID int
}

func vrrpOf(address string) vrrp {
	vip := netip.MustParseAddr(address) // Host.Validate has checked it
	bytes := vip.As16()
	n := int(bytes[13])<<16 | int(bytes[14])<<8 | int(bytes[15])
	group := fmt.Sprintf("vrrp_mcast_group6 ff02::7067:%x", n/255%100)
	if vip.Is4() {
		group = fmt.Sprint("vrrp_mcast_group4 224.0.0.", 151+n/255%100)
	}
	return vrrp{Prefix: netip.PrefixFrom(vip, vip.BitLen()), Group: group, RouterID: n%255 + 1}
}
