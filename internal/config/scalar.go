package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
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

func isLoopbackHost(host string) bool {
	if host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback()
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
