package config

import (
	"time"

	"github.com/pgha/pgha/internal/config/logformat"
)

// Config is the local configuration of a member: one file or directory of files, overridden by environment variables.
// Load fills in all defaults, including those derived from other settings.
//
// The struct tags define the settings: yaml is the key, and reload declares when a change takes effect.
type Config struct {
	// Name is the name of this member, unique in the cluster (C-019).
	Name string `yaml:"name" reload:"restart"`
	// Scope is the name of the cluster (C-020).
	Scope string `yaml:"scope" reload:"restart"`
	// Namespace is the prefix of all keys, with a leading slash and no trailing slash (C-021). It is empty if the keys
	// start at the root.
	Namespace string `yaml:"namespace" reload:"restart"`
	// Site is Patroni's name for the member's zone. It is the default of the tag zone.
	Site string `yaml:"site" reload:"live"`

	Log     Log     `yaml:"log" reload:"live"`
	RestAPI RestAPI `yaml:"restapi" reload:"live"`
	Ctl     Ctl     `yaml:"ctl" reload:"live"`
	// One of these three sections locates the consensus store.
	Etcd3      Etcd3            `yaml:"etcd3"`
	Kubernetes *KubernetesStore `yaml:"kubernetes" reload:"restart"`
	ZooKeeper  *ZooKeeper       `yaml:"zookeeper" reload:"restart"`
	// Bootstrap is nil if the file has no such section. Such a member never bootstraps a new cluster (C-039).
	Bootstrap  *Bootstrap `yaml:"bootstrap" reload:"live"`
	PostgreSQL PostgreSQL `yaml:"postgresql"`
	Watchdog   Watchdog   `yaml:"watchdog" reload:"restart"`
	Tags       Tags       `yaml:"tags" reload:"live"`
	Pgha       Pgha       `yaml:"pgha"`

	// Ignored lists the given settings that have no effect, each with the reason. It is logged at startup.
	Ignored []string `yaml:"-"`
	// Mistakes lists unknown keys and invalid values that were replaced by their default. Like Patroni, pgha runs with
	// such a file. They are reported until they are fixed, and make a configuration check fail.
	Mistakes Problems `yaml:"-"`
	// Warnings lists settings that are valid but probably unintended.
	Warnings []Warning `yaml:"-"`

	// brokenProtection is the result of BrokenProtection.
	brokenProtection string
	// origins maps each given setting to its file and line, or its environment variable.
	origins map[string]string
}

// Log is the log section (C-025 to C-037).
type Log struct {
	// Type is "plain" or "json".
	Type string `yaml:"type"`
	// Level is normalized to "debug", "info", "warn" or "error".
	Level string `yaml:"level"`
	// Format and DateFormat define a log line; see logformat.Options. A list is stored as JSON text.
	Format     string `yaml:"format" config:"textOrList"`
	DateFormat string `yaml:"dateformat"`
	// Dir is the directory of patroni.log. If it is empty, the log goes to standard error.
	Dir string `yaml:"dir"`
	// Mode holds the permissions of that file. Zero leaves them to the umask.
	Mode int `yaml:"mode"`
	// FileNum is how many rotated files are kept.
	FileNum int `yaml:"file_num"`
	// FileSize is the size at which a log file is rotated.
	FileSize Bytes `yaml:"file_size"`
	// MaxQueueSize is how many lines are buffered while the output is blocked. Further lines are dropped.
	MaxQueueSize int `yaml:"max_queue_size"`
	// StaticFields are added to every line of type json.
	StaticFields map[string]string `yaml:"static_fields"`
	// DeduplicateHeartbeatLogs writes the line of Pgha.HeartbeatLog only when it changes.
	DeduplicateHeartbeatLogs bool `yaml:"deduplicate_heartbeat_logs"`
}

// Line returns the format of a log line.
func (l Log) Line() logformat.Options {
	return logformat.Options{JSON: l.Type == "json", Format: l.Format, DateFormat: l.DateFormat, Static: l.StaticFields}
}

// Credentials is a user name and a password.
type Credentials struct {
	Username string `yaml:"username"`
	Password Secret `yaml:"password"`
}

// IsSet reports whether a user name was given.
func (c Credentials) IsSet() bool { return c.Username != "" }

// Values of RestAPI.VerifyClient.
const (
	VerifyClientNone     = "none"
	VerifyClientOptional = "optional"
	VerifyClientRequired = "required"
)

