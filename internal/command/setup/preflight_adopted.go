package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
)

// This file verifies that a new or moved host can be a member of an adopted cluster. Any other cluster passes.

// checkAdoptedAddresses verifies that pg_hba can recognize the hosts by their addresses.
func (t *transition) checkAdoptedAddresses(ctx context.Context) error {
	h := t.host
	if h.Adopted == "" {
		return nil
	}
	const hint = "pg_hba recognizes the clients of a proxy by its host's address, so use that"
	for _, host := range append(slices.Clone(h.Hosts), h.Address) {
		if ip, err := netip.ParseAddr(host); err != nil || ip.IsLoopback() {
			return errhint.Flag("hosts", host, "an adopted cluster needs IP addresses other than loopback", hint)
		}
		if source, err := sourceAddress(ctx, host); err == nil && source != h.Address && h.EtcdListen == h.Address {
			return errhint.Flag("hosts", h.Address, "this host connects to "+host+" from "+source, hint)
		}
	}
	return nil
}

// checkAdoptedProxy is checkProxyAccess for the rules of the running cluster.
func (t *transition) checkAdoptedProxy(context.Context) error {
	if t.host.Adopted == "" {
		return nil
	}
	hba, h := t.settings.PostgreSQL.PgHBA, t.host
	others := slices.DeleteFunc(h.ClientHosts(), func(host string) bool { return host == h.Address })
	if len(others) == 0 || slices.ContainsFunc(others, func(host string) bool { return slices.Contains(hba, hostRules(host, "")[1]) }) {
		return checkProxyAccess(hba, h.Address)
	}
	// The rules of a migrated cluster were written for the clients of proxies.
	if !slices.ContainsFunc(others, func(host string) bool { return slices.Equal(rulesAt(hba, host), rulesAt(hba, h.Address)) }) {
		return errhint.With(errors.New("pg_hba would treat the clients of this host's proxy differently from the others"),
			"with pghactl edit-config, give %s the same rules in postgresql.pg_hba as %s", h.Address, others[0])
	}
	return nil
}

// rulesAt returns the rules other than those for replication that may apply to an address, without their own addresses.
func rulesAt(hba []string, address string) (rules []string) {
	ip, _ := netip.ParseAddr(address) // checkAdoptedAddresses requires IP addresses
	for _, line := range hba {
		if r, ok := config.ParseHBARule(line); ok && r.MayCover(ip) && r.Databases != "replication" {
			rules = append(rules, strings.Join([]string{r.Type, r.Databases, r.Users, r.Method}, " "))
		}
	}
	return rules
}

// checkProxyAccess refuses a new member whose proxy would give strangers the access that hba grants to its address.
func checkProxyAccess(hba []string, address string) error {
	ip, _ := netip.ParseAddr(address) // checkAdoptedAddresses requires IP addresses
	for _, line := range hba {
		r, ok := config.ParseHBARule(line)
		switch {
		case !ok || !r.MayCover(ip) || r.Users == "+"+clientsRole:
		case line == hostRules(address, "")[1]:
			return nil
		case r.Method != "reject":
			return errhint.With(fmt.Errorf("the cluster's rule %q would apply to all clients of this host's proxy", line),
				"add these lines at the top of postgresql.pg_hba with pghactl edit-config:\n%s",
				strings.Join(hostRules(address, "scram-sha-256"), "\n"))
		}
	}
	return nil
}

// checkAdoptedNeeds fails if this host lacks a library, a locale or a directory of the adopted server.
func (t *transition) checkAdoptedNeeds(ctx context.Context) error {
	n := t.host.Needs
	if t.host.Adopted == "" || n == nil {
		return nil
	}
	binDir := t.host.BinDir
	var errs []error
	for _, name := range n.Libraries {
		dirs := []string{binDir + "/../lib/", binDir + "/../lib/postgresql/", binDir + "/../lib64/pgsql/"}
		if filepath.IsAbs(name) {
			dirs = []string{""}
		}
		hasLibrary := func(dir string) bool { return hostdir.Exists(dir+name) || hostdir.Exists(dir+name+".so") }
		if !slices.ContainsFunc(dirs, hasLibrary) {
			errs = append(errs, errhint.With(fmt.Errorf("the adopted server uses the library %s, which this host lacks", name),
				"install the package of that extension, in the same version as on the first host"))
		}
	}
	// The C library ignores the case and the punctuation of the encoding.
	normalize := func(s string) string { return strings.ToLower(strings.ReplaceAll(s, "-", "")) }
	installed, _ := run(ctx, "locale", "-a")
	for _, name := range n.Locales {
		if !slices.Contains(strings.Fields(normalize(cmp.Or(installed, "C"))), normalize(name)) {
			errs = append(errs, errhint.With(fmt.Errorf("a database of the adopted server has the locale %s, which this host lacks",
				name), "generate it, on Debian with: dpkg-reconfigure locales"))
		}
	}
	for _, dir := range n.Tablespaces {
		if !postgresCanWrite(ctx, dir) {
			errs = append(errs, errhint.With(fmt.Errorf("the adopted server has a tablespace in %s, where postgres cannot write", dir),
				"mount its volume, and run: install -d -o postgres -g postgres -m 700 %q", dir))
		}
	}
	return errors.Join(errs...)
}
