package setup

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/hostfile"
)

// The expected interruption, in seconds. docs/how-to/migrate-from-patroni.md has the measured one.
const (
	expectedClientWait = 3
	expectedNoFailover = 30
)

// migrationPlan is the result of a rehearsal. Its JSON form is documented in docs/reference/pghactl-output.md.
type migrationPlan struct {
	Cluster   string     `json:"cluster"`
	Hosts     []string   `json:"hosts"`
	Obstacles []planItem `json:"obstacles"`
	Kept      []planItem `json:"kept"`
	Replaced  []planItem `json:"replaced"`
	Dropped   []planItem `json:"dropped"`
	// ClientWait and NoFailover are in seconds.
	ClientWait int `json:"client_wait"`
	NoFailover int `json:"no_failover"`
	// CA is set with --replace-certificate.
	CA string `json:"ca_certificate,omitempty"`
}

type planItem struct {
	Text   string `json:"text"`
	Remedy string `json:"remedy,omitempty"`
	// Hosts is empty for an item that concerns the cluster.
	Hosts []string `json:"hosts,omitempty"`
}

// newMigrationPlan returns a plan with the items that concern the cluster. s is the survey of the first host.
func newMigrationPlan(s *survey, o Options) *migrationPlan {
	h, server := s.Host, s.server
	p := &migrationPlan{
		Cluster: h.Cluster, Hosts: h.Hosts, ClientWait: expectedClientWait, NoFailover: expectedNoFailover,
		Obstacles: []planItem{}, Dropped: []planItem{},
	}
	if identity, err := h.Identity(); err == nil && o.ReplaceCertificate {
		p.CA = string(identity.CAPEM())
	}
	var f stack.Findings
	note := func(applies bool, kind stack.Kind, format string, args ...any) {
		if applies {
			f.Note(kind, format, args...)
		}
	}
	note(true, stack.Kept, "The data, the roles and their passwords, the parameters and pg_hba, the members' names, and "+
		"port %d. Clients need no TLS that they do not need now.", h.Port)
	slots := slices.DeleteFunc(slices.Clone(server.Slots), func(slot string) bool {
		return slices.ContainsFunc(s.members, func(m formerMember) bool { return m.Member == slot })
	})
	note(len(slots) > 0, stack.Kept, "The slots %s, with their positions. A standby restarts once for each logical "+
		"slot that it lacks.", strings.Join(slots, ", "))
	note(h.HasExternalEtcd(), stack.Kept, "Your etcd. The cluster's keys move to the prefix %s.", h.Namespace())
	note(true, stack.Replaced, "%s, by pgha-agent. The members use TLS, and the new roles %s and %s.", s.Manager.Name,
		hostfile.AdoptedReplicationRole, hostfile.AdoptedRewindRole)
	note(true, stack.Replaced, "The REST API's password. Changes need HTTPS and an account; health checks need neither.")
	note(s.confirming > 0 && !s.Synchronous, stack.Replaced, "Asynchronous replication: each commit waits for one standby. "+
		"To keep it, add --synchronous-mode off.")
	note(s.confirming == 0 && s.Synchronous, stack.Replaced, "Synchronous replication, by asynchronous.")
	note(s.confirming > 0 && s.strict, stack.Replaced, "The replication mode, by %s commit. Commits block while no standby is left.",
		h.SynchronousMode)
	note(s.confirming > 0 && !s.strict, stack.Replaced, "The replication mode, by %s commit. Commits continue on one copy "+
		"while no standby is left.", h.SynchronousMode)
	note(!server.behindProxies, stack.Replaced, "The rules for connections from the members' addresses. Their proxies "+
		"admit only members of the role %s, with TLS and a password.", clientsRole)
	note(!server.listensEverywhere(), stack.Replaced, "After --finish, PostgreSQL listens on all addresses instead of %s.",
		server.ListenAddresses)
	_, dropped := stack.ClusterSettings(server.patroni, h.HasBackups())
	note(len(dropped) > 0, stack.Dropped, "The cluster's %s, for which pgha has its own defaults.", strings.Join(dropped, ", "))
	p.add("", f)
	return p
}

// add adds the findings of a host, or for "" those of the cluster.
func (p *migrationPlan) add(host string, findings stack.Findings) {
	lists := map[stack.Kind]*[]planItem{
		stack.Obstacle: &p.Obstacles, stack.Kept: &p.Kept, stack.Replaced: &p.Replaced, stack.Dropped: &p.Dropped,
	}
	for _, f := range findings {
		list := lists[f.Kind]
		if list == nil { // a newer version has sent it
			list = &p.Obstacles
		}
		i := slices.IndexFunc(*list, func(item planItem) bool { return item.Text == f.Text })
		if i < 0 {
			i = len(*list)
			*list = append(*list, planItem{Text: f.Text, Remedy: f.Remedy})
		}
		if item := &(*list)[i]; host != "" && !slices.Contains(item.Hosts, host) {
			item.Hosts = append(item.Hosts, host)
		}
	}
}

func (p *migrationPlan) print(out io.Writer, format string) error {
	if format == "json" {
		return printJSON(out, p)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "\nPlan for cluster %s on %s\n", p.Cluster, strings.Join(p.Hosts, ", "))
	section := func(title string, items []planItem) {
		if len(items) > 0 {
			b.WriteString("\n" + title + ":\n")
		}
		for _, item := range items {
			text := item.Text
			if len(item.Hosts) > 0 && len(item.Hosts) < len(p.Hosts) {
				text = strings.Join(item.Hosts, ", ") + ": " + text
			}
			b.WriteString(wrapItem(text))
			for line := range strings.Lines(item.Remedy) {
				b.WriteString("    hint: " + strings.TrimSpace(line) + "\n")
			}
		}
	}
	section("Kept", p.Kept)
	section("Replaced", p.Replaced)
	section("Dropped", p.Dropped)
	section("Interruption", []planItem{
		{Text: fmt.Sprintf("Clients of the proxy and the pooler are disconnected once, and wait about %d s. "+
			"The primary keeps running.", p.ClientWait)},
		{Text: fmt.Sprintf("There is no automatic failover for about %d s.", p.NoFailover)},
	})
	section("Obstacles", p.Obstacles)
	if p.CA != "" {
		b.WriteString("\nBefore you continue, add this to the clients' root certificates:\n\n" + p.CA)
	}
	_, err := io.WriteString(out, b.String()+"\n")
	return err
}

func printJSON(out io.Writer, value any) error {
	encoder := json.NewEncoder(out)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(value)
}
