package container

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/profile"
)

// Purpose is the program for which Resolve prepares the environment.
type Purpose int

// The purposes.
const (
	ForClient Purpose = iota // a program such as pghactl, which needs the values of the running member
	ForAgent
	ForEtcd // pgha-agent etcd in a container of its own
)

// Host is the machine as Resolve sees it.
type Host struct {
	Name         string
	ReadFile     func(path string) ([]byte, error)
	Exists       func(path string) bool
	IsMountPoint func(path string) bool
}

// Member is the result of Resolve.
type Member struct {
	// Env is the environment for the program. Together with the file, it is the member's configuration.
	Env Environment
	// Name and Address are the member's name and the host in its published addresses. ForEtcd sets neither.
	Name, Address string

	DataDir string
	// DefaultDataDir is the data directory that applies if neither the file nor a variable of the agent names one.
	DefaultDataDir string
	// StateDir is the agent's state directory, and SavedDir holds SavedFiles. They are usually the same.
	StateDir, SavedDir string

	// SuperuserPassword and ReplicationRole are empty if nothing sets them.
	Superuser, SuperuserPassword, ReplicationRole string

	// DerivedSecret follows from the superuser's password. It is empty if nothing needed it.
	DerivedSecret string
	// RandomSecret is the cluster secret of a container whose password is too weak to derive one from.
	RandomSecret string

	// HasSeeds is set if the embedded etcd has other members, and HasExternalStore if there is another consensus store.
	HasSeeds, HasExternalStore bool
	Warnings                   []string
}

// The files in SavedDir, with which the next container on the same volume becomes the same member.
const (
	nameFile          = "name"
	derivedSecretFile = "derived-secret"
	// RandomSecretFile holds RandomSecret, which the operator must give to further members.
	RandomSecretFile = "cluster-secret"
)

// SavedFiles returns the values that must be saved in SavedDir before the program starts, by file name.
func (m *Member) SavedFiles() map[string]string {
	files := map[string]string{
		nameFile:          m.Name,
		derivedSecretFile: m.DerivedSecret,
		RandomSecretFile:  m.RandomSecret,
	}
	maps.DeleteFunc(files, func(_, value string) bool { return value == "" })
	return files
}

// resolver holds the state of one call of Resolve.
type resolver struct {
	Member
	purpose Purpose
	host    Host
	// file and variables are what the user has given. The variables take precedence.
	file, variables config.Given
	derivation      derivation
}

// Resolve returns the member that env and file describe. It adds a variable for each setting that neither of them
// gives. The variables of the official PostgreSQL image count as defaults. env is not modified.
func Resolve(purpose Purpose, file config.Given, env Environment, host Host) (*Member, error) {
	r := &resolver{purpose: purpose, host: host, file: file}
	r.Env = maps.Clone(env)
	if err := r.Env.readFiles(host); err != nil {
		return nil, err
	}
	if seeds := r.take("PGHA_JOIN"); seeds != "" && r.Env["PGHA_EMBEDDED_ETCD_SEEDS"] == "" {
		r.Env["PGHA_EMBEDDED_ETCD_SEEDS"] = seeds
	}
	r.variables = config.GivenByVariables(r.Env.List())
	r.HasSeeds = r.isSet("pgha.etcd.seeds")
	r.HasExternalStore = namesStore(r.variables) || namesStore(r.file)

	r.setDirectories()
	r.setSuperuser()
	if err := r.setClusterSecret(); err != nil {
		return nil, err
	}
	if purpose == ForEtcd {
		return &r.Member, nil
	}
	r.setDerivedPasswords()
	r.setAddresses()
	r.setRoles()
	if err := r.setStore(); err != nil {
		return nil, err
	}
	return &r.Member, nil
}

// take removes a variable that the agent does not read, and returns its value.
func (r *resolver) take(variable string) string {
	value := r.Env[variable]
	delete(r.Env, variable)
	return value
}

// given returns the user's value of a setting, or "".
func (r *resolver) given(path string) string {
	return cmp.Or(r.variables.Text(path), r.file.Text(path))
}

