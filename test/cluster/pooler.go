package cluster

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
)

// The logins of a cluster with poolers. PoolerPassword belongs to the console user pgha_pooler. AppUser is an ordinary
// role, because superusers cannot log in through a pooler.
const (
	PoolerPassword = "pooler-secret"
	AppUser        = "app"
	AppPassword    = "app-secret"
)

// Pooler is one PgBouncer under `pgha-agent pooler`, in the clients' network or on a member's host.
type Pooler struct {
	Address           string
	Port, MetricsPort int
	c                 *Cluster
	dir               string
	proc              *child
	// member and proxy are nil without Options.MemberPoolers.
	member *Member
	proxy  *child
}

// layoutPoolers assigns the addresses that the members' configurations list.
func (c *Cluster) layoutPoolers() (err error) {
	if c.Options.MemberPoolers {
		return c.layoutMemberPoolers()
	}
	for i := range c.Options.Poolers {
		p := &Pooler{Address: "127.0.0.1", c: c, dir: filepath.Join(c.Dir, fmt.Sprintf("pooler-%d", i+1))}
		if c.client != nil {
			p.Address, p.Port, p.MetricsPort = c.client.address, 6432+i, 9127+i
		} else {
			p.Address = c.Members[0].Address // unlike 127.0.0.1, it belongs to this run
			if p.Port, err = c.ports.pick(p.Address, 6432+i); err != nil {
				return err
			}
			if p.MetricsPort, err = c.ports.pick(p.Address, 9127+i); err != nil {
				return err
			}
		}
		if err := os.Mkdir(p.dir, 0o755); err != nil {
			return fmt.Errorf("pooler directory: %w", err)
		}
		if err := c.chown(p.dir); err != nil {
			return err
		}
		c.Poolers = append(c.Poolers, p)
	}
	return nil
}

// addPoolers adds pgha.poolers to a member's configuration.
func (m *Member) addPoolers(config map[string]any) {
	if len(m.c.Poolers) == 0 {
		return
	}
	var addresses []string
	for _, p := range m.knownPoolers() {
		addresses = append(addresses, p.HostPort())
	}
	Section(config, "pgha")["poolers"] = map[string]any{"addresses": addresses, "password": PoolerPassword}
	if m.Pooler != nil {
		Section(config, "pgha", "poolers")["on_members"] = true
	}
}

