package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

// This file rebuilds a lost host.json. It reads inputs from generated files, because the running
// services use those, and no token has the name, the address or the directories of this host. It needs no running
// cluster, so that it also works before a recovery.

// configuredHost is the part of the generated pgha.yml that describes the host.
type configuredHost struct {
	Scope, Name, Site, Namespace string
	Tags                         map[string]any
	RestAPI                      struct{ Authentication struct{ Password string } }
	PostgreSQL                   struct {
		ConnectAddress string `yaml:"connect_address"`
		Listen         string
		ConfigDir      string `yaml:"config_dir"`
		DataDir        string `yaml:"data_dir"`
		BinDir         string `yaml:"bin_dir"`
		Authentication struct{ Rewind any }
		Parameters     map[string]string
	}
	Pgha struct {
		Poolers any
		Etcd    struct {
			Enabled   bool
			Listen    string `yaml:"listen_client"`
			Advertise string `yaml:"advertise_client"`
			Seeds     []string
		}
	}
}

// rebuildIfLost writes a new host.json in place of a lost one, and keeps a damaged file. It reads the token into o.
func rebuildIfLost(ctx context.Context, o *Options, console Console) error {
	if _, err := hostdir.Of(o.Config).Load(); !errors.Is(err, hostdir.ErrLost) {
		return nil // the caller's own Load reports any error
	}
	if o.Token == "-" {
		if err := complete(ctx, o, machine{}, console); err != nil {
			return err
		}
	}
	h, err := rebuildHost(*o)
	if err != nil {
		return fmt.Errorf("could not rebuild %s: %w", hostfile.Name, err)
	}
	path := h.Path(hostfile.Name)
	if err := os.Rename(path, path+".damaged"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := hostdir.Write(h.Document()); err != nil {
		return err
	}
	fmt.Fprintf(console.Err, "Rebuilt %s.\n", path)
	return nil
}

// rebuildHost returns the description from which the present files follow, except for the section bootstrap, which a
// member of an existing cluster does not need. Only a token has the role app's verifier and the needs of an adopted
// server.
func rebuildHost(o Options) (*hostfile.Host, error) {
	h := &hostfile.Host{ConfigFile: o.Config}
	text, err := hostdir.ReadOwnFile(o.Config)
	if err != nil {
		return nil, fmt.Errorf("could not read %s: %w", o.Config, err)
	}
	c, err := readConfigured(h, text)
	if err != nil {
		return nil, err
	}
	if err := rebuildSecrets(h, o.Token, c.RestAPI.Authentication.Password); err != nil {
		return nil, err
	}
	if len(c.Pgha.Etcd.Seeds) == 0 && o.Token == "" {
		return nil, errhint.Flag("token", "", "required, because the cluster uses an external etcd", hostfile.TokenHint)
	}
	rebuildChoices(h, c)
	if err := h.Validate(); err != nil {
		return nil, err
	}
	if err := followSettings(h, c.PostgreSQL.Authentication.Rewind != nil); err != nil {
		return nil, err
	}
	return h, rebuildChecksums(h, text)
}

// readConfigured parses pgha.yml, and takes the values that concern only this host.
func readConfigured(h *hostfile.Host, text []byte) (c configuredHost, _ error) {
	if err := yaml.Unmarshal(text, &c); err != nil {
		return c, fmt.Errorf("could not read %s: %w", h.ConfigFile, err)
	}
	etcd := c.Pgha.Etcd
	h.Name = c.Name
	h.Site = c.Site
	h.SiteID = hostfile.SiteIDOf(c.Namespace)
	h.Address = hostfile.HostOf(etcd.Advertise)
	h.EtcdListen = hostfile.HostOf(etcd.Listen)
	h.Voter = etcd.Enabled
	h.BinDir = c.PostgreSQL.BinDir
	h.DataDir = c.PostgreSQL.DataDir
	h.Parameters = c.PostgreSQL.Parameters
	h.Passive = c.Tags["nofailover"] == true
	if text, delayed := c.Tags[hostfile.DelayTag].(string); delayed {
		delay, _ := time.ParseDuration(strings.TrimSuffix(text, "in")) // an edited value makes the file count as edited
		h.DelaySeconds = int(delay / time.Second)
		delete(h.Parameters, "hot_standby_feedback") // the template adds it
	}
	if p := c.PostgreSQL; p.ConfigDir != "" {
		h.Layout = &hostfile.Layout{ConfigDir: p.ConfigDir, ListenAddresses: p.Listen[:max(strings.LastIndex(p.Listen, ":"), 0)]}
	}
	return c, nil
}

// rebuildChoices takes the cluster's choices that the generated files show.
func rebuildChoices(h *hostfile.Host, c configuredHost) {
	for _, seed := range c.Pgha.Etcd.Seeds {
		h.Seeds = append(h.Seeds, hostfile.HostOf(seed))
	}
	port, _ := strconv.Atoi(c.PostgreSQL.ConnectAddress[strings.LastIndex(c.PostgreSQL.ConnectAddress, ":")+1:])
	h.Cluster = c.Scope
	if h.HasExternalEtcd() { // only the token has its hosts
		h.Seeds = h.Hosts
	}
	h.Hosts = h.Seeds
	h.Port = cmp.Or(port, h.Port, hostfile.DefaultPort)
	h.Pooler = c.Pgha.Poolers != nil
	if h.IsWitness() {
		h.WitnessHost = h.Address
		h.Choices = h.ForWitness()
	} else {
		rebuildClients(h)
	}
}

// rebuildSecrets takes the secrets from their files, and the choices from the token, if there is one. apiPassword shows
// which secret the passwords derive from during a rotation.
func rebuildSecrets(h *hostfile.Host, token, apiPassword string) error {
	read := func(name string) []string {
		text, _ := hostdir.ReadOwnFile(h.Path(name)) // the token replaces a missing secret
		return slices.DeleteFunc(strings.Fields(string(text)), func(s string) bool { return !hostfile.IsSecret(s) })
	}
	h.Secrets = read("cluster.secret")
	h.Former = read("cluster.secret" + pki.FormerSuffix)
	if token != "" {
		secret, choices, err := hostfile.ParseToken(token)
		if err != nil {
			return err
		}
		if len(h.Secrets) == 0 {
			h.Secrets = []string{secret}
		}
		if !slices.Contains(h.Secrets, secret) {
			return errhint.Flag("token", "", "it belongs to another cluster, or was rotated", hostfile.TokenHint)
		}
		if choices.SiteID != h.SiteID {
			return errhint.Flag("token", "", "it is that of the cluster's other site", hostfile.TokenHint)
		}
		h.Choices = choices
	}
	for _, secret := range h.Secrets {
		if h.IsWitness() || profile.Password(secret, "restapi") == apiPassword {
			return h.DerivePasswords(secret)
		}
	}
	return errhint.Flag("token", "", "this host lacks the secret from which its passwords derive",
		"use the cluster's current token; "+hostfile.TokenHint)
}

// rebuildClients takes the other servers and this host's share of the connections from pooler.env, if it is readable.
func rebuildClients(h *hostfile.Host) {
	text, _ := hostdir.ReadOwnFile(h.Path("pooler.env"))
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		switch name {
		case "PGHA_POOLER_MAX_SERVER_CONNECTIONS":
			h.PoolerConnections, _ = strconv.Atoi(value) // derive replaces zero
		case "PGHA_PROXY_MEMBERS":
			var servers []string
			for address := range strings.SplitSeq(value, ",") {
				servers = append(servers, hostfile.HostOf(address))
			}
			h.SetMembers(servers)
			h.WitnessHost = ""
			if i := slices.IndexFunc(h.Hosts, func(a string) bool { return !slices.Contains(servers, a) }); i >= 0 {
				h.WitnessHost = h.Hosts[i]
			}
		}
	}
}

