package config

import (
	"net"
	"net/netip"
	"slices"
	"strings"
)

// HBARule is a line of pg_hba.conf. Its fields have no quotes.
type HBARule struct {
	Type, Databases, Users, Method string
	// Address is empty in a local rule. Network is valid if it is an IP address with a mask in the usual notation.
	Address string
	Network netip.Prefix
	Options []string
}

// ParseHBARule parses a line of pg_hba.conf. It returns false for a comment, an include directive or an invalid line.
func ParseHBARule(line string) (HBARule, bool) {
	words := accessWords(line)
	if len(words) < 4 || checkAccess(line) != nil {
		return HBARule{}, false
	}
	r, rest := HBARule{Type: words[0], Databases: words[1], Users: words[2]}, words[3:]
	if r.Type != "local" {
		n, _ := checkClients(rest) // checkAccess has accepted it
		r.Address = strings.Join(rest[:n], " ")
		r.Network, _ = netip.ParsePrefix(r.Address)
		if ip, err := netip.ParseAddr(rest[0]); err == nil {
			mask, _ := netip.ParseAddr(rest[1])
			bits, _ := net.IPMask(mask.AsSlice()).Size() // zero for a mask with gaps, which then covers everything
			r.Network = netip.PrefixFrom(ip, bits)
		}
		rest = rest[n:]
	}
	r.Method, r.Options = rest[0], rest[1:]
	return r, true
}

// MayCover reports whether the rule may apply to a client with the address ip. Host names and keywords always may.
func (r HBARule) MayCover(ip netip.Addr) bool {
	return r.Type != "local" && r.Address != "localhost" && (!r.Network.IsValid() || r.Network.Contains(ip))
}

// OnlyThisHost reports whether the rule applies only to clients on the server's host.
func (r HBARule) OnlyThisHost() bool {
	return slices.Contains([]string{"", "localhost", "samehost"}, r.Address) ||
		r.Network.Masked().Addr().IsLoopback()
}
