package setup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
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
	return checkAdoptedProxy(t.host, t.settings.PostgreSQL.PgHBA)
}

func checkAdoptedProxy(h *hostfile.Host, hba []string) error {
	if h.Adopted == "" {
		return nil
	}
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