// followSettings completes h from the settings that the agent has saved. ownRoles is set if the host uses the roles of
// an adopted cluster.
func followSettings(h *hostfile.Host, ownRoles bool) error {
	member, err := observeMember(h)
	if err != nil {
		return err
	}
	if !hasRun(h, member.config) || !h.IsWitness() && !hostdir.Exists(savedSettingsFile(member.config)) {
		return errhint.With(errors.New("this host has not been a member of a running cluster yet"),
			`start again, as "You listed the wrong hosts" in /usr/share/doc/pgha/docs/getting-started/hosts.md describes`)
	}
	member.takeAccess(h)
	member.takeSettings(h)
	if ownRoles {
		h.Adopted = cmp.Or(h.Adopted, member.settings.Adopted)
	}
	if !hostdir.Exists(h.Path("vip/keepalived.conf")) {
		h.VIP = ""
	}
	if h.VIP != "" {
		if h.VIPDevice, err = findVIPDevice(h.VIP); err != nil {
			return err
		}
	}
	_, err = derive(h)
	return err
}

// rebuildChecksums makes every file that does not follow from h count as edited, so that init replaces it only with
// --force. present is the content of pgha.yml, whose section bootstrap is no edit.
func rebuildChecksums(h *hostfile.Host, present []byte) error {
	files, err := hostdir.Files(h)
	if err != nil {
		return err
	}
	h.Checksums = map[string]string{}
	for _, f := range files {
		h.Checksums[f.Path] = hostfile.Checksum(f.Text)
		if f.Path == h.ConfigFile && equalWithoutBootstrap(present, []byte(f.Text)) {
			h.Checksums[f.Path] = hostfile.Checksum(string(present))
		}
	}
	return nil
}

// equalWithoutBootstrap reports whether the configuration present has the settings of generated, apart from its own
// section bootstrap.
func equalWithoutBootstrap(present, generated []byte) bool {
	var have, want map[string]any
	if yaml.Unmarshal(present, &have) != nil || yaml.Unmarshal(generated, &want) != nil {
		return false
	}
	delete(have, "bootstrap")
	return reflect.DeepEqual(have, want)
}
