package restapi

import (
	"context"
	"crypto/sha256"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"
)

// settings is the part of the options that requests read. It is immutable and replaced atomically, so a reload never
// blocks a request.
type settings struct {
	Options
	credentials  [sha256.Size]byte
	tls          *tlsSource     // nil for plain HTTP
	allow        []netip.Prefix // the Allowlist entries that could be resolved
	headers      http.Header
	serverHeader string // "%" stands for the version
}

// newSettings resolves names and loads certificates. It also returns the names that could not be resolved. They are not
// an error, because a DNS outage must not prevent an agent from starting.
func newSettings(ctx context.Context, o Options, notify func(error)) (*settings, []string, error) {
	s := &settings{Options: o, credentials: digest(o.Username, o.Password), headers: http.Header{}}
	for k, v := range o.ExtraHeaders {
		s.headers.Set(k, v)
	}
	if o.tls() {
		for k, v := range o.ExtraTLSHeaders {
			s.headers.Set(k, v)
		}
		src, err := newTLSSource(o, notify)
		if err != nil {
			return nil, nil, err
		}
		s.tls = src
	}
	switch o.ServerTokens {
	case "productonly":
		s.serverHeader = "Patroni"
	case "minimal":
		s.serverHeader = "Patroni/%"
	}
	var unresolved []string
	for _, entry := range o.Allowlist {
		prefixes, err := resolve(ctx, entry)
		if err != nil {
			unresolved = append(unresolved, entry)
		}
		s.allow = append(s.allow, prefixes...)
	}
	return s, unresolved, nil
}

// digest hashes credentials for comparison, so that timing reveals neither their content nor their length.
func digest(username, password string) [sha256.Size]byte {
	return sha256.Sum256([]byte(username + ":" + password))
}

// resolve converts an address, a network or a host name to prefixes.
func resolve(ctx context.Context, entry string) ([]netip.Prefix, error) {
	entry = strings.Trim(strings.TrimSpace(entry), "[]")
	if p, err := netip.ParsePrefix(entry); err == nil {
		return []netip.Prefix{p.Masked()}, nil
	}
	if a, err := netip.ParseAddr(entry); err == nil {
		return []netip.Prefix{single(a)}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", entry)
	if err != nil {
		return nil, err
	}
	prefixes := make([]netip.Prefix, 0, len(addrs))
	for _, a := range addrs {
		prefixes = append(prefixes, single(a))
	}
	return prefixes, nil
}

func single(a netip.Addr) netip.Prefix {
	a = a.Unmap().WithZone("")
	return netip.PrefixFrom(a, a.BitLen())
}

// addressAllowed checks the peer's address against the allowlist. memberURLs are the members' API addresses.
func (s *settings) addressAllowed(r *http.Request, memberURLs []string) bool {
	members := s.AllowlistIncludeMembers
	if len(s.Allowlist) == 0 && !members {
		return true
	}
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return false
	}
	peer, err := netip.ParseAddr(host)
	if err != nil {
		return false
	}
	peer = peer.Unmap().WithZone("")
	if contains(s.allow, peer) {
		return true
	}
	return members && memberAddress(r.Context(), memberURLs, peer)
}

func contains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// memberAddress reports whether peer is a member's API host. It resolves the hosts for each request (row C-113),
// because members and their addresses change.
func memberAddress(ctx context.Context, urls []string, peer netip.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	for _, raw := range urls {
		u, err := url.Parse(raw)
		if err != nil || u.Hostname() == "" {
			continue
		}
		prefixes, err := resolve(ctx, u.Hostname())
		if err == nil && contains(prefixes, peer) {
			return true
		}
	}
	return false
}
