package setup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	anyAddress  = "0.0.0.0"
	addressHint = "set --address to the name or IP address at which the other members reach this host"
)

// machine holds the facts about this host that the configuration depends on.
type machine struct {
	hostname    string
	environ     []string
	addresses   []netip.Addr // of the network interfaces
	lookup      func(ctx context.Context, host string) ([]netip.Addr, error)
	binPatterns []string // directories in which PostgreSQL may be installed
	// postgres runs the programs in place of root, because they may belong to that user. It is nil for other users.
	postgres *syscall.Credential
	// postgresErr is set if the user postgres is missing, as on a new witness.
	postgresErr error
}

func inspectMachine() (machine, error) {
	m := machine{
		environ: os.Environ(),
		lookup: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		},
		binPatterns: []string{"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin", "/usr/local/pgsql/bin", "/usr/bin"},
	}
	m.postgres, m.postgresErr = proc.Unprivileged()
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return m, fmt.Errorf("could not list the network addresses of this host: %w", err)
	}
	for _, a := range addrs {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			m.addresses = append(m.addresses, prefix.Addr())
		}
	}
	if m.hostname, err = os.Hostname(); err != nil {
		return m, fmt.Errorf("could not get the host name: %w", err)
	}
	return m, nil
}

// listenAddress returns the IP address to bind to for an advertised address, and whether that refers to this host.
func (m machine) listenAddress(ctx context.Context, address string) (listen string, local bool) {
	ips, _ := m.lookup(ctx, address) // an unknown name is not local
	for _, ip := range ips {
		ip = ip.Unmap()
		if ip.String() == address && slices.Contains(m.addresses, ip) {
			return address, true
		}
		// A name can resolve differently on other hosts: Debian maps a host's name to 127.0.1.1 locally.
		local = local || ip.IsLoopback() || slices.Contains(m.addresses, ip)
	}
	return anyAddress, local
}

// locate validates o.Hosts. It returns the address of this host and the IP address for etcd to bind to.
func (m machine) locate(ctx context.Context, o Options) (address, listen string, err error) {
	if err := hostfile.ValidateHosts(o.Hosts); err != nil {
		return "", "", err
	}
	list := strings.Join(o.Hosts, ",")
	var matches []string
	for _, host := range o.Hosts {
		if _, err := m.lookup(ctx, host); err != nil && !o.Join { // the name of a lost host may be gone
			return "", "", errhint.Flag("hosts", host, "could not resolve the name: "+err.Error(),
				"add the name to DNS or /etc/hosts, or use IP addresses")
		}
		if _, local := m.listenAddress(ctx, host); local {
			matches = append(matches, host)
		}
	}
	switch {
	case slices.Contains(o.Hosts, o.Address):
		address = o.Address
	case o.Address != "" && !o.Join:
		err = errhint.Flag("address", o.Address, "not one of --hosts "+list, "use this host's entry in --hosts\n"+joinHint)
	case o.Address != "" && hostfile.ValidateHosts([]string{o.Address, o.Hosts[0]}) != nil:
		err = errhint.Flag("address", o.Address, "the other members cannot connect to this address", addressHint)
	case o.Address != "":
		address = o.Address
	case len(matches) == 1:
		address = matches[0]
	case len(matches) > 1:
		err = errhint.Flag("hosts", list, "several entries refer to this host: "+strings.Join(matches, ", "),
			"list each host once")
	case o.Join:
		address, err = sourceAddress(ctx, o.Hosts...)
	default:
		var own []string
		for _, ip := range m.addresses {
			if ip.IsGlobalUnicast() {
				own = append(own, ip.String())
			}
		}
		err = errhint.Flag("hosts", list,
			"none of these is an address of this host ("+cmp.Or(strings.Join(own, ", "), "it has none")+")",
			"add this host to the list; behind NAT, select its entry with --address\n"+joinHint)
	}
	listen, _ = m.listenAddress(ctx, address)
	return address, listen, err
}

// sourceAddress returns the source address of the route to the first of hosts that has one.
func sourceAddress(ctx context.Context, hosts ...string) (_ string, err error) {
	for _, host := range hosts {
		var conn net.Conn
		conn, err = new(net.Dialer).DialContext(ctx, "udp", hostfile.HostPort(host, hostfile.RESTPort)) // sends no packet
		if err == nil {
			return hostfile.HostOf(conn.LocalAddr().String()), conn.Close()
		}
	}
	return "", errhint.Flag("address", "", "could not detect it: "+err.Error(), addressHint)
}

// findPostgres returns the directory and major version of the PostgreSQL programs to use. binDir and version
// may be zero.
func (m machine) findPostgres(ctx context.Context, binDir string, version int) (dir string, major int, _ error) {
	installed := map[int]string{}
	if binDir != "" {
		major, err := proc.MajorVersionAs(ctx, m.postgres, filepath.Join(binDir, "postgres"))
		if err != nil {
			return "", 0, errhint.Flag("bin-dir", binDir, err.Error(),
				"use the directory that contains postgres and initdb")
		}
		installed[major] = binDir
	} else {
		for _, pattern := range m.binPatterns {
			servers, _ := filepath.Glob(filepath.Join(pattern, "postgres")) // fails only for a malformed pattern
			for _, server := range servers {
				if major, err := proc.MajorVersionAs(ctx, m.postgres, server); err == nil && installed[major] == "" {
					installed[major] = filepath.Dir(server)
				}
			}
		}
	}
	majors := slices.Sorted(maps.Keys(installed))
	found := strings.ReplaceAll(strings.Trim(fmt.Sprint(majors), "[]"), " ", ", ")
	switch {
	case len(majors) == 0:
		return "", 0, errhint.Flag("bin-dir", "", "no PostgreSQL server was found in "+strings.Join(m.binPatterns, ", "),
			"install the PostgreSQL server package, or set --bin-dir")
	case version == 0 && len(majors) > 1:
		return "", 0, errhint.Flag("pg-version", "", "required, because several versions are installed: "+found,
			fmt.Sprintf("choose one, for example --pg-version %d", slices.Max(majors)))
	}
	major = cmp.Or(version, majors[0])
	switch {
	case installed[major] == "":
		return "", 0, errhint.Flag("pg-version", strconv.Itoa(major), "this version is not installed (found: "+found+")",
			"install it, or set --bin-dir; all members need the same major version")
	case major < versions.OldestPostgreSQL:
		return "", 0, errhint.Flag("pg-version", strconv.Itoa(major), "this version is not supported",
			fmt.Sprintf("install PostgreSQL %d or later", versions.OldestPostgreSQL))
	}
	return installed[major], major, nil
}