func (r *resolver) isSet(path string) bool { return r.variables.IsSet(path) || r.file.IsSet(path) }

// setDefault sets the variable of a setting unless the user has given that setting. It returns the value in effect.
func (r *resolver) setDefault(path, variable, value string) string {
	if given := r.given(path); given != "" {
		return given
	}
	if value != "" {
		r.Env[variable] = value
	}
	return value
}

// saved returns the content of one of SavedFiles, or "".
func (r *resolver) saved(name string) string {
	text, _ := r.host.ReadFile(filepath.Join(r.SavedDir, name)) // a new volume has none
	return strings.TrimRight(string(text), "\n")
}

func (r *resolver) hasData() bool { return r.host.Exists(filepath.Join(r.DataDir, "PG_VERSION")) }

func (r *resolver) setDirectories() {
	volume := "/var/lib/postgresql/data"
	// Prefer a volume that is mounted at the parent: the image's anonymous volume is lost with the container.
	if parent := filepath.Dir(volume); r.host.IsMountPoint(parent) {
		volume = parent
	}
	r.DefaultDataDir = filepath.Clean(cmp.Or(r.Env["PGDATA"], filepath.Join(volume, "pgdata")))
	r.DataDir = filepath.Clean(r.setDefault("postgresql.data_dir", "PATRONI_POSTGRESQL_DATA_DIR", r.DefaultDataDir))

	besideData := r.DataDir + ".pgha"
	r.StateDir = cmp.Or(r.given("pgha.state_dir"), besideData)
	r.SavedDir = r.StateDir
	// Released images have saved their secrets beside the data even if the file named another state directory.
	if !r.variables.IsSet("pgha.state_dir") && r.host.Exists(besideData) {
		r.SavedDir = besideData
	}
}

func (r *resolver) setSuperuser() {
	const account = "postgresql.authentication.superuser"
	username, password := account+".username", account+".password"
	// A file with the password is a whole configuration, such as Patroni's, whose other members derive nothing.
	if r.file.IsSet(password) && !r.variables.IsSet(password) {
		r.Superuser = cmp.Or(r.given(username), profile.Superuser)
		r.SuperuserPassword = r.given(password)
		return
	}
	r.Superuser = cmp.Or(r.given(username), r.Env["POSTGRES_USER"], profile.Superuser)
	// This also repeats the file's name, because a variable of the account hides its legacy section postgresql.superuser.
	r.Env["PATRONI_SUPERUSER_USERNAME"] = r.Superuser
	r.SuperuserPassword = r.setDefault(password, "PATRONI_SUPERUSER_PASSWORD", r.Env["POSTGRES_PASSWORD"])
	r.derivation.password = r.SuperuserPassword
}

// setAddresses defaults to the container's host name. A later container on the same volume keeps the member's name,
// because without --hostname the host name changes every time.
func (r *resolver) setAddresses() {
	chosen := strings.Trim(r.take("PGHA_ADDRESS"), "[]")
	r.Address = cmp.Or(chosen, r.variables.Text("name"), r.host.Name)
	r.Name = r.setDefault("name", "PATRONI_NAME", cmp.Or(r.saved(nameFile), r.host.Name))
	for section, defaultPort := range map[string]int{"postgresql": 5432, "restapi": 8008} {
		host, port := firstListener(r.given(section+".listen"), defaultPort)
		if chosen == "" && isReachable(host) {
			continue // the agent publishes that address
		}
		variable := "PATRONI_" + strings.ToUpper(section) + "_CONNECT_ADDRESS"
		r.setDefault(section+".connect_address", variable, net.JoinHostPort(r.Address, strconv.Itoa(port)))
	}
}

// firstListener returns the first host and the port of a setting listen.
func firstListener(listen string, defaultPort int) (host string, port int) {
	first, _, _ := strings.Cut(listen, ",")
	last := listen[strings.LastIndex(listen, ",")+1:]
	host, _, _ = config.SplitHostPort(first, defaultPort) // the agent reports an invalid address
	_, port, _ = config.SplitHostPort(strings.TrimSpace(last), defaultPort)
	return host, cmp.Or(port, defaultPort)
}

