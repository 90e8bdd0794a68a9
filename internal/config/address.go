package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
)

// Default ports.
const (
	portPostgreSQL = 5432
	portRestAPI    = 8008
	portEtcd       = 2379
	portEtcdPeer   = 2380
)

// parseInt parses an integer. A leading zero means octal, as in Patroni.
func parseInt(s string) (int64, error) {
	s = strings.ReplaceAll(strings.TrimSpace(s), "_", "")
	base := 10
	digits := strings.TrimLeft(s, "+-")
	switch {
	case strings.HasPrefix(digits, "0x"), strings.HasPrefix(digits, "0o"):
		base = 0
	case len(digits) > 1 && digits[0] == '0':
		base = 8
	}
	n, err := strconv.ParseInt(s, base, 64)
	if err != nil {
		return 0, errors.New("expected a whole number")
	}
	return n, nil
}

// SplitHostPort splits host:port. An IPv6 address should be in brackets if a port follows; without brackets, the last
// group is the port if the rest is a valid address. A missing port is replaced by defaultPort, and is an error if that
// is zero. The host may be empty or "*".
func SplitHostPort(s string, defaultPort int) (host string, port int, err error) {
	s = strings.TrimSpace(s)
	if s == "" {
		return "", 0, errors.New("address is empty")
	}
	if address, number, ok := bareIPv6(s); ok {
		host, port = address, defaultPort
		if number != "" {
			port, _ = strconv.Atoi(number)
		}
	} else if !strings.Contains(s, ":") {
		host, port = s, defaultPort
	} else {
		h, p, splitErr := net.SplitHostPort(s)
		if splitErr != nil {
			return "", 0, fmt.Errorf("address %q: not host:port", s)
		}
		n, numErr := strconv.Atoi(p)
		if numErr != nil {
			return "", 0, fmt.Errorf("address %q: port is not a number", s)
		}
		host, port = h, n
	}
	if port < 1 || port > 65535 {
		return "", 0, fmt.Errorf("address %q: no port between 1 and 65535", s)
	}
	if strings.ContainsAny(host, " \t/@'\"\\?#") {
		return "", 0, fmt.Errorf("address %q: not a host name", s)
	}
	return host, port, nil
}

// bareIPv6 recognizes an IPv6 address without brackets, or with brackets and no port.
func bareIPv6(s string) (address, port string, ok bool) {
	if inner, bracketed := strings.CutPrefix(s, "["); bracketed {
		inner, bracketed = strings.CutSuffix(inner, "]")
		_, err := netip.ParseAddr(inner)
		return inner, "", bracketed && err == nil
	}
	if strings.Count(s, ":") < 2 {
		return "", "", false
	}
	i := strings.LastIndexByte(s, ':')
	if _, err := strconv.Atoi(s[i+1:]); err == nil {
		if _, err := netip.ParseAddr(s[:i]); err == nil {
			return s[:i], s[i+1:], true
		}
	}
	_, err := netip.ParseAddr(s)
	return s, "", err == nil
}

// splitListen splits addr[,addr…]:port.
func splitListen(s string, defaultPort int) (hosts []string, port int, err error) {
	parts := strings.Split(s, ",")
	for i, part := range parts {
		fallback := defaultPort
		if i == len(parts)-1 && !portOptional(part) {
			fallback = 0
		} else if i < len(parts)-1 {
			fallback = portPostgreSQL // a placeholder: only the last part has the port
		}
		var host string
		host, port, err = SplitHostPort(part, fallback)
		if err != nil {
			return nil, 0, err
		}
		hosts = append(hosts, host)
	}
	return hosts, port, nil
}

// portOptional reports whether the port of an address may be omitted. A bare name requires one, because it is more
// often a mistake than a host to listen on.
func portOptional(s string) bool {
	s = strings.Trim(strings.TrimSpace(s), "[]")
	if s == "*" || s == "localhost" {
		return true
	}
	_, err := netip.ParseAddr(s)
	return err == nil
}

// isAnyHost reports whether the host means all addresses.
func isAnyHost(host string) bool {
	return slices.Contains([]string{"", "*", "0.0.0.0", "::"}, host)
}

// IsLoopbackHost reports whether the host is localhost or a loopback address.
func IsLoopbackHost(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

// hostPort is the inverse of SplitHostPort.
func hostPort(host string, port int) string {
	return net.JoinHostPort(host, strconv.Itoa(port))
}

// ListenAddresses returns the addresses and the port that PostgreSQL listens on. An empty host means all addresses,
// like "*".
func (p PostgreSQL) ListenAddresses() (hosts []string, port int) {
	hosts, port, err := splitListen(p.Listen, portPostgreSQL)
	if err != nil {
		return nil, 0 // Validate has refused it
	}
	return hosts, port
}

// withoutNetmask converts a network with a dotted mask (10.0.0.0/255.255.255.0) to prefix notation. Other input is
// returned unchanged.
func withoutNetmask(s string) string {
	network, text, _ := strings.Cut(s, "/")
	mask, err := netip.ParseAddr(text)
	if err != nil || !mask.Is4() {
		return s
	}
	bytes := mask.As4()
	if ones, bits := net.IPMask(bytes[:]).Size(); bits != 0 {
		return fmt.Sprintf("%s/%d", network, ones)
	}
	return s
}

var networkHostPattern = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_.])?$`)

func validNetwork(s string) bool {
	if strings.Contains(s, "/") {
		_, err := netip.ParsePrefix(s)
		return err == nil
	}
	if _, err := netip.ParseAddr(s); err == nil {
		return true
	}
	return networkHostPattern.MatchString(s)
}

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

// IsHTTPURL reports whether text is an absolute http or https URL.
func IsHTTPURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return false
	}
	return u.Scheme == "http" || u.Scheme == "https"
}

func validHostPort(s string) bool {
	_, _, err := SplitHostPort(s, 0)
	return err == nil
}

// validEndpoint reports whether net.Dial accepts s as it is.
func validEndpoint(s string) bool {
	host, _, err := net.SplitHostPort(s)
	return err == nil && host != "" && validHostPort(s)
}

func validListen(s string) bool {
	_, _, err := splitListen(s, portPostgreSQL)
	return err == nil
}

// validAddress reports whether s is one host:port that other hosts can use.
func validAddress(s string) bool {
	host, _, err := SplitHostPort(s, 0)
	return err == nil && !strings.Contains(host, ",") && !isAnyHost(host)
}

func validHost(s string) bool {
	_, err := netip.ParseAddr(s)
	return err == nil || pki.ValidName(s)
}

func validProgram(s string) bool { return filepath.IsAbs(s) || s != "" && !strings.Contains(s, "/") }

// reservedName means "no standby" in the sync key of a strictly synchronous cluster, so no member may have this name.
const reservedName = "__patroni_strict_sync_replica_placeholder__"

var memberNamePattern = regexp.MustCompile(`^[^/,*"[:cntrl:]]+$`)

func validMemberName(s string) bool {
	return s != reservedName && strings.TrimSpace(s) == s && memberNamePattern.MatchString(s)
}

func validRequireAuth(s string) bool {
	const method = `(password|md5|gss|sspi|scram-sha-256|oauth|none)`
	return regexp.MustCompile(`^(` + method + `(,` + method + `)*|!` + method + `(,!` + method + `)*)$`).MatchString(s)
}
