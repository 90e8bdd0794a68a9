package setup

import (
	"fmt"

	"github.com/pgha/pgha/internal/hostfile"
)

const copyNotes = `
The copy takes no backups, and its subscriptions are disconnected. Your own roles keep the source's
passwords, and foreign servers still lead to the same systems.
`

// topologyNotes returns what the operator must know about a copy or a passive member that this run has set up.
func (r report) topologyNotes() string {
	h := r.host
	switch {
	case r.founded() && h.Copy:
		return copyNotes
	case !r.flags.requestsPassive():
		return ""
	}
	text := fmt.Sprintf("\nThis member never leads or confirms commits, and the read ports avoid it.\n"+
		"Connect to it at %s.\n", hostfile.HostPort(h.Address, h.Port))
	if h.DelaySeconds > 0 {
		text += "It replays each commit after " + h.Delay() + ".\n"
	}
	return text
}

// siteSteps returns the commands for the cluster's other site, if this host has its configuration.
func (r report) siteSteps() string {
	h := r.host
	if h.OtherSite == nil {
		return ""
	}
	other := h.Path(hostfile.OtherSiteFile)
	return step("To move the writes from the other site to this one, and back, run on this host:",
		"pghactl -c "+other+" demote-cluster --promote "+h.ConfigFile, "pghactl demote-cluster --promote "+other)
}
