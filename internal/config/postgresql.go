package config

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// PostgreSQL is the postgresql section of the local file (C-065 to C-102). Settings that may also appear in /config are
// in the embedded PostgresOptions; Effective merges both.
type PostgreSQL struct {
	// Listen is addr[,addr…]:port. ListenAddresses parses it.
	Listen string `yaml:"listen" reload:"live"`
	// ConnectAddress is the host:port that other members and clients use.
	ConnectAddress string `yaml:"connect_address" reload:"live"`
	// ProxyAddress, if set, is published as proxy_url.
	ProxyAddress string `yaml:"proxy_address" reload:"live"`
	DataDir      string `yaml:"data_dir" reload:"restart"`
	// ConfigDir defaults to DataDir.
	ConfigDir string `yaml:"config_dir" reload:"restart"`
	// BinDir is empty when programs are found in PATH.
	BinDir  string  `yaml:"bin_dir" reload:"restart"`
	BinName BinName `yaml:"bin_name" reload:"live"`
	// Pgpass is the password file that the agent writes; it defaults to a file in the state directory.
	Pgpass string `yaml:"pgpass" reload:"restart"`
	// Database is the database that the agent connects to and publishes in conn_url.
	Database string `yaml:"database" reload:"restart"`
	// ConfigBaseName is the first part of the name of postgresql.conf.
	ConfigBaseName string         `yaml:"config_base_name" reload:"restart"`
	Authentication Authentication `yaml:"authentication" reload:"live"`

	PostgresOptions `yaml:",inline" reload:"live"`
}

// BinName holds the names of PostgreSQL's programs (C-071).
type BinName struct {
	PgCtl         string `yaml:"pg_ctl"`
	InitDB        string `yaml:"initdb"`
	PgControldata string `yaml:"pg_controldata"`
	PgBasebackup  string `yaml:"pg_basebackup"`
	Postgres      string `yaml:"postgres"`
	PgIsReady     string `yaml:"pg_isready"`
	PgRewind      string `yaml:"pg_rewind"`
}

// Authentication holds the database users of the agent (C-075 to C-077).
type Authentication struct {
	Superuser   User `yaml:"superuser"`
	Replication User `yaml:"replication"`
	// Rewind is a copy of Superuser when the file has none.
	Rewind User `yaml:"rewind"`
}

// User is one database user with libpq's connection settings (C-078).
type User struct {
	Username       string `yaml:"username"`
	Password       Secret `yaml:"password"`
	SSLMode        string `yaml:"sslmode"`
	SSLCert        string `yaml:"sslcert"`
	SSLKey         string `yaml:"sslkey"`
	SSLPassword    Secret `yaml:"sslpassword"`
	SSLRootCert    string `yaml:"sslrootcert"`
	SSLCRL         string `yaml:"sslcrl"`
	SSLCRLDir      string `yaml:"sslcrldir"`
	GSSEncMode     string `yaml:"gssencmode"`
	ChannelBinding string `yaml:"channel_binding"`
	SSLNegotiation string `yaml:"sslnegotiation"`
	// RequireAuth lists the authentication methods that another member may request, in the format of libpq.
	RequireAuth string `yaml:"require_auth"`

	// Replaced holds the passwords that a rotation has superseded, newest first.
	Replaced []Secret `yaml:"-"`
}

// BaseBackupMethod is the name of the built-in replica method, pg_basebackup.
const BaseBackupMethod = "basebackup"