// RestAPI is the restapi section (C-103 to C-118).
type RestAPI struct {
	// Listen is host:port; an empty host or "*" is any address.
	Listen string `yaml:"listen"`
	// ConnectAddress is the address that other members and HAProxy use. It defaults to Listen.
	ConnectAddress string      `yaml:"connect_address"`
	Authentication Credentials `yaml:"authentication"`
	// CertFile enables TLS.
	CertFile        string `yaml:"certfile"`
	KeyFile         string `yaml:"keyfile"`
	KeyFilePassword Secret `yaml:"keyfile_password"`
	// CAFile verifies client certificates, and server certificates in requests to other members.
	CAFile string `yaml:"cafile"`
	// VerifyClient is "none", "optional" (unsafe methods need a certificate) or "required".
	VerifyClient string `yaml:"verify_client"`
	// Allowlist limits unsafe methods to these hosts, addresses and networks; empty allows all.
	Allowlist               []string          `yaml:"allowlist"`
	AllowlistIncludeMembers bool              `yaml:"allowlist_include_members"`
	HTTPExtraHeaders        map[string]string `yaml:"http_extra_headers"`
	HTTPSExtraHeaders       map[string]string `yaml:"https_extra_headers"`
	// ServerTokens is "original", "productonly" or "minimal".
	ServerTokens string `yaml:"server_tokens"`
}

// TLS reports whether the API is served with TLS.
func (r RestAPI) TLS() bool { return r.CertFile != "" }

// Ctl is the ctl section (C-119 to C-124), which configures requests to the REST API of other members. Its defaults
// come from restapi.
type Ctl struct {
	Authentication Credentials `yaml:"authentication"`
	// Insecure disables the verification of server certificates.
	Insecure        bool   `yaml:"insecure"`
	CACert          string `yaml:"cacert"`
	CertFile        string `yaml:"certfile"`
	KeyFile         string `yaml:"keyfile"`
	KeyFilePassword Secret `yaml:"keyfile_password"`
}

// Etcd3 is the etcd3 section (C-050 to C-063). Endpoints applies the precedence among its ways to name servers.
type Etcd3 struct {
	Host  string   `yaml:"host" reload:"restart"`
	Hosts []string `yaml:"hosts" reload:"restart"`
	// Load moves credentials from URL and Proxy to Username and Password.
	URL   string `yaml:"url" reload:"restart"`
	Proxy string `yaml:"proxy" reload:"restart"`
	// SRV is a domain whose SRV records name the servers.
	SRV        string `yaml:"srv" alias:"discovery_srv,srv_domain" reload:"restart"`
	SRVSuffix  string `yaml:"srv_suffix" reload:"restart"`
	UseProxies bool   `yaml:"use_proxies" reload:"restart"`
	// Protocol is "http" or "https".
	Protocol string `yaml:"protocol" reload:"restart"`
	// Port is the default port of Host and Hosts.
	Port     int    `yaml:"port" reload:"restart"`
	Username string `yaml:"username" reload:"live"`
	Password Secret `yaml:"password" reload:"live"`
	CACert   string `yaml:"cacert" reload:"restart"`
	Cert     string `yaml:"cert" reload:"restart"`
	Key      string `yaml:"key" reload:"restart"`
}

// WatchdogMode selects how a hardware watchdog is used.
type WatchdogMode string

// Watchdog modes.
const (
	WatchdogOff       WatchdogMode = "off"
	WatchdogAutomatic WatchdogMode = "automatic" // used if available
	WatchdogRequired  WatchdogMode = "required"  // required to become the leader
)

// Watchdog is the watchdog section (C-125 to C-128).
type Watchdog struct {
	Mode   WatchdogMode `yaml:"mode"`
	Device string       `yaml:"device"`
	// SafetyMargin is subtracted from ttl to get the device's timeout. -1 s means half the ttl.
	SafetyMargin time.Duration `yaml:"safety_margin"`
	// Driver is "default" or "testing".
	Driver string `yaml:"driver"`
}

// NetworkFence selects how the network fence is used.
type NetworkFence string

// Network fence modes.
const (
	NetworkFenceOff      NetworkFence = "off"
	NetworkFenceAuto     NetworkFence = "auto"     // used if the kernel allows it
	NetworkFenceRequired NetworkFence = "required" // required to become the leader
)