// isReachable reports whether other containers could connect to the host of a listener.
func isReachable(host string) bool {
	ip, _ := netip.ParseAddr(host)
	return host != "" && host != "*" && !ip.IsUnspecified() && !config.IsLoopbackHost(host)
}

// setRoles lets the agent create the roles whose passwords the container was given.
func (r *resolver) setRoles() {
	r.setDefault("pgha.monitor_password", "PGHA_MONITOR_PASSWORD", r.take("POSTGRES_MONITOR_PASSWORD"))
	// The variables would add the section bootstrap, without which a member never creates a cluster.
	if password := r.take("POSTGRES_ADMIN_PASSWORD"); password != "" && r.file.Has("bootstrap") {
		r.setDefault("bootstrap.roles.admin_password", "PGHA_BOOTSTRAP_ROLES_ADMIN_PASSWORD", password)
		// The agents work in the database postgres, so admin owns that only on request.
		if database := cmp.Or(r.Env["POSTGRES_DB"], r.Superuser); r.Env["POSTGRES_DB"] != "" || database != "postgres" {
			r.setDefault("bootstrap.roles.database", "PGHA_BOOTSTRAP_ROLES_DATABASE", database)
		}
	}
	// Data from the official image has no replication role.
	if r.DerivedSecret != "" && r.ReplicationRole != "" && r.hasData() && !r.host.Exists(r.SavedDir) {
		r.setDefault("pgha.create_replication_role", "PGHA_CREATE_REPLICATION_ROLE", "true")
	}
}

// namesStore reports whether a source selects a consensus store other than the embedded etcd.
func namesStore(source config.Given) bool {
	paths := []string{"kubernetes", "zookeeper.hosts"}
	for _, key := range []string{"host", "hosts", "url", "proxy", "srv", "discovery_srv", "srv_domain"} {
		paths = append(paths, "etcd3."+key, "etcd."+key)
	}
	return slices.ContainsFunc(paths, source.IsSet)
}

// spiloVariables select the consensus store in Spilo. If they were ignored, each member would create its own cluster.
var spiloVariables = []string{
	"ETCD_HOST", "ETCD_HOSTS", "ETCD_DISCOVERY_DOMAIN", "ETCD3_HOST", "ETCD3_HOSTS", "ZOOKEEPER_HOSTS",
	"SPILO_CONFIGURATION",
}

// setStore turns the embedded etcd off if a variable selects another store, and otherwise completes its settings.
func (r *resolver) setStore() error {
	if namesStore(r.variables) {
		r.Env["PGHA_EMBEDDED_ETCD_ENABLED"] = cmp.Or(r.Env["PGHA_EMBEDDED_ETCD_ENABLED"], "false")
		return nil
	}
	for _, variable := range spiloVariables {
		if r.Env[variable] != "" && !r.HasExternalStore {
			return fmt.Errorf("%s is a Spilo variable that this image does not support: "+
				"set PATRONI_ETCD3_HOSTS and PATRONI_SCOPE, and PGDATA for existing data", variable)
		}
	}
	r.setDefault("pgha.etcd.advertise_client", "PGHA_EMBEDDED_ETCD_ADVERTISE_CLIENT", net.JoinHostPort(r.Address, "2379"))
	r.setDefault("pgha.etcd.advertise_peer", "PGHA_EMBEDDED_ETCD_ADVERTISE_PEER", net.JoinHostPort(r.Address, "2380"))
	r.setDefault("pgha.etcd.data_dir", "PGHA_EMBEDDED_ETCD_DATA_DIR", r.DefaultEtcdDir())
	return nil
}

// DefaultEtcdDir returns the embedded etcd's data directory if no setting names one.
func (m *Member) DefaultEtcdDir() string { return filepath.Join(filepath.Dir(m.DataDir), "etcd") }
