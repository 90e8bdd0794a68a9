package setup

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// memberFacts is the present state of a host that is set up. The operator and the cluster change it without init, so it
// may differ from host.json. Each transition takes the parts that it stores.
type memberFacts struct {
	// config is the agent's configuration, with the operator's own file.
	config *config.Config
	// settings holds the cluster's settings as the agent has saved them, or else only the stored addresses for clients.
	settings config.Dynamic
	// choices and members are the cluster's present values of hostfile.Host.Choices and Members.
	choices hostfile.Choices
	members []string
	// hasAppRole is set if the cluster has the role app although AppVerifier is empty, as after a restore.
	hasAppRole bool
}

// takeOverrides copies the values that the operator's own file can override into h.
func (m *memberFacts) takeOverrides(h *hostfile.Host) {
	h.Name = m.config.Name
	if !h.IsWitness() {
		h.DataDir = m.config.PostgreSQL.DataDir
	}
}

// takeAccess copies the addresses for clients, and the values that give access to the repository, into h.
func (m *memberFacts) takeAccess(h *hostfile.Host) {
	h.VIP = m.choices.VIP
	h.DNSName = m.choices.DNSName
	h.BackupMarker = m.choices.BackupMarker
	h.BackupOptions = m.choices.BackupOptions
	m.forgetRemovedSite(h)
}

// forgetRemovedSite drops the other site from h once the saved settings no longer have its slot.
func (m *memberFacts) forgetRemovedSite(h *hostfile.Host) {
	if len(m.settings.Raw) > 0 && !m.settings.HasSiteSlot(h.Cluster) {
		h.OtherSite = nil
	}
}

// takeSettings copies the choices that pghactl can change, and that only the token needs, into h.
func (m *memberFacts) takeSettings(h *hostfile.Host) {
	h.PGVersion = m.choices.PGVersion
	h.SynchronousMode = m.choices.SynchronousMode
	h.Backup = m.choices.Backup
	h.PgBackRest = m.choices.PgBackRest
}

// takeMembers copies the hosts of the cluster into h.
func (m *memberFacts) takeMembers(h *hostfile.Host) {
	h.Hosts = m.choices.Hosts
	h.WitnessHost = m.choices.WitnessHost
	h.Members = m.members
}

// withCluster returns a copy of h with the cluster's present settings and members.
func (m *memberFacts) withCluster(h *hostfile.Host) *hostfile.Host {
	h = h.Clone()
	m.takeSettings(h)
	m.takeMembers(h)
	return h
}

// present returns a copy of h with all facts.
func (m *memberFacts) present(h *hostfile.Host) *hostfile.Host {
	h = m.withCluster(h)
	m.takeOverrides(h)
	m.takeAccess(h)
	return h
}

// observeMember reads the operator's own file, and the members and settings that the agent has saved. It makes no
// request, so it also works while the cluster is down.
func observeMember(h *hostfile.Host) (*memberFacts, error) {
	c, err := hostdir.LoadConfig(h)
	if err != nil {
		return nil, err
	}
	m := &memberFacts{config: c, choices: h.Choices, members: h.Members}
	m.readEtcdMembers(h)
	if cluster.IsWitness(c.Name) {
		return m, nil
	}
	m.settings.Clients = config.Clients{VIP: h.VIP, DNSName: h.DNSName}
	m.readSavedSettings()
	// The file is missing before the first start.
	version, _ := hostdir.ReadPostgresFile(filepath.Join(c.PostgreSQL.DataDir, "PG_VERSION"))
	if major, err := strconv.Atoi(strings.TrimSpace(string(version))); err == nil {
		m.choices.PGVersion = major
	}
	if text, err := hostdir.ReadBackupOptions(); err == nil && m.choices.HasBackups() {
		m.choices.BackupOptions = parseBackupOptions(text)
	}
	m.hasAppRole = h.Restored
	return m, m.present(h).Validate()
}

