package netfence

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// maxTableName is safely below the kernel's limit on the length of a table name.
const maxTableName = 200

// Endpoint is the port and the addresses on which a server listens. It is unique within a network namespace, so the
// table is named after it.
type Endpoint struct {
	Port uint16 `json:"port"`
	// Addresses restricts the fence to these local addresses. Empty means all addresses.
	Addresses []netip.Addr `json:"addresses,omitempty"`
}

// NewEndpoint parses addresses in the format of listen_addresses. If they contain a wildcard or a host name other than
// localhost, the fence covers the port on all addresses. An invalid port yields the zero Endpoint.
func NewEndpoint(addresses []string, port int) Endpoint {
	if port < 1 || port > 65535 {
		return Endpoint{}
	}
	e := Endpoint{Port: uint16(port)}
	for _, a := range addresses {
		if strings.TrimSpace(a) == "localhost" {
			e.Addresses = append(e.Addresses, netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback())
			continue
		}
		ip, err := netip.ParseAddr(strings.TrimSpace(a))
		if err != nil || ip.IsUnspecified() {
			return Endpoint{Port: e.Port}
		}
		e.Addresses = append(e.Addresses, ip.Unmap().WithZone(""))
	}
	slices.SortFunc(e.Addresses, netip.Addr.Compare)
	e.Addresses = slices.Compact(e.Addresses)
	if len(e.Table()) > maxTableName {
		e.Addresses = nil
	}
	return e
}

// IsZero reports whether e disables the fence.
func (e Endpoint) IsZero() bool { return e.Port == 0 }

// Equal reports whether e and o result in the same table and rules.
func (e Endpoint) Equal(o Endpoint) bool {
	return e.Port == o.Port && slices.Equal(e.Addresses, o.Addresses)
}

// Table returns the name of the nftables table, such as pgha_5432 or pgha_5432_10.0.0.1.
func (e Endpoint) Table() string {
	var b strings.Builder
	fmt.Fprintf(&b, "pgha_%d", e.Port)
	for _, a := range e.Addresses {
		b.WriteString("_" + strings.ReplaceAll(a.String(), ":", "-"))
	}
	return b.String()
}
