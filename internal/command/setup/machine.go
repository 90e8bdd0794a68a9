package setup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/versions"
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
	if err := validateHosts(o.Hosts); err != nil {
		return "", "", err
	}
	list := strings.Join(o.Hosts, ",")
	var matches []string
	for _, host := range o.Hosts {
		if _, err := m.lookup(ctx, host); err != nil && !o.Join { // the name of a lost host may be gone
			return "", "", flagError("hosts", host, "could not resolve the name: "+err.Error(),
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
		err = flagError("address", o.Address, "not one of --hosts "+list, "use this host's entry in --hosts\n"+joinHint)
	case o.Address != "" && validateHosts([]string{o.Address, o.Hosts[0]}) != nil:
		err = flagError("address", o.Address, "the other members cannot connect to this address", addressHint)
	case o.Address != "":
		address = o.Address
	case len(matches) == 1:
		address = matches[0]
	case len(matches) > 1:
		err = flagError("hosts", list, "several entries refer to this host: "+strings.Join(matches, ", "),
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
		err = flagError("hosts", list,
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
		if conn, err = new(net.Dialer).DialContext(ctx, "udp", hostPort(host, restPort)); err == nil { // sends no packet
			return hostOf(conn.LocalAddr().String()), conn.Close()
		}
	}
	return "", flagError("address", "", "could not detect it: "+err.Error(), addressHint)
}

// findPostgres returns the directory and major version of the PostgreSQL programs to use. binDir and version
// may be zero.
func (m machine) findPostgres(ctx context.Context, binDir string, version int) (dir string, major int, _ error) {
	installed := map[int]string{}
	if binDir != "" {
		major, err := proc.MajorVersionAs(ctx, m.postgres, filepath.Join(binDir, "postgres"))
		if err != nil {
			return "", 0, flagError("bin-dir", binDir, err.Error(),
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
		return "", 0, flagError("bin-dir", "", "no PostgreSQL server was found in "+strings.Join(m.binPatterns, ", "),
			"install the PostgreSQL server package, or set --bin-dir")
	case version == 0 && len(majors) > 1:
		return "", 0, flagError("pg-version", "", "required, because several versions are installed: "+found,
			fmt.Sprintf("choose one, for example --pg-version %d", slices.Max(majors)))
	}
	major = cmp.Or(version, majors[0])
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

const commandTimeout = 2 * time.Minute

// run returns the trimmed standard output of a command. Its error includes the command's standard error.
func run(ctx context.Context, name string, args ...string) (string, error) {
	return runWithInput(ctx, nil, name, args...)
}

func runWithInput(ctx context.Context, input io.Reader, name string, args ...string) (string, error) {
	return runWithin(ctx, commandTimeout, input, name, args...)
}

func runWithin(
	ctx context.Context, timeout time.Duration, input io.Reader, name string, args ...string,
) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...) //nolint:forbidigo // Cancel is set below
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a process of postgres must not get root's terminal
	cmd.Stdin, cmd.WaitDelay = input, time.Second
	cmd.Dir = "/" // the user postgres may not be able to enter the current directory
	// PGHOST and similar variables would redirect the inspection to another server.
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: %w: %s", name, err, strings.TrimSpace(string(exit.Stderr)))
	}
	return strings.TrimSpace(string(out)), err
}

// runAsPostgres is like run for the user postgres. Root must not follow a link that it finds in that user's directories.
func runAsPostgres(ctx context.Context, command ...string) (string, error) {
	return run(ctx, "runuser", append([]string{"-u", "postgres", "--"}, command...)...)
}

func postgresCanWrite(ctx context.Context, dir string) bool {
	_, err := runAsPostgres(ctx, "test", "-w", dir)
	return err == nil
}

// runSelf sends request to another process of this program, which gives up root's privileges, and decodes its output
// into result unless that is nil.
func runSelf(ctx context.Context, command string, request, result any) error {
	return runSelfWithin(ctx, commandTimeout, command, request, result)
}

func runSelfWithin(ctx context.Context, timeout time.Duration, command string, request, result any) error {
	input, err := json.Marshal(request)
	if err != nil {
		return err
	}
	out, err := runWithin(ctx, timeout, bytes.NewReader(input), "/proc/self/exe", command)
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal([]byte(out), result)
}

func hasSystemd() bool { return exists("/run/systemd/system") }

// unitIs reports whether a unit is "enabled" or "active".
func unitIs(ctx context.Context, unit, state string) bool {
	_, err := run(ctx, "systemctl", "is-"+state, "--quiet", unit)
	return err == nil
}

func systemctl(ctx context.Context, text string, args ...string) change {
	return change{text, func() error {
		if _, err := run(ctx, "systemctl", args...); err != nil {
			return fmt.Errorf("could not %s: %w", strings.Join(args, " "), err)
		}
		return nil
	}}
}

// stopEtcdNow stops the local etcd without the usual wait for a majority of the others.
func stopEtcdNow(ctx context.Context) error {
	_, err := run(ctx, "systemctl", "stop", "--no-block", "pgha-etcd")
	if err == nil {
		_, _ = run(ctx, "systemctl", "kill", "--kill-who=main", "--signal=INT", "pgha-etcd") // it may have stopped
		_, err = run(ctx, "systemctl", "stop", "pgha-etcd")
	}
	return err
}
