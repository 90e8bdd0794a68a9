package setup

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
)

// printJSON prints the result of --output json. Its keys are documented in docs/reference/pghactl-output.md.
func (p *plan) printJSON(out io.Writer, changes []change) error {
	texts := []string{}
	for _, c := range changes {
		texts = append(texts, c.text)
	}
	user, password := p.login()
	encoder := json.NewEncoder(out)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(map[string]any{
		"changed": len(changes) > 0, "changes": texts, "cluster": p.Cluster, "member": p.Name, "hosts": p.Hosts,
		"token": p.token.encode(p.Choices), "units": p.units(), "ca_file": p.CAFile,
		"user": user, "password": password, "admin_password": p.adminPassword(), "database": p.database(),
		"connections": p.connections(),
	})
}

// nextSteps returns the text that follows the list of changes.
func (p *plan) nextSteps() string {
	if exists(adoptionFile(p.Config)) {
		return unfinishedAdoption
	}
	var b strings.Builder
	step := func(text string, lines ...string) {
		fmt.Fprintf(&b, "\n%s\n\n    %s\n", text, strings.Join(lines, "\n    "))
	}
	fmt.Fprintf(&b, "This host is member %s of cluster %s. Check the cluster with \"pghactl list\".\n",
		p.Name, p.Cluster)
	addsPooler := p.existing != nil && p.Pooler && !p.hasPooler
	switch start := "systemctl enable --now " + strings.Join(p.units(), " "); {
	case p.Config != DefaultConfig:
		fmt.Fprintf(&b, "No service was started, because the systemd units read %s.\n", DefaultConfig)
	case !p.startsUnits() && addsPooler:
		step("Start the pooler:", "systemctl reload pgha-agent", start)
	case !p.startsUnits() && p.existing == nil:
		step("Start pgha:", start)
	}
	b.WriteString(p.notes())
	// echo is a builtin of the shell, so the token does not appear in the process list.
	command := "echo " + p.token.encode(p.Choices) + " | pgha-agent init --token -"
	const keepSecret = "\nKeep the token secret: it gives full control of the cluster."
	switch {
	case p.adopting && p.Address == p.Hosts[0]: // it was printed before the handover
	case p.Restore && p.Address == p.Hosts[0] && len(p.Hosts) > 1:
		step("Run this on each of the other hosts. The restore begins when all of them have started."+keepSecret,
			command+" --restore")
	case p.existing != nil:
		step("To set up another host, run this there. If the cluster is already running, add --join."+keepSecret,
			command)
	case p.Join:
		step("Give the clients the strings with the current hosts. To print them, run:", "pgha-agent init")
		if len(p.Hosts) == 2 && p.voter {
			step("etcd needs a third host. If the cluster began with one, then also run this on that host:",
				"pgha-agent init --join")
		}
		if len(p.clientHosts()) >= 3 && p.SynchronousMode == "off" {
			step("Replication is asynchronous, so a failover can lose commits. To prevent that, as in a new cluster\n"+
				"of three, run this when the standbys stream. It typically adds 1 to 3 ms to each commit:",
				"pghactl edit-config -s synchronous_mode=quorum -s synchronous_mode_strict=true")
		}
		return b.String()
	case !p.first:
		return b.String()
	case len(p.Hosts) > 1:
		step("Run this on each of the other hosts. The cluster comes up when all of them have started."+keepSecret,
			command)
	}
	if p.existing == nil || p.adopting {
		step("Connect with libpq and a copy of "+p.CAFile+".\n"+
			`For other drivers, reads, bulk loads and administration, run "pgha-agent init" without flags.`,
			p.firstConnection(), p.passwordLine())
		return b.String()
	}
	b.WriteString(p.connectionSteps())
	if p.clients() != p.storedClients {
		b.WriteString("\nRun the same command on each of the other members.\n")
	}
	if addsPooler {
		step("Every member needs the pooler before the next switchover. On those that lack it, run:",
			"pgha-agent init --pooler")
	}
	return b.String()
}

// notes returns what the operator must know about the safety of the data. The later hosts of a cluster omit it.
func (p *plan) notes() (text string) {
	if !p.first && p.existing == nil {
		return ""
	}
	if p.first && !p.Restore && p.SynchronousMode != "off" && p.WitnessHost == "" {
		text += "\nOnce the first standby is cloned, commits wait for one, so a failover loses none of them. This\n" +
			"typically adds 1 to 3 ms. To turn it off, run: pghactl edit-config -s synchronous_mode=off\n"
	}
	if p.first && p.strict() {
		text += "Commits block if all standbys fail (synchronous_mode_strict).\n"
	}
	if len(p.Hosts) < 3 {
		text += "\nWarning: automatic failover needs at least three hosts, because etcd needs a majority.\n"
	}
	return text + p.witnessNotes() + p.backupNotes()
}

// witnessNotes returns what the first host reports about the witness of a new cluster, if there is one.
func (p *plan) witnessNotes() string {
	if !p.first || p.WitnessHost == "" {
		return ""
	}
	text := "\n" + p.WitnessHost + " becomes the witness. It needs only the package pgha.\n"
	if !p.Restore && p.SynchronousMode != "off" {
		text += twoCopies
	}
	return text
}