// PostgresOptions are the postgresql settings that may be given both in the file and in /config.
// A nil pointer, slice or map means "not given here".
type PostgresOptions struct {
	// Parameters are settings of postgresql.conf by lower-case name.
	Parameters              map[string]string `yaml:"parameters" config:"gucs"`
	ParametersPrimary       map[string]string `yaml:"parameters_primary" config:"gucs"`
	ParametersReplica       map[string]string `yaml:"parameters_replica" config:"gucs"`
	ParametersStandbyLeader map[string]string `yaml:"parameters_standby_leader" config:"gucs"`
	// PgHBA holds the lines of pg_hba.conf; the role-specific lists replace it.
	PgHBA                []string  `yaml:"pg_hba" config:"lines"`
	PgHBAPrimary         []string  `yaml:"pg_hba_primary" config:"lines"`
	PgHBAReplica         []string  `yaml:"pg_hba_replica" config:"lines"`
	PgHBAStandbyLeader   []string  `yaml:"pg_hba_standby_leader" config:"lines"`
	PgIdent              []string  `yaml:"pg_ident" config:"lines"`
	PgIdentPrimary       []string  `yaml:"pg_ident_primary" config:"lines"`
	PgIdentReplica       []string  `yaml:"pg_ident_replica" config:"lines"`
	PgIdentStandbyLeader []string  `yaml:"pg_ident_standby_leader" config:"lines"`
	Callbacks            Callbacks `yaml:"callbacks"`
	// CreateReplicaMethods lists the methods for creating a replica, in order of preference.
	CreateReplicaMethods []string `yaml:"create_replica_methods" alias:"create_replica_method"`
	// Methods holds the sections of custom methods by name.
	Methods map[string]Method `yaml:"-"`
	// BaseBackup holds extra options of pg_basebackup.
	BaseBackup CommandOptions `yaml:"basebackup"`
	// RecoveryConf holds extra settings of a standby.
	RecoveryConf map[string]string `yaml:"recovery_conf" config:"gucs"`
	// CustomConf is a file included in place of the base configuration.
	CustomConf   string         `yaml:"custom_conf"`
	PgCtlTimeout *time.Duration `yaml:"pg_ctl_timeout"`
	UsePgRewind  *bool          `yaml:"use_pg_rewind"`
	// Rewind holds extra options of pg_rewind.
	Rewind                                 CommandOptions `yaml:"rewind"`
	RemoveDataDirectoryOnRewindFailure     *bool          `yaml:"remove_data_directory_on_rewind_failure"`
	RemoveDataDirectoryOnDivergedTimelines *bool          `yaml:"remove_data_directory_on_diverged_timelines"`
	UseUnixSocket                          *bool          `yaml:"use_unix_socket"`
	UseUnixSocketRepl                      *bool          `yaml:"use_unix_socket_repl"`
	// PrePromote runs after the leader key is acquired. If it fails, the key is released.
	PrePromote string `yaml:"pre_promote"`
	// BeforeStop is run before a stop signal.
	BeforeStop string `yaml:"before_stop"`
	KrbSrvName string `yaml:"krbsrvname"`
	// UseSlots is read only from /config (C-004).
	UseSlots *bool `yaml:"use_slots"`
}

// Callbacks are commands run after events (C-085).
type Callbacks struct {
	OnStart      string `yaml:"on_start"`
	OnStop       string `yaml:"on_stop"`
	OnRestart    string `yaml:"on_restart"`
	OnReload     string `yaml:"on_reload"`
	OnRoleChange string `yaml:"on_role_change"`
}

// Bootstrap is the bootstrap section (C-039 to C-049).
type Bootstrap struct {
	// DCS is the initial content of /config as written. InitialDynamic adds the defaults.
	DCS map[string]any `yaml:"dcs"`
	// Method is "initdb", or the name of one of Methods.
	Method  string            `yaml:"method"`
	Methods map[string]Method `yaml:"-"`
	// DataSource, if set, makes Method RepositoryMethod.
	DataSource *DataSource `yaml:"data_source"`
	// InitDB holds options of initdb.
	InitDB CommandOptions `yaml:"initdb"`
	// PgHBA is appended to initdb's pg_hba.conf if neither postgresql.pg_hba nor hba_file is set.
	PgHBA []string `yaml:"pg_hba" config:"lines"`
	// PostBootstrap is run once on the new primary.
	PostBootstrap string `yaml:"post_bootstrap" alias:"post_init"`
	// StandbyCluster is set if DCS defines a standby cluster, so that no independent cluster is created instead.
	StandbyCluster bool `yaml:"-"`
	// Adopted is set if DCS has pgha.adopted: the cluster was made from an existing server, so initdb must never run.
	Adopted bool `yaml:"-"`
}

// CommandOptions holds options of initdb, pg_basebackup or pg_rewind, written as a list of names and {name: value}, or
// as a mapping.
type CommandOptions []pgoptions.Option

// ForVersion records as mistakes the options that the installed PostgreSQL version does not support. A clone omits
// them, and a bootstrap is refused.
func (c *Config) ForVersion(major int) {
	v := &validator{c: c}
	check := func(path string, list CommandOptions, program pgoptions.Program) {
		_, _, refused := list.filter(path, program, major)
		for _, p := range refused {
			p.Origin = v.origin(path)
			v.mistake(p)
		}
	}
	check("postgresql.basebackup", c.PostgreSQL.BaseBackup, pgoptions.BaseBackup())
	check("postgresql.rewind", c.PostgreSQL.Rewind, pgoptions.Rewind())
	if c.Bootstrap != nil {
		check("bootstrap.initdb", c.Bootstrap.InitDB, pgoptions.InitDB())
	}
}

// filter returns the options that are passed to a program, and the reasons for dropping or refusing the others. major
// is the program's version, or zero if it is unknown.
func (o CommandOptions) filter(
	path string, program pgoptions.Program, major int,
) (pass CommandOptions, dropped, refused Problems) {
	out := program.Filter(o, major)
	if o != nil {
		pass = CommandOptions{} // an empty list in the file overrides the one in /config
	}
	pass = append(pass, out.Pass...)
	problems := func(list []pgoptions.Remark) (out Problems) {
		for _, r := range list {
			p := Problem{Path: join(path, r.Name), Want: r.Why}
			if r.Value != "" {
				p.Value = quoteValue(r.Value)
			}
			out = append(out, p)
		}
		return out
	}
	return pass, problems(out.Dropped), problems(out.Refused)
}
