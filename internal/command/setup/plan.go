package setup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// plan holds validated options with all defaults filled in.
type plan struct {
	Options
	EtcdListen string // the local IP address that etcd binds to
	EtcdDir    string
	// SecretFile holds the token and CAFile the certificate for clients. Both are next to Output.
	SecretFile, CAFile string
	Joining            bool // the token came from another host
	token              token
	// adminVerifier stands for the password on a command line, which other users can read.
	adminVerifier string
}

const hostsHint = "list the addresses of all members, in the same order on each: --hosts 10.0.0.1,10.0.0.2,10.0.0.3"

// isName reports whether s is safe as a DNS name, a path element and an unquoted shell word.
func isName(s string) bool {
	return regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]*$`).MatchString(s)
}

func newPlan(ctx context.Context, o Options, m machine) (*plan, error) {
	p := &plan{Options: o, Joining: o.Token != "", EtcdDir: filepath.Join(baseDir, "etcd")}
	dir, err := filepath.Abs(filepath.Dir(o.Output))
	if err != nil {
		return nil, flagError("output", o.Output, err.Error(), "use an absolute path")
	}
	p.SecretFile, p.CAFile = filepath.Join(dir, secretFileName), filepath.Join(dir, pki.CAFileName)
	if p.Address, p.EtcdListen, err = locate(ctx, o, m); err != nil {
		return nil, err
	}
	switch {
	case p.Joining:
		if p.token, err = tokenFlag(o.Token); err != nil {
			return nil, err
		}
	case p.Address == o.Hosts[0]:
		p.token = newToken()
	default:
		return nil, flagError("token", "", "required, because this host ("+p.Address+") is not the first in --hosts",
			"run pgha-agent init on "+o.Hosts[0]+" first, then run the command that it prints on this host")
	}
	shortName, _, _ := strings.Cut(m.hostname, ".")
	p.Name = cmp.Or(o.Name, shortName)
	if err := p.validate(); err != nil {
		return nil, err
	}
	if p.BinDir, p.PGVersion, err = findPostgres(ctx, o, m); err != nil {
		return nil, err
	}
	p.DataDir = cmp.Or(o.DataDir, filepath.Join(baseDir, strconv.Itoa(p.PGVersion), o.Cluster))
	p.adminVerifier, err = postgres.SCRAMVerifier(p.token.password("admin"))
	return p, err
}

func (p *plan) validate() error {
	const notAName = "must start with a letter or digit and contain only letters, digits, '_', '.' and '-'"
	switch {
	case !isName(p.Cluster):
		return flagError("cluster", p.Cluster, notAName, "use a name such as --cluster orders")
	case !isName(p.Name):
		return flagError("name", p.Name, notAName, "use a name such as --name db1")
	case p.Name == "localhost":
		return flagError("name", p.Name, "member names must be unique", "set the host name, or use --name db1")
	case p.Port < 1024 || p.Port > 65535 || slices.Contains([]int{restPort, etcdClientPort, etcdPeerPort}, p.Port):
		return flagError("port", strconv.Itoa(p.Port), "not a usable port for PostgreSQL",
			"use a port from 1024 to 65535 other than 2379, 2380 and 8008")
	case !slices.Contains([]string{"", "off", "on", "quorum"}, p.SynchronousMode):
		return flagError("synchronous-mode", p.SynchronousMode, "unknown mode", "use off, on or quorum")
	case p.DataDir != "" && !filepath.IsAbs(p.DataDir):
		return flagError("data-dir", p.DataDir, "not an absolute path", "use a path such as /srv/postgresql/main")
	case p.BinDir != "" && !filepath.IsAbs(p.BinDir):
		return flagError("bin-dir", p.BinDir, "not an absolute path", "use a path such as /usr/lib/postgresql/17/bin")
	}
	return nil
}

func tokenFlag(text string) (token, error) {
	t, err := parseToken(text)
	if err != nil {
		return t, flagError("token", "", err.Error(), "copy the token from the top of "+DefaultOutput+" on the first host")
	}
	return t, nil
}

func validateHosts(hosts []string) error {
	if len(hosts) == 0 {
		return flagError("hosts", "", "required", hostsHint)
	}
	for i, host := range hosts {
		ip, err := netip.ParseAddr(host)
		numeric := strings.Trim(host, "0123456789.") == ""
		switch {
		case err != nil && (numeric || !isName(host)), ip.Zone() != "":
			return flagError("hosts", host, "not an IP address or a host name (without a port)", hostsHint)
		case ip.IsUnspecified(), len(hosts) > 1 && (ip.IsLoopback() || host == "localhost"):
			return flagError("hosts", host, "the other members cannot connect to this address", hostsHint)
		case slices.Contains(hosts[:i], host):
			return flagError("hosts", host, "listed twice", hostsHint)
		}
	}
	return nil
}

// locate validates o.Hosts. It returns the entry that refers to this host and the IP address for etcd to bind to.
func locate(ctx context.Context, o Options, m machine) (address, listen string, _ error) {
	const anyAddress = "0.0.0.0"
	if err := validateHosts(o.Hosts); err != nil {
		return "", "", err
	}
	list := strings.Join(o.Hosts, ",")
	if o.Address != "" && !slices.Contains(o.Hosts, o.Address) {
		return "", "", flagError("address", o.Address, "not one of --hosts "+list, "use this host's entry in --hosts")
	}
	local := map[string]string{}
	for _, host := range o.Hosts {
		ips, err := m.lookup(ctx, host)
		if err != nil {
			return "", "", flagError("hosts", host, "could not resolve the name: "+err.Error(),
				"add the name to DNS or /etc/hosts, or use IP addresses")
		}
		for _, ip := range ips {
			switch ip = ip.Unmap(); {
			case ip.String() == host && slices.Contains(m.addresses, ip):
				local[host] = host
			case ip.IsLoopback() || slices.Contains(m.addresses, ip):
				// A name can resolve differently on other hosts: Debian maps a host's name to 127.0.1.1 locally.
				local[host] = anyAddress
			}
		}
	}
	matches := slices.Sorted(maps.Keys(local))
	switch {
	case o.Address != "":
		return o.Address, cmp.Or(local[o.Address], anyAddress), nil
	case len(matches) == 1:
		return matches[0], local[matches[0]], nil
	case len(matches) > 1:
		return "", "", flagError("hosts", list, "several entries refer to this host: "+strings.Join(matches, ", "),
			"list each host once")
	}
	var own []string
	for _, ip := range m.addresses {
		if ip.IsGlobalUnicast() {
			own = append(own, ip.String())
		}
	}
	return "", "", flagError("hosts", list,
		"none of these is an address of this host ("+cmp.Or(strings.Join(own, ", "), "it has none")+")",
		"add this host to the list; behind NAT, select its entry with --address")
}

// findPostgres returns the directory and major version of the PostgreSQL programs to use.
func findPostgres(ctx context.Context, o Options, m machine) (dir string, major int, _ error) {
	installed := map[int]string{}
	if o.BinDir != "" {
		major, err := proc.MajorVersionAs(ctx, m.postgres, filepath.Join(o.BinDir, "postgres"))
		if err != nil {
			return "", 0, flagError("bin-dir", o.BinDir, err.Error(), "use the directory that contains postgres and initdb")
		}
		installed[major] = o.BinDir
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
		return "", 0, flagError("bin-dir", "", "no PostgreSQL server was found in "+strings.Join(m.binPatterns, ", "),
			"install the PostgreSQL server package, or set --bin-dir")
	case o.PGVersion == 0 && len(majors) > 1:
		return "", 0, flagError("pg-version", "", "required, because several versions are installed: "+found,
			fmt.Sprintf("choose one, for example --pg-version %d", slices.Max(majors)))
	}
	major = cmp.Or(o.PGVersion, majors[0])
	switch {
	case installed[major] == "":
		return "", 0, flagError("pg-version", strconv.Itoa(major), "this version is not installed (found: "+found+")",
			"install it, or set --bin-dir; all members need the same major version")
	case major < versions.OldestPostgreSQL:
		return "", 0, flagError("pg-version", strconv.Itoa(major), "this version is not supported",
			fmt.Sprintf("install PostgreSQL %d or later", versions.OldestPostgreSQL))
	}
	return installed[major], major, nil
}
