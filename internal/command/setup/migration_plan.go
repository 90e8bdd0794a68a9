package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file turns a survey into the host that the migration will leave, with the transitions of a new cluster.

// proposal is what the other hosts need from the first one to rehearse.
type proposal struct {
	Token string `json:"token"`
	// Check and ReplaceCertificate are the flags.
	Check              bool `json:"check"`
	ReplaceCertificate bool `json:"replace_certificate"`

	BehindProxies bool              `json:"behind_proxies"`
	OwnKeepalived bool              `json:"own_keepalived"`
	Parameters    map[string]string `json:"parameters"`
	HBA           []string          `json:"hba"`
	CatalogSum    string            `json:"catalog_sum"`
}

// serverOptions returns o with the values that follow from the local server.
func (s *survey) serverOptions(o Options) Options {
	name := stack.Text(s.file, "name")
	s.findings.Check(conflict("name", o.Name, name, s.Manager.title(), ""))
	s.findings.Check(conflict("data-dir", o.DataDir, s.server.DataDir, "the running server", ""))
	o.Name = name
	o.DataDir = s.server.DataDir
	o.BinDir = cmp.Or(o.BinDir, s.server.BinDir)
	return o
}

// planFirst sets the host of the leader, and with it the choices and the settings of the cluster.
func (s *survey) planFirst(ctx context.Context, o Options) (_ *proposal, err error) {
	if s.server.patroni, err = s.Manager.settings(ctx); err != nil {
		return nil, err
	}
	s.dropGenerated()
	first, err := s.firstOptions(ctx, o)
	if err != nil {
		return nil, err
	}
	t, err := createCluster(ctx, nil, first, facts{machine: s.machine})
	if err != nil {
		return nil, err
	}
	h := t.host
	if secret, _, err := hostfile.ParseToken(o.Token); err == nil { // of an earlier rehearsal
		if err := h.UseSecret(secret); err != nil {
			return nil, err
		}
	}
	t.newVIP = s.choices.VIP == ""
	h.Needs = &s.server.Needs
	s.checkCluster(h)
	first.ReplaceCertificate = true // a migration has another remedy
	s.findings.Check(checkServer(h, first, s.server))
	s.checkCertificate("PostgreSQL", s.server.ownCertificate(), o)
	if err := s.completeHost(ctx, t, o, nil); err != nil {
		return nil, err
	}
	shared, _ := s.server.parameters(h.Hosts)
	return &proposal{
		Token: h.Token(), Check: o.Check, ReplaceCertificate: o.ReplaceCertificate, BehindProxies: s.server.behindProxies,
		OwnKeepalived: s.ownKeepalived, Parameters: shared, HBA: s.server.HBA, CatalogSum: s.catalogSum(ctx),
	}, nil
}

// firstOptions returns the flags with which the leader's host would create the same cluster.
func (s *survey) firstOptions(ctx context.Context, o Options) (_ Options, err error) {
	o = s.serverOptions(o)
	flags, scope := o.Choices, stack.Text(s.file, "scope")
	o.Choices, o.Token = s.choices, ""
	o.Cluster = scope
	o.Adopted = s.server.SystemID
	o.Pooler = o.Pooler || flags.Pooler
	o.VIP = cmp.Or(o.VIP, flags.VIP)
	o.DNSName = flags.DNSName
	o.SynchronousMode = flags.SynchronousMode
	s.findings.Check(conflict("cluster", flags.Cluster, scope, s.Manager.title(), ""))
	s.findings.Check(conflict("port", flags.Port, o.Port, "the running server", ""))
	s.findings.Check(conflict("vip", flags.VIP, o.VIP, "keepalived", ""))
	if flags.Backup != "" || o.EncryptBackups {
		s.findings.Block("omit --backup and --encrypt-backups; afterwards, run pghactl edit-config -s pgha.backup.to=URL",
			"a migration keeps the backups as they are")
	}
	o.EncryptBackups = false
	if o.KeepEtcd {
		section := stack.Section(s.file, "etcd3")
		if section == nil {
			return o, errhint.Flag("keep-etcd", "", s.Manager.title()+" has no section etcd3", "omit the flag")
		}
		if o.Etcd3, err = json.Marshal(section); err != nil {
			return o, err
		}
	}
	o.Hosts = flags.Hosts
	if len(o.Hosts) == 0 {
		for _, member := range s.members {
			o.Hosts = append(o.Hosts, s.addressOf(ctx, member))
		}
	}
	for i, member := range s.members {
		ip, err := netip.ParseAddr(s.addressOf(ctx, member))
		if at := slices.Index(o.Hosts, ip.String()); err == nil && (at < 0 || i == 0 && at != 0) {
			return o, errhint.Flag("hosts", strings.Join(o.Hosts, ","), "lacks the member "+member.Member+", or does not begin "+
				"with the leader", "list the addresses of all members, the leader's first")
		}
	}
	return o, nil
}

