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
	b.WriteString(p.connectionSteps())
	if p.existing != nil && p.clients() != p.storedClients {
		b.WriteString("\nRun the same command on each of the other members.\n")
	}
	b.WriteString(p.backupNotes())
	if addsPooler {
		step("Every member needs the pooler before the next switchover. On those that lack it, run:",
			"pgha-agent init --pooler")
	}
	if p.first && !p.Restore && p.Adopted == "" {
		step(p.tuningText(), "pghactl show-config --sizes")
	}
	if p.first && !p.Restore && p.SynchronousMode != "off" && p.WitnessHost == "" {
		step(
			"Commits wait for a standby (synchronous_mode: "+p.SynchronousMode+"), so a failover loses none of them.\n"+
				"This typically adds 1 to 3 ms to each commit within a region. To turn it off:",
			"pghactl edit-config -s synchronous_mode=off",
		)
	}
	if p.first && p.strict() {
		step(
			"Until the first standby is cloned, commits are only on the primary. From then on, they block while\n"+
				"no standby is available (synchronous_mode_strict). To let blocked commits proceed:",
			"pghactl allow-unprotected",
		)
	}
	b.WriteString(p.witnessNotes())
	if len(p.Hosts) < 3 {
		b.WriteString("\nWarning: automatic failover needs at least three hosts, because etcd needs a majority.\n")
	}
	return b.String()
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