// Pgha is the pgha section, with the settings that Patroni does not have.
type Pgha struct {
	// StateDir holds the persistent state of the fencer and the agent. It must be outside the data directory, or
	// pg_basebackup and pg_rewind would copy it to other members.
	StateDir string `yaml:"state_dir" reload:"restart"`
	// SafetyMargin is the configured margin m of the lease arithmetic. Zero means the smallest safe value. Margin
	// applies the limits.
	SafetyMargin time.Duration `yaml:"safety_margin" reload:"restart"`
	// NetworkFence selects whether the kernel blocks PostgreSQL's port when the leader lease expires.
	NetworkFence NetworkFence `yaml:"network_fence" reload:"restart"`
	// BootstrapMembers is how many members must report an empty data directory before a new cluster is created.
	BootstrapMembers int `yaml:"bootstrap_members" reload:"live"`
	// MemberHBA puts the rules for the roles of the members and the poolers at the top of pg_hba.conf.
	MemberHBA bool `yaml:"member_hba" reload:"live"`
	// Installation distinguishes clusters that have the same scope by mistake. It has no effect with etcd.
	Installation string `yaml:"installation" reload:"restart"`
	// HeartbeatLog makes the agent log its state every loop_wait, with Patroni's messages.
	HeartbeatLog bool         `yaml:"heartbeat_log" reload:"restart"`
	Etcd         EmbeddedEtcd `yaml:"etcd" reload:"restart"`
	TLS          TLS          `yaml:"tls" reload:"restart"`
	Kubernetes   Kubernetes   `yaml:"kubernetes"`
	Notify       Notify       `yaml:"notify" reload:"live"`
	Poolers      Poolers      `yaml:"poolers" reload:"live"`
	// UI selects what the web UI allows.
	UI UIMode `yaml:"ui" reload:"restart"`
	// Declared holds the desired content of /config as written. The leader applies it whenever it has changed; see
	// Declare.
	Declared map[string]any `yaml:"declared" reload:"live"`
	// Backup is a shorter way to write pgha.backup in Declared, which includes it.
	Backup any `yaml:"backup" reload:"live"`
	// BackupWorker is the socket of the process that runs backups with resource limits. If it is empty, the agent runs
	// them.
	BackupWorker string `yaml:"backup_worker" reload:"restart"`
	// BackupPort is the port on which the leader serves pgBackRest during a backup of a standby.
	BackupPort int `yaml:"backup_port" reload:"live"`
	// Declaration is the path of a declaration file. Validate adds its settings to Declared, and sets Objects.
	Declaration string `yaml:"declaration" reload:"live"`
	// Objects is the content of that file. It is nil if there is none, or if it is invalid.
	Objects     *Declaration `yaml:"-"`
	Credentials Delivery     `yaml:"credentials" reload:"live"`
	// DeclaredID is a fingerprint of Declared and Objects. It is empty if the member declares nothing.
	DeclaredID string `yaml:"-"`
}

// Kubernetes is the pgha.kubernetes section, for members that are pods of a StatefulSet and named after them. The keys
// have Patroni's names.
type Kubernetes struct {
	// RoleLabel is the label that holds a pod's role. If it is empty, the agent does not use the Kubernetes API.
	RoleLabel string `yaml:"role_label" reload:"restart"`
	// LeaderLabelValue and FollowerLabelValue are its values for the primary and for standbys.
	LeaderLabelValue   string `yaml:"leader_label_value" reload:"restart"`
	FollowerLabelValue string `yaml:"follower_label_value" reload:"restart"`
	// StatefulSets names the StatefulSets of the members. The set of this pod is always included.
	StatefulSets []string `yaml:"stateful_sets" reload:"live"`
	// Proxy names the StatefulSet of the proxies. If it is set, the leader removes unresponsive proxies from their
	// Service.
	Proxy string `yaml:"proxy" reload:"restart"`
	// Pooler names the StatefulSet of the poolers. Their Service is maintained likewise, and their pods are paused.
	Pooler string `yaml:"pooler" reload:"restart"`
}

// ManagedBy selects the supervisor that starts and restarts the embedded etcd member. There must be only one, because
// each would mistake the other's restart for a failure.
type ManagedBy string

// Managers of the embedded etcd member.
const (
	ManagedByAgent   ManagedBy = "agent"
	ManagedByService ManagedBy = "service" // a separate service that runs `pgha-agent etcd`
)

// EmbeddedEtcd is the pgha.etcd section: an etcd member that pgha runs as a separate process.
type EmbeddedEtcd struct {
	Enabled   bool      `yaml:"enabled"`
	ManagedBy ManagedBy `yaml:"managed_by"`
	// Name is the etcd member's name; it defaults to the name of the pgha member.
	Name    string `yaml:"name"`
	DataDir string `yaml:"data_dir"`
	// Addresses are host:port. The advertised addresses default to the listen addresses.
	ListenClient    string `yaml:"listen_client"`
	ListenPeer      string `yaml:"listen_peer"`
	AdvertiseClient string `yaml:"advertise_client"`
	AdvertisePeer   string `yaml:"advertise_peer"`
	// Seeds lists the client addresses at which to create or find the cluster, also on a host that runs no etcd. The
	// first of them creates the cluster if all others report that they have no data either.
	Seeds []string `yaml:"seeds"`
	// RemoveUnlisted declares that Seeds lists all members, so that others are removed once they stop.
	RemoveUnlisted bool `yaml:"remove_unlisted"`
	// HeartbeatInterval and ElectionTimeout are passed to etcd. See ElectionTimeoutFor for the default.
	HeartbeatInterval time.Duration `yaml:"heartbeat_interval"`
	ElectionTimeout   time.Duration `yaml:"election_timeout"`
}

// Bytes is a size in bytes.
type Bytes int64
