package setup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/ports"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file finds the obstacles to a migration. Unlike the checks of a new host, it continues after the first.

// checkCluster runs on the first host.
func (s *survey) checkCluster(h *hostfile.Host) {
	f, ctl := &s.findings, filepath.Base(s.Manager.Ctl)
	for _, member := range s.members {
		if !member.isRunning() {
			f.Block("repair or remove that member", "the member %s is %s", member.Member, member.State)
		}
	}
	if s.server.patroni["pause"] == true {
		f.Block("run "+ctl+" resume", "the cluster is paused, and would not be afterwards")
	}
	if len(h.Hosts) == 2 && !h.HasExternalEtcd() {
		f.Block("add --keep-etcd, or list a third, small host last in --hosts and add --witness",
			"the embedded etcd needs three hosts for automatic failover")
	}
}

// checkKeptEtcd verifies that this host can use the external etcd, and that no earlier cluster has keys there.
func (s *survey) checkKeptEtcd(ctx context.Context, h *hostfile.Host) {
	err := withCluster(h, func(_ *admin.Client, store dcs.Store) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		snapshot, err := store.Load(ctx)
		if err != nil {
			return err
		}
		return require(len(snapshot.KVs) == 0, "it already has keys")
	})
	if err != nil {
		s.findings.Block("make the leader's section etcd3 work on all hosts, with access to that prefix\n"+
			"delete any keys of an earlier migration with etcdctl",
			"could not use %s in etcd: %v", admin.BasePath(h.Namespace(), h.Cluster), err)
	}
}

// checkReplacedEtcd refuses to stop an etcd that others use. A witness has no manager through which it could check that.
func (s *survey) checkReplacedEtcd(ctx context.Context) {
	if s.server == nil {
		return
	}
	err := s.Manager.withStore(ctx, func(ctx context.Context, c *config.Config, store dcs.Store) error {
		own, ok := store.(*etcd.Store)
		if !ok || !slices.ContainsFunc(own.Members(ctx), func(m dcs.StoreMember) bool {
			_, local := s.machine.listenAddress(ctx, hostfile.HostOf(m.Endpoint))
			return local
		}) {
			return errors.New("it is not a member of the cluster's store")
		}
		key, err := own.Admin().KeyOutside(ctx, admin.BasePath(c.Namespace, c.Scope))
		if err != nil {
			return err
		}
		return require(key == "", "it also has the key %q", key)
	})
	if err != nil {
		s.findings.Block("add --keep-etcd on the leader's host; if nothing else uses this etcd, delete its other keys",
			"%s would be stopped, and other programs may use it: %v", s.Etcd[0].Name, err)
	}
}

// checkScripts refuses the callbacks and the watchdog that need more rights than the agent's unit has.
func (s *survey) checkScripts(ctx context.Context) {
	usesSudo := false
	for _, settings := range []map[string]any{s.file, s.server.patroni} {
		section := stack.Section(settings, "postgresql")
		for _, command := range append(slices.Collect(maps.Values(stack.Section(section, "callbacks"))), section["pre_promote"],
			section["before_stop"]) {
			for word := range strings.FieldsSeq(fmt.Sprint(command)) {
				content, _ := readRegularFile(word) // most words are no files
				usesSudo = usesSudo || strings.Contains(word+" "+string(content), "sudo ")
			}
		}
	}
	if usesSudo && unitProperty(ctx, "pgha-agent", "NoNewPrivileges") == "yes" {
		s.findings.Block("run systemctl edit pgha-agent, and set NoNewPrivileges=no under [Service]",
			"a callback or script uses sudo, which the unit pgha-agent prevents")
	}
	prepares := func(name string) bool { return strings.Contains(unitProperty(ctx, name, "ExecStartPre"), "watchdog") }
	if prepares(s.Manager.Name) && !prepares("pgha-agent") {
		s.findings.Block("copy those lines with systemctl edit pgha-agent",
			"%s prepares the watchdog device in ExecStartPre, and pgha-agent does not", s.Manager.Name)
	}
}

