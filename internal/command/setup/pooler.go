package setup

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
)

// renewBefore is the remaining lifetime below which a second run replaces the pooler's certificate.
const renewBefore = 365 * 24 * time.Hour

func (p *plan) poolerUnits() []string {
	if !p.Pooler {
		return nil
	}
	return []string{"pgha-pooler", "pgha-pooler-read"}
}

func (p *plan) poolerEnvFile() string { return filepath.Join(filepath.Dir(p.Config), "pooler.env") }

func (p *plan) poolerFile(name string) string {
	return filepath.Join(filepath.Dir(p.Config), "pooler", name)
}

func (p *plan) poolersSection() string {
	return fmt.Sprintf(`  # During a switchover, the leader pauses this pooler and those on the hosts of all other members.
  poolers:
    addresses: [%s]
    on_members: true
    password: %q
`, strconv.Quote(hostPort(p.Address, writePort)), p.token.password("pooler"))
}

// poolerEnvironment returns the variables of the pooler's units. The drivers' TCP settings are ignored because pgx
// sends the keywords that it lacks to the server.
func (p *plan) poolerEnvironment() string {
	loopback := func(port int) string { return hostPort("127.0.0.1", port) }
	return `# Written by "pgha-agent init" for the units pgha-proxy, pgha-pooler and pgha-pooler-read. Your changes are kept.
# See "pgha-agent pooler --help" and "pgha-agent proxy --help".
PGHA_POOLER_LISTEN=` + hostPort("*", writePort) + `
PGHA_POOLER_SERVER=` + loopback(pooledPrimaryPort) + `
PGHA_POOLER_METRICS_LISTEN=` + loopback(writeMetricsPort) + `
PGHA_POOLER_READ_LISTEN=` + hostPort("*", readPort) + `
PGHA_POOLER_READ_SERVER=` + loopback(pooledReplicaPort) + `
PGHA_POOLER_READ_METRICS_LISTEN=` + loopback(readMetricsPort) + `
PGHA_POOLERS_PASSWORD_FILE=` + p.poolerFile("password") + `
PGHA_TLS_CERT_FILE=` + p.poolerFile("tls.pem") + `
PGHA_TLS_KEY_FILE=` + p.poolerFile("tls.pem") + `
PGHA_TLS_CA_FILE=` + p.CAFile + `
PGHA_PROXY_LISTEN=` + hostPort("*", primaryPort) + `
PGHA_PROXY_READ_LISTEN=` + hostPort("*", replicaPort) + `
PGHA_PROXY_HEALTH_LISTEN=` + hostPort("*", healthPort) + `
PGHA_PROXY_METRICS_LISTEN=` + loopback(proxyMetricsPort) + `
PGHA_PROXY_SCOPE=` + p.Cluster + `
PGHA_PROXY_MEMBERS=` + strings.Join(endpoints(p.clientHosts(), p.Port), ",") + `
# This host's share of max_connections, for all pools of a pooler together.
PGHA_POOLER_MAX_SERVER_CONNECTIONS=` + strconv.Itoa(p.poolerConnections()) + `
# PgBouncer's own settings, one per line.
PGHA_POOLER_SET="
ignore_startup_parameters=extra_float_digits,tcp_user_timeout,keepalives_idle,keepalives_interval
"
`
}

// poolerNames returns the names in the certificate of the pooler.
func (p *plan) poolerNames() []string {
	return slices.Concat([]string{p.Address, "localhost", "127.0.0.1"}, p.tlsHosts, p.clients().Names())
}

// poolerFiles returns the files of the pooler. None of them reveals the cluster secret.
func (p *plan) poolerFiles(secret string) ([]file, error) {
	group, err := lookupGroup("pgha-pooler",
		"install the pgha package, or run: useradd --system --user-group pgha-pooler")
	if err != nil {
		return nil, err
	}
	cert, key, err := pki.IssueServer(secret, "pgha pooler", p.poolerNames(), p.Former...)
	if err != nil {
		return nil, err
	}
	// One file holds both, so that they are replaced together.
	pair := string(cert) + string(key)
	old, _ := os.ReadFile(p.poolerFile("tls.pem")) // an unreadable file is replaced
	return []file{
		{path: p.poolerFile("password"), text: p.token.password("pooler") + "\n", group: group},
		{path: p.poolerFile("tls.pem"), text: pair, group: group, update: !equivalentCertificate(old, []byte(pair))},
	}, nil
}

// equivalentCertificate reports whether an old certificate has the CA and the names of a new one, and need not be
// renewed.
func equivalentCertificate(oldPEM, newPEM []byte) bool {
	oldPair, oldErr := tls.X509KeyPair(oldPEM, oldPEM)
	newPair, newErr := tls.X509KeyPair(newPEM, newPEM)
	if oldErr != nil || newErr != nil {
		return false
	}
	a, b := oldPair.Leaf, newPair.Leaf
	return bytes.Equal(a.AuthorityKeyId, b.AuthorityKeyId) && time.Until(a.NotAfter) > renewBefore &&
		fmt.Sprint(a.DNSNames, a.IPAddresses) == fmt.Sprint(b.DNSNames, b.IPAddresses)
}

// disablePackagedPgBouncer returns the change that disables the service which Debian's package starts on the pooler's
// port, and whether that service is running. It fails if the service may be in use.
func disablePackagedPgBouncer(ctx context.Context) (_ []change, active bool, _ error) {
	const ini = "/etc/pgbouncer/pgbouncer.ini"
	if active = unitIs(ctx, "pgbouncer", "active"); !active && !unitIs(ctx, "pgbouncer", "enabled") {
		return nil, false, nil
	}
	text, err := fsutil.ReadSmall(ini, fsutil.SmallFileMax)
	switch port, configured := parsePgBouncerINI(string(text)); {
	case port != writePort:
		return nil, false, nil
	case err != nil || configured:
		return nil, false, flagError("pooler", "",
			fmt.Sprintf("the service pgbouncer uses port %d and may have databases in %s; it was not changed",
				port, ini),
			"to replace it, run: systemctl disable --now pgbouncer")
	}
	return []change{
		systemctl(ctx, "Disabled the service pgbouncer, which had no databases.", "disable", "--now", "pgbouncer"),
	}, active, nil
}

// parsePgBouncerINI returns the port in a configuration of PgBouncer, and whether it lists a database or includes a
// file.
func parsePgBouncerINI(text string) (port int, configured bool) {
	port, section := writePort, ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch key, value, _ := strings.Cut(line, "="); {
		case line == "" || line[0] == ';' || line[0] == '#':
		case line[0] == '[':
			section = line
		case line[0] == '%' || strings.Contains(section, "databases"):
			configured = true
		case strings.TrimSpace(key) == "listen_port":
			port, _ = strconv.Atoi(strings.TrimSpace(value)) // PgBouncer does not start with another value
		}
	}
	return port, configured
}
