package setup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/hostfile"
)

// adoptionPlan describes what the adoption changes for the server and its clients.
func adoptionPlan(h *hostfile.Host, s *server) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Plan for PostgreSQL %d on port %d, in %s:\n", h.PGVersion, h.Port, h.DataDir)
	item := func(applies bool, format string, args ...any) {
		if applies {
			b.WriteString(wrapItem(fmt.Sprintf(format, args...)))
		}
	}
	item(true, "The data stays in place. The server is restarted once, when all hosts are set up.")
	item(s.unit != "", "%s no longer runs it. Its log goes to the journal of pgha-agent.", s.unit)
	item(isDebianConfig(s.ConfigDir), "Debian's tools no longer list it, and apt purge does not delete it.")
	item(s.patroni != nil, "Callbacks and tags in Patroni's file do not carry over.")
	if s.Standby {
		item(true, "It follows the cluster's primary, with the cluster's settings and pg_hba.")
		return b.String() + "\n"
	}
	item(true, "Its settings, pg_hba and pg_ident become the cluster's settings. wal_log_hints is on.")
	item(true, "The roles %s and %s are created, or get new passwords. Your roles do not change.",
		hostfile.AdoptedReplicationRole, hostfile.AdoptedRewindRole)
	item(true, "Connections from %s, and so through proxies and poolers, are open only to members of the role %s, "+
		"with TLS and a password.", strings.Join(h.Hosts, ", "), clientsRole)
	item(!s.listensEverywhere(), "It listens on all addresses instead of %s.", s.ListenAddresses)
	item(true, "It uses the cluster's certificate instead of %s.", cmp.Or(s.Settings["ssl_cert_file"], "none"))
	item(h.SynchronousMode != "off" && h.Servers() > 1, "Commits wait for a standby, from when the first one streams.")
	item(s.SyncNames != "", "pgha replaces synchronous_standby_names (%s).", s.SyncNames)
	item(len(s.Standbys) > 0, "Standbys (%s) that do not become members do not follow a failover.",
		strings.Join(s.Standbys, ", "))
	item(len(s.Slots) > 0, "Its slots (%s) are kept. After a failover, a physical one exists only if it is a "+
		"member's or is in the setting slots.", strings.Join(s.Slots, ", "))
	item(s.archiver() != "", "Its %s must also work on the other hosts.", s.archiver())
	item(len(s.Needs.Libraries) > 0, "The other hosts need the libraries %s.", strings.Join(s.Needs.Libraries, ", "))
	item(len(s.Needs.Tablespaces) > 0, "The other hosts need the directories %s.",
		strings.Join(s.Needs.Tablespaces, ", "))
	_, dropped := stack.ClusterSettings(s.patroni, h.HasBackups())
	item(len(dropped) > 0, "pgha's defaults replace Patroni's %s.", strings.Join(dropped, ", "))
	return b.String() + "\n"
}

// wrapItem formats text as a list item of at most 100 columns.
func wrapItem(text string) string {
	lines := []string{"  -"}
	for word := range strings.FieldsSeq(text) {
		if len(lines[len(lines)-1])+1+len(word) > 100 {
			lines = append(lines, "   ")
		}
		lines[len(lines)-1] += " " + word
	}
	return strings.Join(lines, "\n") + "\n"
}

// otherHostsStep returns the commands that the other hosts must run before the handover.
func otherHostsStep(h *hostfile.Host, s *server) string {
	if s == nil || s.Standby || len(h.Hosts) == 1 {
		return ""
	}
	text := tokenSteps("Run this on each of the other hosts.", "", h.Token()) + "\n"
	if slices.ContainsFunc(s.Standbys, func(host string) bool { return slices.Contains(h.Hosts, host) }) {
		text += "On a host that has a standby of this server, add --adopt --force. It then keeps its data.\n\n"
	}
	return text
}
