package setup

import (
	"cmp"
	"context"
	"slices"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// reconfigureHost is the transition of a configured host that gets the pooler or an address for clients, or whose setup
// was interrupted.
//
// It keeps the stored members and settings, which only a join or a move updates, so that repeating a command changes
// nothing. The token and the connection strings show the present ones.
func reconfigureHost(_ context.Context, old *hostfile.Host, o Options, f facts) (*transition, error) {
	t, err := applyFlags(old, o, f)
	if err != nil {
		return nil, err
	}
	t.shown = f.member.withCluster
	return t, nil
}

// applyFlags begins each transition of a configured host. It adds the pooler and the addresses for clients, and refuses
// flags that contradict the host.
func applyFlags(old *hostfile.Host, o Options, f facts) (*transition, error) {
	o, err := withoutCopySource(old, o)
	if err != nil {
		return nil, err
	}
	if err := checkStaysPassive(old, o); err != nil {
		return nil, err
	}
	member := f.member
	h := old.Clone()
	member.takeOverrides(h)
	member.takeAccess(h)
	takePassiveFlags(h, o)
	if err := takeToken(h, o); err != nil {
		return nil, err
	}
	if h.IsWitness() && o.changesClients() {
		return nil, noClientsOnWitness()
	}
	if err := checkUnchanged(old, o, member); err != nil {
		return nil, err
	}
	if err := addClients(h, old, o, member.config); err != nil {
		return nil, err
	}
	if !h.IsWitness() && o.Witness && (o.Join || member.choices.WitnessHost == "") {
		return nil, errhint.Flag("witness", "", "this host is a server, and remains one",
			"to replace a lost host by a witness, run pgha-agent init --token - --join --witness on a new host")
	}
	t := &transition{host: h, settings: member.settings, newVIP: member.settings.Clients.VIP == ""}
	t.app.restored = member.hasAppRole
	if !h.Restored { // otherwise the role has the password from the backup
		t.app.password = f.appPassword
	}
	return t, nil
}

// takeToken compares --token with the host. With --join, a witness takes the secret of a new token, because it has no
// agent that could take part in a rotation.
func takeToken(h *hostfile.Host, o Options) error {
	if o.Token == "" {
		return nil
	}
	secret, given, err := hostfile.ParseToken(o.Token)
	switch {
	case err != nil:
		return err
	case secret == h.Secrets[0] && given.SiteID != h.SiteID:
		return takeOtherSite(h, given, o)
	case secret == h.Secrets[0] && (o.Standby || o.RecordSite):
		return errhint.Flag("token", "", "it is that of this host's own site",
			"use the token of the other site; a second site needs empty hosts")
	case secret == h.Secrets[0]:
		h.Pooler = h.Pooler || given.Pooler && !h.IsWitness()
		return nil
	case !h.IsWitness():
		return errhint.Flag("token", "", h.ConfigFile+" already exists and belongs to another cluster", hostfile.TokenHint)
	case !o.Join || given.Cluster != h.Cluster || given.SiteID != h.SiteID:
		return errhint.Flag("token", "", "this witness was set up with another token",
			"if the cluster's token was rotated, add --join")
	}
	return h.UseSecret(secret)
}

// checkUnchanged refuses flags that contradict the host. The command that has set it up remains valid after a change
// of the cluster's members or settings.
func checkUnchanged(old *hostfile.Host, o Options, member *memberFacts) error {
	h := member.present(old)
	if h.IsWitness() {
		return nil
	}
	first := old.Choices
	if settings, _, err := config.ParseDynamic(old.Settings); err == nil && len(old.Settings) > 0 {
		first.TakeSettings(settings)
	}
	if slices.Equal(o.Hosts, h.Seeds) || sameElements(o.Hosts, h.Hosts) {
		o.Hosts = nil
	}
	if o.SynchronousMode == first.SynchronousMode {
		o.SynchronousMode = ""
	}
	if o.Backup == first.Backup {
		o.Backup = ""
	}
	edit := "to change the setting, put it into " + config.LocalFile(h.ConfigFile)
	return cmp.Or( // these only compare
		checkChoices(o.Choices, h.Choices, h.ConfigFile),
		checkRestoreResumes(h, o),
		checkEncryption(h, o),
		conflict("name", o.Name, h.Name, h.ConfigFile, edit),
		conflict("site", o.Site, member.config.Site, h.ConfigFile, edit),
		conflict("data-dir", o.DataDir, h.DataDir, h.ConfigFile, edit),
		conflict("bin-dir", o.BinDir, member.config.PostgreSQL.BinDir, h.ConfigFile, edit),
	)
}

// addClients applies the flags that add the pooler or an address for clients to h. They cannot contradict the cluster.
// c is the agent's present configuration.
func addClients(h, old *hostfile.Host, o Options, c *config.Config) error {
	h.Pooler = h.Pooler || o.Pooler
	if addsPooler(old, h) && c.Pgha.Poolers.Enabled() {
		return errhint.Flag("pooler", "", config.LocalFile(h.ConfigFile)+" lists other poolers",
			"remove the section pgha.poolers to replace them\n"+hostdir.ManualPoolerHint)
	}
	h.VIP = cmp.Or(h.VIP, o.VIP)
	h.DNSName = cmp.Or(h.DNSName, o.DNSName)
	const hint = "to change it, first run pghactl edit-config --set pgha."
	return cmp.Or( // these only compare
		conflict("vip", o.VIP, h.VIP, "the cluster", hint+"vip="+o.VIP),
		conflict("dns-name", o.DNSName, h.DNSName, "the cluster", hint+"dns_name="+o.DNSName),
	)
}