// readEtcdMembers takes the etcd members that this host has seen last.
func (m *memberFacts) readEtcdMembers(h *hostfile.Host) {
	var known []string
	for _, address := range m.config.KnownEtcdMembers() {
		known = append(known, hostfile.HostOf(address))
	}
	// While a new cluster forms, etcd has only some of its members.
	onlySeeds := !slices.ContainsFunc(known, func(address string) bool { return !slices.Contains(h.Seeds, address) })
	forming := onlySeeds && !hasRun(h, m.config)
	if hostfile.ValidateHosts(known) == nil && !forming && !sameElements(known, h.Hosts) {
		m.choices.Hosts = known
	}
}

// readSavedSettings takes the settings that the agent has saved, if they are usable. The agents tolerate some invalid
// settings, which must not prevent a recovery either.
func (m *memberFacts) readSavedSettings() {
	text, err := hostdir.ReadPostgresFile(savedSettingsFile(m.config))
	if err != nil {
		return
	}
	settings, _, err := config.ParseDynamic(text)
	if err != nil {
		return
	}
	choices := m.choices
	choices.TakeSettings(settings)
	choices.Adopted = m.choices.Adopted // it selects pgha's roles, which an edit of the settings does not create
	if choices.Validate() == nil {
		m.settings = settings
		m.choices = choices
	}
}

func savedSettingsFile(c *config.Config) string {
	return filepath.Join(c.Pgha.StateDir, config.SavedDynamicFile)
}

// observeRunningMember is like observeMember, but also queries the local server and the cluster, as far as they respond.
func observeRunningMember(ctx context.Context, old *hostfile.Host, local machine) (*memberFacts, error) {
	m, err := observeMember(old)
	if err != nil {
		return nil, err
	}
	if h := m.present(old); !h.IsWitness() {
		m.queryAppRole(ctx, h, local)
		m.queryMembers(ctx, h)
	}
	return m, nil
}

// queryAppRole sets hasAppRole from the local server, if that is running. After a restore without the token, nothing
// else shows whether init created the cluster's roles.
func (m *memberFacts) queryAppRole(ctx context.Context, h *hostfile.Host, local machine) {
	if h.AppVerifier != "" || h.Adopted != "" || local.postgres == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if server, running := findPostmaster(h.DataDir, local.postgres); running {
		const query = `SELECT to_json(EXISTS (SELECT FROM pg_database WHERE datname = 'app' AND datdba = to_regrole('app')))`
		_ = server.queryJSON(ctx, "postgres", query, &m.hasAppRole) // a failure leaves the guess from the settings
	}
}

// queryMembers takes the members from the local agent, and the witness from etcd.
func (m *memberFacts) queryMembers(ctx context.Context, present *hostfile.Host) {
	h := present.Clone()
	if document, err := call[api.ClusterDocument](ctx, h, quickTimeout, h.Address, "/cluster", nil); err == nil {
		h.SetMembers(hostsIn(document))
	}
	witness := h.WitnessHost
	for _, member := range etcdMembers(ctx, h) {
		address := hostfile.HostOf(member.Endpoint)
		if cluster.IsWitness(member.Name) {
			witness = address
		} else if member.Name != "" && address == witness { // a server has replaced it
			witness = ""
		}
	}
	if !slices.Contains(h.Hosts, witness) {
		witness = ""
	}
	m.members = h.Members
	m.choices.WitnessHost = witness
}

// etcdMembers returns none if etcd does not respond quickly.
func etcdMembers(ctx context.Context, h *hostfile.Host) (members []dcs.StoreMember) {
	_ = withCluster(h, func(_ *admin.Client, store dcs.Store) error {
		ctx, cancel := context.WithTimeout(ctx, quickTimeout)
		defer cancel()
		if inspector, ok := store.(dcs.Inspector); ok {
			members = inspector.Members(ctx)
		}
		return nil
	})
	return members
}

// hasRun reports whether the member h, whose configuration is c, has been started. Its services are then the operator's:
// a stopped one stays so.
func hasRun(h *hostfile.Host, c *config.Config) bool {
	if cluster.IsWitness(c.Name) {
		return hasFiles(c.Pgha.Etcd.DataDir)
	}
	return hasFiles(c.PostgreSQL.DataDir) && h.Adoption == nil
}

func hasFiles(dir string) bool {
	entries, _ := os.ReadDir(dir) // the agent creates a missing directory and reports an unreadable one
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != "lost+found" })
}

func sameElements(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