// StartPoolers starts all poolers in front of HAProxy, creates AppUser with the right to create tables in the database
// postgres, and returns when that role can use every pooler. The cluster must have a primary.
func (c *Cluster) StartPoolers(ctx context.Context, args ...string) error {
	for _, p := range c.Poolers {
		if err := p.Start(c.Proxy.PrimaryAddress(), args...); err != nil {
			return err
		}
	}
	if err := c.CreateAppUser(ctx); err != nil {
		return err
	}
	for _, p := range c.Poolers {
		if err := p.WaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// CreateAppUser creates AppUser on the primary.
func (c *Cluster) CreateAppUser(ctx context.Context) error {
	primary, err := c.WaitPrimary(ctx, time.Minute)
	for _, statement := range []string{
		"DO 'BEGIN CREATE ROLE " + AppUser + "; EXCEPTION WHEN duplicate_object THEN END'", // init's bootstrap has it
		"ALTER ROLE " + AppUser + " LOGIN PASSWORD '" + AppPassword + "'", "GRANT ALL ON SCHEMA public TO " + AppUser,
		"GRANT CONNECT ON DATABASE postgres TO " + AppUser,
	} {
		if err == nil {
			_, err = primary.SQL(ctx, statement)
		}
	}
	return err
}

// Start starts the pooler in front of server, with further flags. It requires TLS unless Options.NoTLS is set.
func (p *Pooler) Start(server string, args ...string) (err error) {
	s := spec{
		name: "pooler", path: p.c.Options.Agent, dir: p.dir, log: p.LogFile(),
		args: append([]string{
			"pooler", "--server", server, "--listen", p.HostPort(), "--dir", p.dir, "--user", p.c.Options.PostgresUser,
			"--metrics-listen", net.JoinHostPort(p.Address, strconv.Itoa(p.MetricsPort)),
		}, args...),
		env: []string{"PGHA_POOLERS_PASSWORD=" + PoolerPassword, "PGHA_POOLER_NO_TLS=true"},
	}
	if !p.c.Options.NoTLS {
		s.env[1] = "PGHA_CLUSTER_SECRET=" + p.c.Secret
	}
	return p.start(s)
}

// StartPlain starts a PgBouncer without `pgha-agent pooler`, as one that existed before pgha. databases is the content
// of its [databases] section.
func (p *Pooler) StartPlain(databases string) error {
	ini, users := filepath.Join(p.dir, "pgbouncer.ini"), filepath.Join(p.dir, "users.txt")
	for path, text := range map[string]string{
		users: fmt.Sprintf("%q %q\n%q %q\n", "pgha_pooler", PoolerPassword, AppUser, AppPassword),
		ini: fmt.Sprintf("[databases]\n%s\n[pgbouncer]\nlisten_addr = %s\nlisten_port = %d\nunix_socket_dir =\n"+
			"auth_type = scram-sha-256\nauth_file = %s\nadmin_users = pgha_pooler\npool_mode = transaction\n"+
			"server_tls_sslmode = prefer\nserver_login_retry = 0.1\n"+
			"log_connections = 0\nlog_disconnections = 0\n", databases, p.Address, p.Port, users),
	} {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return fmt.Errorf("pooler configuration: %w", err)
		}
	}
	return p.start(spec{
		name: "pgbouncer", path: firstProgram("pgbouncer", "/usr/sbin/pgbouncer"), args: []string{ini}, dir: p.dir,
		log: p.LogFile(), user: p.c.user,
	})
}

func (p *Pooler) start(s spec) (err error) {
	if p.member != nil {
		s.ns = p.member.namespace()
	} else if p.c.client != nil {
		s.ns = p.c.client.ns
	}
	p.proc, err = start(s)
	return err
}

// WaitReady returns when AppUser can run a statement through the pooler.
func (p *Pooler) WaitReady(ctx context.Context) error {
	state, ok := poll(ctx, time.Minute, func(ctx context.Context) (bool, string) {
		conn, err := p.Connect(ctx, p.DSN())
		if err == nil {
			defer closeConn(conn)
			_, err = conn.Exec(ctx, "SELECT 1")
		}
		return err == nil, fmt.Sprint(err)
	})
	if !ok {
		return fmt.Errorf("pooler is not ready: %s\n%s", state, tail(p.LogFile(), 15))
	}
	return nil
}

// Running reports whether the pooler is running.
func (p *Pooler) Running() bool { return p.proc != nil && p.proc.proc.Alive() }

// Stop requests the pooler to stop, and waits until it has.
func (p *Pooler) Stop(ctx context.Context) error { return p.proc.terminate(ctx) }

// Kill kills the pooler.
func (p *Pooler) Kill(ctx context.Context) error { return p.proc.kill(ctx) }

// Processes returns `pgha-agent pooler` and its PgBouncer, and on a member's host also the proxy.
func (p *Pooler) Processes() ([]Process, error) { return ours(p.dir) }

// HostPort returns the address for clients.
func (p *Pooler) HostPort() string { return net.JoinHostPort(p.Address, strconv.Itoa(p.Port)) }

// LogFile returns the path of the log of the pooler and its PgBouncer.
func (p *Pooler) LogFile() string { return filepath.Join(p.dir, "pooler.log") }

// DSN returns the connection string of AppUser. Keywords that are appended to it take precedence.
func (p *Pooler) DSN() string {
	return fmt.Sprintf("host=%s port=%d user=%s password=%s dbname=postgres", p.Address, p.Port, AppUser, AppPassword)
}

// ConsoleDSN returns the connection string of the admin console.
func (p *Pooler) ConsoleDSN() string {
	return p.DSN() + " dbname=pgbouncer user=pgha_pooler password=" + PoolerPassword
}

// Connect opens a connection that uses no prepared statements, because the console and PgBouncer before 1.21
// do not support them.
func (p *Pooler) Connect(ctx context.Context, dsn string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	cfg.DialFunc, cfg.DefaultQueryExecMode = p.c.Dial, pgx.QueryExecModeSimpleProtocol
	return pgx.ConnectConfig(ctx, cfg)
}

// Get requests a path such as /metrics from the pooler.
func (p *Pooler) Get(path string) (*http.Response, error) {
	client := http.Client{Transport: &http.Transport{DialContext: p.c.Dial, DisableKeepAlives: true}, Timeout: 10 * time.Second}
	return client.Get("http://" + net.JoinHostPort(p.Address, strconv.Itoa(p.MetricsPort)) + path)
}
