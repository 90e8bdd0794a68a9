package config

import (
	"net/netip"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
)

// Clients holds the cluster settings for the addresses at which clients reach the cluster.
type Clients struct {
	// Proxy is set if every member's host forwards clients to the other members.
	Proxy bool
	// VIP is an IP address that moves between the hosts, and DNSName the name of a load balancer. Both may be empty.
	VIP, DNSName string
}

// Names returns those of DNSName and VIP that are set, in that order.
func (c Clients) Names() []string { return strings.Fields(c.DNSName + " " + c.VIP) }

// ValidVIP reports whether text is an IP address that a host can hold for its clients, in canonical form.
func ValidVIP(text string) bool {
	ip, err := netip.ParseAddr(text)
	return err == nil && ip.IsGlobalUnicast() && ip.Zone() == "" && ip.Unmap().String() == text
}

// ValidDNSName reports whether text is a host name that both a certificate and a connection string can contain.
func ValidDNSName(text string) bool {
	return pki.ValidName(text) && !strings.Contains(text, "*") && strings.Trim(text, "0123456789.") != "" &&
		!strings.EqualFold(text, pki.DerivedMemberName)
}

func clientSettings(c *Clients) []setting {
	text := func(field *string, valid func(string) bool, kind string) value {
		return parsedBy(field, func(r *dynamicReader, path string, v any) string {
			if v == nil {
				return ""
			}
			if !valid(textOf(v)) {
				r.replace(path, "using none", "%s: expected a valid %s", describeAny(v), kind)
				return ""
			}
			return textOf(v)
		}, kind)
	}
	return []setting{
		{
			key: "pgha.proxy", topic: topicFeatures, value: boolean{field: &c.Proxy},
			doc: "Every host [forwards clients](../how-to/connect.md), so each certificate lists all members' addresses.",
		},
		{
			key: "pgha.vip", topic: topicFeatures, value: text(&c.VIP, ValidVIP, "IP address"),
			doc: "The [virtual IP address](../how-to/connect.md#use-a-virtual-ip-address) that `init` sets up.",
		},
		{
			key: "pgha.dns_name", topic: topicFeatures, value: text(&c.DNSName, ValidDNSName, "host name"),
			doc: "The name of a [load balancer](../how-to/connect.md#use-a-load-balancer), for the certificates.",
		},
	}
}
