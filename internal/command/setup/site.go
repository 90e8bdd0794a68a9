package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file implements --standby and --other-site. Only the first host of a second site may bootstrap it, which it does
// by cloning the first site. The others run enterCluster with the token of the second site.

// createSite is the transition of the first host of a second site. --token is that of the first site.
func createSite(ctx context.Context, _ *hostfile.Host, o Options, f facts) (*transition, error) {
	source, err := hostOfToken(o)
	if err != nil {
		return nil, err
	}
	running, err := f.cluster(ctx, source, true)
	if err != nil {
		return nil, err
	}
	servers, err := followSource(source, running)
	if err != nil {
		return nil, err
	}
	h, err := siteHost(source, o)
	if err != nil {
		return nil, err
	}
	if err := identify(ctx, h, o, f.machine); err != nil {
		return nil, err
	}
	primary, err := f.source(ctx, source, servers)
	if err != nil {
		return nil, err
	}
	if err := checkSiteSlot(h, running, primary); err != nil {
		return nil, err
	}
	h.Needs = needsWith(&primary.needs, running.settings)
	t := &transition{host: h, backup: running.settings.Backup, newVIP: true}
	if err := takeBackupOptions(h, t.backup, o, f.machine.environ); err != nil {
		return nil, err
	}
	if err := choosePostgres(ctx, h, f.machine); err != nil {
		return nil, err
	}
	t.checks = append(t.checks, t.checkAdoptedAddresses, t.checkNeeds, func(context.Context) error {
		return checkSiteProxies(source, running.settings, h)
	})
	t.checkRepository = t.repository().checkShared
	t.before = func(command) []change { return siteSlotChanges(source, running.settings) }
	return t, setSiteSettings(h, running.settings, servers)
}

// followSource replaces the values of the token, which may be out of date, by those of the running first site. It
// returns the hosts of that site's servers.
func followSource(source *hostfile.Host, running clusterFacts) (servers []string, _ error) {
	if running.settings.StandbyCluster != nil {
		return nil, errhint.Flag("token", "", "it is that of a standby site", "use the token of the writable site")
	}
	if use := running.settings.PostgreSQL.UseSlots; use != nil && !*use {
		return nil, errhint.Flag("standby", "", "the first site has no slots, so it would not retain WAL for this one",
			"run there: pghactl edit-config -s postgresql.use_slots=true")
	}
	source.PGVersion = running.major
	source.Pooler = source.Pooler || running.pooler
	source.TakeSettings(running.settings)
	var voters []string
	for _, m := range running.membership.Members {
		etcd := hostfile.HostOf(m.EtcdEndpoint)
		if source.HasExternalEtcd() {
			etcd = ""
		}
		if hostfile.IsHost(etcd) {
			voters = append(voters, etcd)
		}
		// A voter that is down has no registration, but may lead later.
		if host := cmp.Or(m.Host, etcd); hostfile.IsHost(host) && !isWitnessMember(m) {
			servers = append(servers, host)
		}
	}
	if len(voters) > 0 {
		source.Hosts = voters
	}
	source.SetMembers(servers)
	return slices.Compact(slices.Sorted(slices.Values(servers))), nil
}

// siteHost returns a host with the choices of source, except those that belong to one site.
func siteHost(source *hostfile.Host, o Options) (*hostfile.Host, error) {
	for _, address := range o.Hosts {
		if slices.Contains(source.Hosts, address) || slices.Contains(source.Members, address) {
			return nil, errhint.Flag("hosts", address, "it is a member of the first site", "list only the new hosts")
		}
	}
	if o.VIP != "" && o.VIP == source.VIP {
		return nil, errhint.Flag("vip", o.VIP, "it is the address of the first site", freeAddressHint)
	}
	h := source.Clone()
	h.OtherSite = source.AsOtherSite()
	h.SiteID = hostfile.NewSiteID(h.OtherSite, o.Hosts)
	h.Hosts = o.Hosts
	h.Members = nil
	h.WitnessHost = ""
	h.Etcd3 = nil
	h.VIP = o.VIP
	h.DNSName = o.DNSName
	if o.Pooler && !h.Pooler {
		return nil, errhint.Flag("pooler", "", "the first site has no pooler", "run pgha-agent init --pooler there first")
	}
	return h, checkChoices(o.Choices, h.Choices, "the first site")
}