// addressOf returns the IP address of a member, or its name if that has none that other hosts could use.
func (s *survey) addressOf(ctx context.Context, member formerMember) string {
	ips, _ := s.machine.lookup(ctx, member.host())
	if i := slices.IndexFunc(ips, netip.Addr.IsGlobalUnicast); i >= 0 {
		return ips[i].Unmap().String()
	}
	return member.host()
}

// dropGenerated removes the settings and the rules that a former agent has derived, because the new one derives its own.
func (s *survey) dropGenerated() {
	if !s.Manager.isPgha() {
		return
	}
	own, shared := stack.Section(s.file, "postgresql"), stack.Section(s.server.patroni, "postgresql")
	for _, name := range s.server.Generated {
		if stack.Section(own, "parameters")[name] == nil && stack.Section(shared, "parameters")[name] == nil &&
			name != "ssl" && name != "ssl_cert_file" { // these two describe what the clients get
			delete(s.server.Settings, name)
		}
	}
	if !pgoptions.Truthy(stack.Section(s.file, "pgha")["member_hba"]) {
		return
	}
	s.server.HBA = slices.DeleteFunc(s.server.HBA, func(line string) bool {
		r, _ := config.ParseHBARule(line)
		return r.Type != "local" && strings.Contains(line, ` "`+strings.ReplaceAll(r.Users, ",", `","`)+`" all `)
	})
}

// planOther sets the host of a standby or, without a server, of the witness.
func (s *survey) planOther(ctx context.Context, o Options, p *proposal) (err error) {
	o.Token = p.Token
	if s.server != nil {
		if s.server.patroni, err = s.Manager.settings(ctx); err != nil {
			return err
		}
		s.dropGenerated()
		o = s.serverOptions(o)
	}
	o.Pooler = false // the token decides
	t, err := enterCluster(ctx, nil, o, facts{machine: s.machine})
	if err != nil {
		return err
	}
	h := t.host
	switch {
	case o.Check && !p.Check:
		s.findings.Block("omit --check here, or add it on the leader", "only this host has --check")
	case s.server == nil && !h.IsWitness():
		return errhint.With(fmt.Errorf("neither Patroni nor pgha runs on %s", h.Address),
			"start it; to add a new host, omit it from --hosts, and use --join after the migration")
	case s.server != nil && (h.IsWitness() || !s.server.Standby || s.server.SystemID != h.Adopted):
		return errhint.With(fmt.Errorf("the server on %s is not a standby of the first host", h.Address),
			"list the leader first in --hosts, and a witness last")
	}
	if s.server != nil {
		s.compareWithFirst(ctx, h, p)
	}
	return s.completeHost(ctx, t, o, p.Parameters)
}

// compareWithFirst refuses a standby whose clients would lose what the first host does not have.
func (s *survey) compareWithFirst(ctx context.Context, h *hostfile.Host, p *proposal) {
	own := s.choices
	for program, same := range map[string]bool{
		"HAProxy": s.server.behindProxies == p.BehindProxies && slices.Equal(own.PrimaryPorts, h.PrimaryPorts) &&
			slices.Equal(own.ReplicaPorts, h.ReplicaPorts),
		"PgBouncer":  !own.Pooler || own.PoolMode == h.PoolMode && maps.Equal(own.PoolerSettings, h.PoolerSettings),
		"keepalived": (own.VIP == "" || own.VIP == h.VIP) && (!s.ownKeepalived || p.OwnKeepalived || h.VIP == ""),
		"pgBackRest": string(own.PgBackRest) == string(h.PgBackRest) && maps.Equal(own.BackupOptions, h.BackupOptions),
	} {
		if !same {
			s.findings.Block("give all hosts the same configuration and jobs, and run it on all or none",
				"%s is set up differently than on the leader's host, and pgha has one setup for all", program)
		}
	}
	if s.catalogSum(ctx) != p.CatalogSum && s.backups != nil {
		s.findings.Block("mount the same storage on all hosts; if a backup has just ended, repeat the command",
			"pgBackRest's repository has other backups than on the leader's host")
	}
	for _, line := range s.server.HBA {
		if r, _ := config.ParseHBARule(line); r.Databases != "replication" && !slices.Contains(p.HBA, line) {
			s.findings.Block("add it on the leader, or remove it", "the leader lacks the rule %q, and all members get its pg_hba",
				strings.Join([]string{r.Type, r.Databases, r.Users, r.Address, r.Method}, " ")) // an option may be a password
		}
	}
}

