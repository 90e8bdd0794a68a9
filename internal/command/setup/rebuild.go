package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/generated"
	"github.com/pgha/pgha/internal/profile"
)

// This file rebuilds a lost host.json. It reads inputs from generated files, because the running
// services use those, and no token has the name, the address or the directories of this host. It needs no running
// cluster, so that it also works before a recovery.

// errHostFileLost means that init has set up this host, and that its host.json is missing or damaged.
var errHostFileLost = errors.New("the description of this host is missing or damaged")

// configuredHost is the part of the generated pgha.yml that describes the host.
type configuredHost struct {
	Scope, Name, Site string
	RestAPI           struct{ Authentication struct{ Password string } }
	PostgreSQL        struct {
		ConnectAddress string `yaml:"connect_address"`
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
	if _, err := loadHost(o.Config); !errors.Is(err, errHostFileLost) || o.DryRun {
		return nil // prepare reports any error
	}
	if o.Token == "-" {
		if err := complete(ctx, o, machine{}, console); err != nil {
			return err
		}
	}
	h, err := rebuildHost(*o)
	if err != nil {
		return fmt.Errorf("could not rebuild %s: %w", generated.HostFile, err)
	}
	path := h.path(generated.HostFile)
	if err := os.Rename(path, path+".damaged"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := h.save(); err != nil {
		return err
	}
	fmt.Fprintf(console.Err, "Rebuilt %s.\n", path)
	return nil
}

// rebuildHost returns the description from which the present files follow, except for the section bootstrap, which a
// member of an existing cluster does not need. Only a token has the role app's verifier and the needs of an adopted
// server.
func rebuildHost(o Options) (*host, error) {
	h := &host{configFile: o.Config}
	text, err := readOwnFile(o.Config)
	if err != nil {
		return nil, fmt.Errorf("could not read %s: %w", o.Config, err)
	}
	c, err := h.readConfigured(text)
	if err != nil {
		return nil, err
	}
	if err := h.rebuildSecrets(o.Token, c.RestAPI.Authentication.Password); err != nil {
		return nil, err
	}
	h.rebuildChoices(c)
	if err := h.validate(); err != nil {
		return nil, err
	}
	if err := h.followSettings(c.PostgreSQL.Authentication.Rewind != nil); err != nil {
		return nil, err
	}
	return h, h.rebuildChecksums(text)
}

// readConfigured parses pgha.yml, and takes the values that concern only this host.
func (h *host) readConfigured(text []byte) (c configuredHost, _ error) {
	if err := yaml.Unmarshal(text, &c); err != nil {
		return c, fmt.Errorf("could not read %s: %w", h.configFile, err)
	}
	etcd := c.Pgha.Etcd
	h.Name, h.Site = c.Name, c.Site
	h.Address, h.EtcdListen = hostOf(etcd.Advertise), hostOf(etcd.Listen)
	h.Voter = etcd.Enabled
	h.BinDir, h.DataDir = c.PostgreSQL.BinDir, c.PostgreSQL.DataDir
	h.Parameters = c.PostgreSQL.Parameters
	return c, nil
}

// rebuildChoices takes the cluster's choices that the generated files show.
func (h *host) rebuildChoices(c configuredHost) {
	for _, seed := range c.Pgha.Etcd.Seeds {
		h.Seeds = append(h.Seeds, hostOf(seed))
	}
	port, _ := strconv.Atoi(c.PostgreSQL.ConnectAddress[strings.LastIndex(c.PostgreSQL.ConnectAddress, ":")+1:])
	h.Cluster, h.Hosts = c.Scope, h.Seeds
	h.Port = cmp.Or(port, h.Port, defaultPort)
	h.Pooler = c.Pgha.Poolers != nil
	if h.isWitness() {
		h.Choices = Choices{Cluster: h.Cluster, Hosts: h.Hosts, WitnessHost: h.Address, Port: h.Port}
	} else {
		h.rebuildClients()
	}
}

// rebuildSecrets takes the secrets from their files, and the choices from the token, if there is one. apiPassword shows
// which secret the passwords derive from during a rotation.
func (h *host) rebuildSecrets(token, apiPassword string) error {
	read := func(name string) []string {
		text, _ := readOwnFile(h.path(name)) // the token replaces a missing secret
		return slices.DeleteFunc(strings.Fields(string(text)), func(s string) bool { return !isSecret(s) })
	}
	h.Secrets, h.Former = read("cluster.secret"), read("cluster.secret"+pki.FormerSuffix)
	if token != "" {
		secret, choices, err := parseToken(token)
		if err != nil {
			return err
		}
		if len(h.Secrets) == 0 {
			h.Secrets = []string{secret}
		}
		if !slices.Contains(h.Secrets, secret) {
			return flagError("token", "", "it belongs to another cluster, or was rotated", tokenHint)
		}
		h.Choices = choices
	}
	for _, secret := range h.Secrets {
		if h.isWitness() || profile.Password(secret, "restapi") == apiPassword {
			return h.derivePasswords(secret)
		}
	}
	return flagError("token", "", "this host lacks the secret from which its passwords derive",
		"use the cluster's current token; "+tokenHint)
}

// rebuildClients takes the other servers and this host's share of the connections from pooler.env, if it is readable.
func (h *host) rebuildClients() {
	text, _ := readOwnFile(h.path("pooler.env"))
	for line := range strings.Lines(string(text)) {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), "="); name {
		case "PGHA_POOLER_MAX_SERVER_CONNECTIONS":
			h.PoolerConnections, _ = strconv.Atoi(value) // finish replaces zero
		case "PGHA_PROXY_MEMBERS":
			var servers []string
			for address := range strings.SplitSeq(value, ",") {
				servers = append(servers, hostOf(address))
			}
			h.setMembers(servers)
			h.WitnessHost = ""
			if i := slices.IndexFunc(h.Hosts, func(a string) bool { return !slices.Contains(servers, a) }); i >= 0 {
				h.WitnessHost = h.Hosts[i]
			}
		}
	}
}