// checkHost runs on each host.
func (s *survey) checkHost(ctx context.Context, t *transition, o Options) {
	h, f := t.host, &s.findings
	s.checkPorts(ctx, t)
	if h.HasExternalEtcd() {
		s.checkKeptEtcd(ctx, h)
	} else if len(s.Etcd) > 0 {
		s.checkReplacedEtcd(ctx)
	}
	for _, path := range s.occupiedPaths() {
		if hostdir.Exists(path + asideSuffix) {
			f.Block("move it away", "%s remains from an earlier migration", path+asideSuffix)
		}
	}
	f.Check(hostdir.CheckDirectory(migrationFile))
	if _, err := run(ctx, "systemctl", "cat", migrationUnit); err != nil {
		f.Block("install the package pgha", "could not find the unit %s", migrationUnit)
	}
	if s.server == nil {
		return
	}
	d := s.delta(t)
	_, err := d.directoryChanges(ctx)
	f.Check(err)
	f.Check(checkPrograms(ctx, h, t.backup))
	f.Check(d.checkVIP(ctx))
	h.VIPDevice = d.next.VIPDevice
	f.Check(s.server.checkConfigDir(ctx))
	for _, check := range t.checks {
		f.Check(check(ctx))
	}
	if t.backup.PgBackRest != nil {
		f.Check(t.repository().checkUsed(ctx))
	}
	_, err = s.readServerFiles()
	f.Check(err)
	for _, file := range s.server.RuleFiles {
		if filepath.Dir(file) != s.server.ConfigDir {
			f.Block("move it there, remove the parameter, and restart the server", "%s is not in %s", file, s.server.ConfigDir)
		}
	}
	if mode := unitProperty(ctx, s.Manager.Name, "KillMode"); mode != "process" {
		f.Block("set KillMode=process with systemctl edit", "%s has KillMode=%s, so its stop would end PostgreSQL", s.Manager.Name, mode)
	}
	if !s.server.behindProxies {
		s.checkCertificate("the REST API", s.Manager.CertFile, o)
	}
	s.checkPooledRoles(h)
	s.checkScripts(ctx)
}

// delta returns the delta of a new host whose data directory is in use.
func (m *migration) delta(t *transition) delta {
	next := t.host.Clone()
	next.Adoption = new(hostfile.Adoption)
	return delta{next: next, t: t}
}

// checkPooledRoles refuses the clients of PgBouncer that pgha's pooler or pg_hba would reject.
func (s *survey) checkPooledRoles(h *hostfile.Host) {
	hba := s.server.hba(h.Hosts)
	for _, role := range s.pooled {
		if slices.Contains(s.server.Privileged, role) {
			s.findings.Block("move its clients to port 5000, and remove it from auth_file",
				"PgBouncer admits the privileged role %s, and pgha's pooler does not", role)
		} else if s.server.behindProxies && !mayAdmit(hba, h.Address, role) {
			s.findings.Block("add a rule for that role and the addresses of all members",
				"pg_hba rejects the role %s from %s, which is the address of this host's pooler", role, h.Address)
		} else if !s.server.behindProxies && !slices.Contains(s.server.ProxyClients, role) {
			s.findings.Block(fmt.Sprintf("run: CREATE ROLE %s; GRANT %[1]s TO %q", clientsRole, role),
				"only members of %s can use pgha's pooler in this cluster, and the role %s is none", clientsRole, role)
		}
	}
}

// mayAdmit reports whether hba may admit a role to some database, with TLS from an address.
func mayAdmit(hba []string, address, role string) bool {
	ip, _ := netip.ParseAddr(address)
	for _, line := range hba {
		r, ok := config.ParseHBARule(line)
		users := strings.Split(r.Users, ",")
		named := slices.Contains(users, "all") || slices.Contains(users, role)
		switch {
		case !ok || !r.MayCover(ip) || r.Type == "hostnossl" || r.Databases == "replication":
		case r.Method != "reject" && (named || strings.ContainsAny(r.Users, "+/")):
			return true
		case r.Method == "reject" && named && r.Databases == "all":
			return false
		}
	}
	return false
}

// checkPorts verifies that each port of the new host is free, or is one of a unit that the migration stops. An etcd that
// runs while the ports of the embedded one are in use becomes such a unit.
func (s *survey) checkPorts(ctx context.Context, t *transition) {
	stores := slices.Concat(findServices(ctx, "etcd*.service"), findServices(ctx, "pgha-etcd.service"))
	for _, port := range migrationPorts(t.host, t.backup.Archives()) {
		switch {
		case slices.Contains(s.released, port) || ports.Conflict(ctx, hostfile.HostPort("", port)) == nil:
		case len(stores) == 1 && (port == hostfile.EtcdClientPort || port == hostfile.EtcdPeerPort):
			s.Etcd = []unit{stores[0].unit}
			s.findings.Note(stack.Replaced, "%s, by the embedded etcd.", stores[0].Name)
		default:
			s.findings.Block(fmt.Sprintf("stop or move it; to find it, run: ss -ltnp sport = :%d", port),
				"another program uses port %d, which pgha needs", port)
		}
	}
}

// migrationPorts returns the ports on which pgha's own programs listen on h.
func migrationPorts(h *hostfile.Host, archives bool) []int {
	byName := hostfile.Ports()
	maps.DeleteFunc(byName, func(name string, _ int) bool {
		switch {
		case strings.HasPrefix(name, "etcd"):
			return !h.Voter
		case strings.HasPrefix(name, "write") || strings.HasPrefix(name, "read"):
			return !h.Pooler
		}
		return h.IsWitness() || name == "backup" && !archives
	})
	return slices.Concat(slices.Sorted(maps.Values(byName)), h.PrimaryPorts, h.ReplicaPorts)
}