// completeHost sets the rest of the host of t, and checks the machine for it. primary has the parameters of the primary,
// and is nil on the first host.
func (s *survey) completeHost(ctx context.Context, t *transition, o Options, primary map[string]string) (err error) {
	h := t.host
	s.Host = h
	if s.server != nil {
		h.Layout = &hostfile.Layout{ConfigDir: s.server.ConfigDir, ListenAddresses: s.server.ListenAddresses}
		if err := setAdoptedSettings(h, s.server); err != nil {
			return err
		}
	}
	if h.IsFirst() {
		if err := s.adjustSettings(h); err != nil {
			return err
		}
	}
	if t.config, err = derive(h); err != nil {
		return err
	}
	s.checkHost(ctx, t, o)
	if s.server == nil {
		return nil
	}
	return s.setLocalFile(h, primary)
}

// adjustSettings turns strict mode off unless two standbys can confirm commits, or the cluster already has it.
func (s *survey) adjustSettings(h *hostfile.Host) (err error) {
	for _, member := range s.members[1:] {
		if hasTag(member.Tags, "nosync") || hasTag(member.Tags, "nostream") || member.Tags["replicatefrom"] != nil ||
			h.SynchronousMode == "off" {
			continue
		}
		s.confirming++
		if !hasTag(member.Tags, "nofailover") { // otherwise it may be delayed, which the list does not show
			s.Voters++
		}
	}
	s.Synchronous = s.server.SyncNames != ""
	var settings map[string]any
	if err := yaml.Unmarshal(h.Settings, &settings); err != nil {
		return err
	}
	s.strict = s.Synchronous && pgoptions.Truthy(s.server.patroni["synchronous_mode_strict"]) || h.Strict() && s.Voters >= 2
	if s.strict != h.Strict() {
		settings["synchronous_mode_strict"] = s.strict
	}
	h.Settings, err = json.Marshal(settings)
	return err
}

// setLocalFile sets the content of pgha.local.yml: the member's own settings, and the parameters in which a standby
// differs from the primary.
func (s *survey) setLocalFile(h *hostfile.Host, primary map[string]string) error {
	local := stack.MemberSettings(s.file, h.HasBackups(), &s.findings)
	own := map[string]any{}
	shared, _ := s.server.parameters(h.Hosts)
	for _, c := range pgoptions.SharedSettings() { // only the cluster's value counts
		delete(shared, c.Name)
	}
	for name, value := range shared {
		if primary != nil && primary[name] != value && !strings.HasPrefix(name, "archive_") {
			own[name] = value
		}
	}
	if len(own) > 0 {
		config.MergePatch(local, map[string]any{"postgresql": map[string]any{"parameters": own}})
		s.findings.Note(stack.Kept, "The member's own value of %s, in %s.", strings.Join(slices.Sorted(maps.Keys(own)), ", "),
			config.LocalFile(h.ConfigFile))
	}
	if len(local) == 0 {
		return nil
	}
	text, err := yaml.Marshal(local)
	if err != nil {
		return err
	}
	s.Local = "# This member's settings from before the migration. The file is yours: pgha does not write it again.\n" + string(text)
	generated, _ := h.Render("pgha.yml") // derive has done so
	var merged map[string]any
	if err := yaml.Unmarshal([]byte(generated), &merged); err != nil {
		return err
	}
	config.MergePatch(merged, local)
	if text, err = yaml.Marshal(merged); err != nil {
		return err
	}
	if _, err := config.Parse(s.Manager.Config, text, nil); err != nil {
		s.findings.Block("correct or remove the setting", "pgha refuses a setting of this member: %v", err)
	}
	return nil
}
