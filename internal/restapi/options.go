package restapi

import (
	"context"
	"net"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/restapi/memberkey"
)

// VerifyClient specifies whether client certificates are required (row R-008).
type VerifyClient string

// Values of VerifyClient. The empty value means VerifyNone.
const (
	VerifyNone     VerifyClient = "none"
	VerifyOptional VerifyClient = "optional" // required only for changes
	VerifyRequired VerifyClient = "required" // required in the handshake, also for reads
)

// Options are the validated settings of the restapi section (rows C-103 to C-118).
type Options struct {
	// Listen holds "host:port" addresses. An empty host or * means all addresses.
	Listen []string
	// Listeners are already bound and replace Listen, for ports that only root may bind. The server closes them when it
	// stops. A Reload with the same Listen keeps them.
	Listeners []net.Listener
	// StartupWait is how long after Start a health check waits for an agent that has not yet determined whether it is
	// the leader. With zero, the check fails immediately.
	StartupWait time.Duration

	// Username and Password protect all changes. If both are empty, no credentials are required.
	Username, Password string
	// RequireLogin has the effect of the cluster setting pgha.require_login.
	RequireLogin bool
	// MemberKeys verifies the proofs of members. If it is nil, the routes for members need none.
	MemberKeys *memberkey.Ring
	// Locked names a mistake in a setting that should protect changes. While it is set, changes are refused.
	Locked string

	// CertFile and KeyFile enable TLS. The files are reloaded when they change.
	CertFile, KeyFile string
	KeyFilePassword   string
	CAFile            string // verifies client certificates
	VerifyClient      VerifyClient
	// Identity is the certificate of pgha.tls, or nil (cluster_tls.go).
	Identity *pki.Identity `json:"-"`

	// Allowlist holds the hosts, addresses and networks that may make changes. Empty allows all. New and Reload resolve
	// the names.
	Allowlist               []string
	AllowlistIncludeMembers bool // also allow the members' API hosts

	ExtraHeaders    map[string]string // added to every response with a body
	ExtraTLSHeaders map[string]string // added if TLS is enabled
	ServerTokens    string            // original, productonly, minimal

	// MaxBody limits a request body, in bytes. The default is 1 MiB, which is below etcd's limit.
	MaxBody int64
	// MaxConnections limits the number of open connections. One address may have a quarter of them. The default is
	// 1000.
	MaxConnections int
}

// Limits of one request. A health check stays far below them.
const (
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 15 * time.Second
	writeTimeout      = 15 * time.Second
	idleTimeout       = 60 * time.Second
	maxHeaderBytes    = 16 << 10
	// operationTimeout is the last resort for one change. Each has a limit of its own, which for a restart follows its
	// progress.
	operationTimeout = 24 * time.Hour
	// maxOperations limits concurrent changes. They wait for the agent, and a runaway script must not pile them up.
	maxOperations = 16
	// maxPolls limits concurrent long polls of /pgha/caught-up.
	maxPolls = 64
	// queryTimeout bounds read requests that call the agent.
	queryTimeout = 10 * time.Second
	// freshTimeout bounds the observation for GET /patroni. Patroni members wait two seconds for a peer.
	freshTimeout = time.Second
)

func (o Options) withDefaults() Options {
	if o.MaxBody <= 0 {
		o.MaxBody = 1 << 20
	}
	if o.MaxConnections <= 0 {
		o.MaxConnections = 1000
	}
	if o.VerifyClient == "" {
		o.VerifyClient = VerifyNone
	}
	o.ServerTokens = strings.ToLower(o.ServerTokens)
	return o
}

func (o Options) tls() bool { return o.CertFile != "" }

// Listen opens a listener on an address in the format of Options.Listen.
func Listen(ctx context.Context, address string) (net.Listener, error) {
	var lc net.ListenConfig
	return lc.Listen(ctx, "tcp", listenAddress(address))
}

// listenAddress converts the formats of row C-103 for net.Listen.
func listenAddress(s string) string {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host != "*" {
		return s
	}
	return net.JoinHostPort("", port)
}