// checkSiteSlot refuses a first site at which the name of the site's slot has another use. An idle slot of an earlier
// second site, or of an interrupted run, is used again.
func checkSiteSlot(h *hostfile.Host, running clusterFacts, primary sourceFacts) error {
	name := h.SiteSlot()
	taken := primary.hasSlot || slices.ContainsFunc(running.settings.Slots, func(s config.Slot) bool {
		return s.Name == name
	})
	for _, m := range running.membership.Members {
		taken = taken || pgstate.SlotName(m.Name) == name
	}
	switch declared := running.settings.HasSiteSlot(h.Cluster); {
	case declared && primary.slotActive:
		return errhint.Flag("standby", "", "the cluster already has a second site, which uses the slot "+name,
			"to add this host to it, use --join with its token; to replace that site, stop its hosts first")
	case !declared && taken:
		return errhint.Flag("standby", "", "the first site already uses the name "+name+" for a slot or a member",
			"rename that one, because a second site needs the slot that has the cluster's name")
	case pgstate.SlotName(h.Name) == name:
		return errhint.Flag("name", h.Name, "the slot between the sites has this name", "choose another one with --name")
	}
	return nil
}

// checkSiteProxies is checkAdoptedProxy for all servers of a second site. The rules must be those of the first site, so
// that the two have the same settings.
func checkSiteProxies(source *hostfile.Host, settings config.Dynamic, h *hostfile.Host) error {
	var errs []error
	for _, address := range h.ClientHosts() {
		added := source.Clone()
		added.Address = address
		errs = append(errs, checkAdoptedProxy(added, settings.PostgreSQL.PgHBA))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("the first site's pg_hba lacks rules for the new hosts:\n%w", err)
	}
	return nil
}

// takeOtherSite handles a token of this host's cluster that belongs to its other site.
func takeOtherSite(h *hostfile.Host, given hostfile.Choices, o Options) error {
	switch {
	case given.Cluster != h.Cluster:
		return errhint.Flag("token", "", "it is that of cluster "+given.Cluster, hostfile.TokenHint)
	case o.RecordSite && h.IsWitness():
		return errhint.Flag("other-site", "", "this host is a witness", "run the command on a server")
	case o.RecordSite:
		h.OtherSite = given.AsOtherSite()
		return nil
	case o.Standby && h.SiteID != "" && h.OtherSite != nil && h.OtherSite.SiteID == given.SiteID: // a repeated command
		return nil
	}
	return errhint.Flag("token", "", "it is that of the cluster's other site",
		"use the token that pgha-agent init prints on a member of this site; see "+sitesPage)
}

// checkNoSecondSite refuses a rotation, which would lock the other site out.
func checkNoSecondSite(h *hostfile.Host, settings config.Dynamic) error {
	if !settings.HasSiteSlot(h.Cluster) {
		return nil
	}
	return errhint.With(errors.New("the cluster has a second site, which would keep the old token; nothing was changed"),
		"remove that site, rotate the token, and create the site again; see %s", sitesPage)
}

// needsWith returns a copy of needs, which may be nil, with the libraries that the settings preload.
func needsWith(needs *hostfile.Needs, settings config.Dynamic) *hostfile.Needs {
	all := *cmp.Or(needs, new(hostfile.Needs))
	p := settings.PostgreSQL.Parameters
	all.Libraries = libraryNames(strings.Join([]string{
		p["shared_preload_libraries"], p["session_preload_libraries"], p["archive_library"],
	}, ","), all.Libraries)
	return &all
}

// libraryNames returns the distinct libraries in a list in the syntax of shared_preload_libraries, and in files.
func libraryNames(list string, files []string) (names []string) {
	listed := strings.FieldsFunc(list, func(r rune) bool { return strings.ContainsRune(`, "`, r) })
	for _, library := range slices.Concat(listed, files) {
		names = append(names, strings.TrimPrefix(library, "$libdir/"))
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}
