package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/profile"
	"github.com/pgha/pgha/test/cluster"
)

// writeInterval is the time between two commits of a client. It is long, so that several clusters fit on one machine.
const writeInterval = 100 * time.Millisecond

// libpqDialer returns a dialer that applies the TCP settings among the parameters as libpq does, and removes them. pgx
// would send them to the server.
func libpqDialer(parameters map[string]string) (*net.Dialer, error) {
	values := map[int]int{}
	for name, option := range map[string]int{
		"tcp_user_timeout": unix.TCP_USER_TIMEOUT, "keepalives_idle": unix.TCP_KEEPIDLE,
		"keepalives_interval": unix.TCP_KEEPINTVL, "keepalives_count": unix.TCP_KEEPCNT,
	} {
		if text, ok := parameters[name]; ok {
			value, err := strconv.Atoi(text)
			if err != nil {
				return nil, fmt.Errorf("invalid %s: %w", name, err)
			}
			values[option] = value
			delete(parameters, name)
		}
	}
	return &net.Dialer{KeepAlive: -1, Control: func(_, _ string, socket syscall.RawConn) error {
		var errs []error
		err := socket.Control(func(fd uintptr) {
			errs = append(errs, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1))
			for option, value := range values {
				errs = append(errs, unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, value))
			}
		})
		return errors.Join(append(errs, err)...)
	}}, nil
}

// The keys of the connection strings: to PostgreSQL itself, through HAProxy on port 5000, and through PgBouncer.
const (
	toServer = "direct"
	toProxy  = "write"
	toPooler = "pool_write"
)

// route describes how a client connects.
type route struct {
	// connection is the key of the connection string in the output of init.
	connection string
	hosts      []*machine
	// patient leaves out the TCP timeouts, so that only the far end can close the session.
	patient bool
	// admin logs in as the administrator instead of the application.
	admin bool
}

// connect opens a session with the connection string that init has printed, for the hosts of the route.
func (d *deployment) connect(ctx context.Context, r route) (*pgx.Conn, error) {
	printed := d.direct
	if r.connection == toPooler {
		printed = d.pooled
	}
	u, err := url.Parse(printed.Connections[r.connection].Libpq)
	if err != nil {
		return nil, err
	}
	u.Host = joinMachines(r.hosts, func(m *machine) string { return m.Address + ":" + u.Port() })
	u.RawQuery = strings.Replace(u.RawQuery, "sslrootcert=", "sslrootcert="+d.Machines[0].Path(""), 1)
	config, err := pgx.ParseConfig(u.String())
	if err != nil {
		return nil, err
	}
	dialer, err := libpqDialer(config.RuntimeParams)
	if err != nil {
		return nil, err
	}
	if r.patient {
		dialer.Control = nil
	}
	config.Password = d.direct.Password // only the first host prints it
	if r.admin {
		config.User, config.Password = profile.AdminRole, d.direct.AdminPassword
	}
	config.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	// libpq sends no cancel request when it loses a connection. That of pgx would end the wait for a standby.
	var established atomic.Bool
	defer established.Store(true)
	config.DialFunc = func(ctx context.Context, _, address string) (net.Conn, error) {
		if established.Load() {
			return nil, net.ErrClosed
		}
		return d.Dial(ctx, dialer, address)
	}
	return pgx.ConnectConfig(ctx, config)
}

// hangUp closes a session without waiting for the server.
func hangUp(conn *pgx.Conn) { _ = conn.PgConn().Conn().Close() }

// query returns a column of integers from the primary among the hosts.
func (d *deployment) query(ctx context.Context, hosts []*machine, statement string) ([]int64, error) {
	return d.queryOn(ctx, route{connection: toServer, hosts: hosts}, statement)
}

// monitor is like query on the leader, as a role that can read all statistics.
func (d *deployment) monitor(ctx context.Context, statement string) ([]int64, error) {
	return d.queryOn(ctx, route{connection: toServer, hosts: d.members[:1], admin: true}, statement)
}

func (d *deployment) queryOn(ctx context.Context, r route, statement string) ([]int64, error) {
	conn, err := d.connect(ctx, r)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	rows, err := conn.Query(ctx, statement)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[int64])
}

const (
	currentTimeline = "('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::int"
	insertRow       = "INSERT INTO ledger VALUES ($1) RETURNING host(inet_server_addr()), clock_timestamp(), " +
		currentTimeline
)

// client inserts rows in one session, and reconnects after an error. It has only the timeouts of its connection string.
type client struct {
	route
	name string

	mu   sync.Mutex
	acks []cluster.Ack
	// drops holds the times at which a statement failed.
	drops []time.Duration
}

func (c *client) run(ctx context.Context, d *deployment) {
	for logged := ""; ; {
		if err := c.session(ctx, d); ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			d.events.Printf("%s: %q", c.name, logged)
		}
		// The delay grows with the outage, because each attempt costs up to three logins.
		delay := 5 * cluster.MultiHostRetry
		if acks := c.acknowledged(); len(acks) > 0 {
			delay = min(delay, max(cluster.MultiHostRetry, (cluster.Mono()-acks[len(acks)-1].Received)/50))
		}
		if !wait.Sleep(ctx, delay) {
			return
		}
	}
}

// session writes until an error occurs.
func (c *client) session(ctx context.Context, d *deployment) error {
	conn, err := d.connect(ctx, c.route)
	if err != nil {
		return err
	}
	defer hangUp(conn)
	d.events.Printf("%s: connected to %s", c.name, conn.PgConn().Conn().RemoteAddr())
	for err == nil {
		a := cluster.Ack{ID: rand.Int64(), Sent: cluster.Mono()}
		err = conn.QueryRow(ctx, insertRow, a.ID).Scan(&a.Server, &a.Executed, &a.Timeline)
		a.Received = cluster.Mono()
		c.mu.Lock()
		if err != nil {
			c.drops = append(c.drops, a.Received)
		} else {
			if n := len(c.acks); n > 0 && a.Received-c.acks[n-1].Received > 5*writeInterval {
				d.events.Printf("%s: commit on %s after %s", c.name, a.Server, a.Received-c.acks[n-1].Received)
			}
			c.acks = append(c.acks, a)
		}
		c.mu.Unlock()
		if err == nil {
			err = wait.For(ctx, a.Sent+writeInterval-a.Received)
		}
	}
	return err
}

func (c *client) acknowledged() []cluster.Ack {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clip(c.acks)
}

// steady reports whether the client has committed during all of the last span, without a gap of two seconds.
func (c *client) steady(span time.Duration) bool {
	acks, now := c.acknowledged(), cluster.Mono()
	return len(acks) > 0 && acks[0].Received <= now-span && cluster.Outage(acks, now-span, now).Length() < 2*time.Second
}
