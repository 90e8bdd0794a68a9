package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

// This file has the steps that the transitions of a new host share.

const defaultCluster = "main"

// newHost returns a host that has only the given choices and secret, and the flags that concern this machine.
func newHost(o Options, choices hostfile.Choices, secret string) (*hostfile.Host, error) {
	h := &hostfile.Host{Choices: choices, Site: o.Site, BinDir: o.BinDir, DataDir: o.DataDir, ConfigFile: o.Config}
	return h, h.UseSecret(secret)
}

// hostOfFlags returns a host with a new secret, and the choices of the flags.
func hostOfFlags(o Options) (*hostfile.Host, error) {
	choices := o.Choices
	choices.Cluster = cmp.Or(o.Cluster, defaultCluster)
	choices.Port = cmp.Or(o.Port, hostfile.DefaultPort)
	choices.SynchronousMode = cmp.Or(o.SynchronousMode, profile.SynchronousMode)
	return newHost(o, choices, hostfile.NewSecret())
}

// hostOfToken returns a host with the secret and the choices of --token.
func hostOfToken(o Options) (*hostfile.Host, error) {
	secret, choices, err := hostfile.ParseToken(o.Token)
	if err != nil {
		return nil, err
	}
	return newHost(o, choices, secret)
}

// checkTokenFlags fails if a flag contradicts the choices that come from the token.
func checkTokenFlags(o Options, c hostfile.Choices) error {
	if o.Pooler && !c.Pooler {
		return errhint.Flag("pooler", "", "the token is that of a cluster without the pooler",
			"run pgha-agent init --pooler on the first host, and use the token that it prints")
	}
	const addLater = "to add it, run pgha-agent init with this flag on each host of the running cluster"
	return cmp.Or( // these only compare
		conflict("vip", o.VIP, c.VIP, "the token", addLater),
		conflict("dns-name", o.DNSName, c.DNSName, "the token", addLater),
		checkChoices(o.Choices, c, "the token"),
	)
}

// identify sets the address, the name and the role of a new host, and validates it.
func identify(ctx context.Context, h *hostfile.Host, o Options, m machine) error {
	if err := setAddress(ctx, h, o, m); err != nil {
		return err
	}
	shortName, _, _ := strings.Cut(m.hostname, ".")
	h.Name = cmp.Or(o.Name, shortName)
	if err := chooseWitness(h, o); err != nil {
		return err
	}
	witness := o.Join && o.Witness || h.Address == h.WitnessHost
	switch {
	case witness && o.changesClients():
		return noClientsOnWitness()
	case witness && !h.IsWitness():
		h.Name += "-witness"
	case !witness && h.IsWitness():
		return errhint.Flag("name", h.Name, "such names are reserved for witnesses", "choose another one with --name")
	}
	if err := h.Validate(); err != nil {
		return err
	}
	h.Seeds = h.Hosts
	if witness {
		h.Choices = h.ForWitness()
		return nil
	}
	if m.postgresErr != nil {
		return errhint.With(m.postgresErr, "install the PostgreSQL server package")
	}
	return nil
}

// setAddress finds this machine in h.Hosts. It refuses the flags that only the first host may have.
func setAddress(ctx context.Context, h *hostfile.Host, o Options, m machine) (err error) {
	listed := o
	listed.Hosts = h.Hosts
	if h.Address, h.EtcdListen, err = m.locate(ctx, listed); err != nil {
		return err
	}
	h.Voter = slices.Contains(h.Hosts, h.Address) && !h.HasExternalEtcd()
	switch {
	case h.IsFirst():
	case o.Standby || o.Copy:
		return errhint.Flag("hosts", strings.Join(h.Hosts, ","), "this host ("+h.Address+") is not the first",
			"run this command on "+h.Hosts[0]+", then run the command that it prints on this host")
	case o.Token == "":
		return errhint.Flag("token", "", "required, because this host ("+h.Address+") is not the first in --hosts",
			"run pgha-agent init on "+h.Hosts[0]+" first, then run the command that it prints on this host")
	case o.Restore && (len(o.Hosts) > 0 || o.Backup != "" || o.target() != config.RecoveryTarget{}):
		return errhint.Flag("restore", "", "this host ("+h.Address+") is not the first in --hosts",
			"run this command on "+h.Hosts[0]+", then run the command that it prints on this host")
	}
	return nil
}

func noClientsOnWitness() error {
	return errhint.Flag("witness", "", "a witness has no ports for clients", "run the command on the servers")
}

// chooseWitness applies --witness on a host of a new cluster.
func chooseWitness(h *hostfile.Host, o Options) error {
	const hint = "on the first server, list the witness last: --hosts SERVER,SERVER,WITNESS --witness"
	if slices.Index(h.Hosts, h.WitnessHost) != wantedVoters-1 {
		h.WitnessHost = "" // a restore may be on other hosts
	}
	switch {
	case !o.Witness || o.Join || h.WitnessHost != "":
		return nil
	case len(h.Hosts) != wantedVoters:
		return errhint.Flag("witness", "", "needs exactly three hosts", hint)
	case len(o.Hosts) == 0 || !h.IsFirst():
		return errhint.Flag("witness", "", "the token is that of a cluster without a witness", hint)
	}
	h.WitnessHost = h.Hosts[wantedVoters-1]
	return nil
}

// newServer begins the transition of a new host that runs PostgreSQL, with the backups of its choices.
func newServer(h *hostfile.Host, o Options, f facts) (*transition, error) {
	section, err := h.ParseBackup()
	if err != nil {
		return nil, err
	}
	t := &transition{host: h, backup: section}
	return t, takeBackupOptions(h, section, o, f.machine.environ)
}

// choosePostgres sets the programs and the directories of PostgreSQL.
func choosePostgres(ctx context.Context, h *hostfile.Host, m machine) (err error) {
	if h.BinDir, h.PGVersion, err = m.findPostgres(ctx, h.BinDir, h.PGVersion); err != nil {
		return err
	}
	h.DataDir = cmp.Or(h.DataDir, filepath.Join(hostfile.BaseDir, strconv.Itoa(h.PGVersion), h.Cluster))
	h.Parameters = map[string]string{"unix_socket_directories": "/run/postgresql"}
	return nil
}

// setNewSettings sets the settings with which this host would bootstrap the cluster.
func setNewSettings(h *hostfile.Host) (err error) {
	if h.IsCloned() || h.Passive { // it must not create a database
		return setRestoredSettings(h, map[string]any{})
	}
	if h.Adopted != "" {
		return setAdoptedSettings(h, nil)
	}
	h.Settings, err = json.Marshal(h.NewSettings())
	return err
}