// followSettings completes h from the settings that the agent has saved. ownRoles is set if the host uses the roles of
// an adopted cluster.
func (h *host) followSettings(ownRoles bool) error {
	p, err := existingPlan(Options{}, h)
	if err != nil {
		return err
	}
	if !p.hasRun() || !p.isWitness() && !exists(filepath.Join(p.config.Pgha.StateDir, config.SavedDynamicFile)) {
		return errhint.With(errors.New("this host has not been a member of a running cluster yet"),
			`start again, as "You listed the wrong hosts" in /usr/share/doc/pgha/docs/getting-started/hosts.md describes`)
	}
	if ownRoles {
		p.Adopted = cmp.Or(p.Adopted, p.settings.Adopted)
	}
	p.Hosts = h.Hosts
	p.Name, p.DataDir = h.Name, h.DataDir // the operator's own file may override them
	if !exists(h.path("vip/keepalived.conf")) {
		p.VIP = ""
	} else if p.VIP != "" {
		if p.VIPDevice, err = findVIPDevice(p.VIP); err != nil {
			return err
		}
	}
	err = p.finish()
	*h = *p.host
	return err
}

// rebuildChecksums makes every file that does not follow from h count as edited, so that init replaces it only with
// --force. present is the content of pgha.yml, whose section bootstrap is no edit.
func (h *host) rebuildChecksums(present []byte) error {
	files, err := h.files()
	if err != nil {
		return err
	}
	h.Checksums = map[string]string{}
	for _, f := range files {
		h.Checksums[f.path] = checksum(f.text)
		var have, want map[string]any
		if f.path == h.configFile && yaml.Unmarshal(present, &have) == nil && yaml.Unmarshal([]byte(f.text), &want) == nil {
			if delete(have, "bootstrap"); reflect.DeepEqual(have, want) {
				h.Checksums[f.path] = checksum(string(present))
			}
		}
	}
	return nil
}
