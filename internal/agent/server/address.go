package server

import (
	"net"
	"slices"
	"strconv"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
)

// listening holds the addresses of the running server, which may have been started with an earlier configuration.
type listening struct {
	postmaster int
	hosts      []string
	port       string
	// published is the connect address under the configuration in which postgresql.listen was listen.
	listen, published string
}

// recordAddress records the server's listen addresses, once for each postmaster.
func (w *serverObserver) recordAddress(postmaster int, responding bool) {
	known := false
	w.facts.With(func(f *Facts) {
		if postmaster == 0 {
			f.listens = listening{}
		}
		known = f.listens.postmaster == postmaster
	})
	if known || !responding {
		return
	}
	hosts, port := w.pg.ListensOn()
	w.facts.With(func(f *Facts) {
		f.listens = listening{postmaster: postmaster, hosts: hosts, port: port}
		f.listens.keep(f.Config.PostgreSQL)
	})
}

// keep saves the published address of a configuration before it is replaced.
func (l *listening) keep(p config.PostgreSQL) {
	if l.postmaster != 0 && (l.published == "" || l.listen == p.Listen) {
		l.listen, l.published = p.Listen, connectAddress(p, *l)
	}
}

// connectAddress returns the address to publish. If postgresql.listen changed while the server is running, it returns
// the old address until the restart, because standbys could not connect to the new one. An agent that started after the
// change gets the old address from the server, and keeps the parts of connect_address that do not come from listen,
// such as a host name or a forwarded port.
func connectAddress(p config.PostgreSQL, now listening) string {
	if now.published != "" && now.listen != p.Listen && !now.is(p) {
		return now.published
	}
	host, port, err := net.SplitHostPort(p.ConnectAddress)
	if err != nil {
		return p.ConnectAddress
	}
	hosts, listen := p.ListenAddresses()
	if now.port != "" && port == strconv.Itoa(listen) {
		port = now.port
	}
	covers := func(at string) bool { return slices.Contains([]string{host, "", "*", "0.0.0.0", "::"}, at) }
	// only the first address is known for a server started outside pgha
	firstAlone := len(now.hosts) == 1 && slices.Contains(hosts, now.hosts[0])
	if len(now.hosts) > 0 && !firstAlone && !slices.ContainsFunc(now.hosts, covers) && slices.Contains(hosts, host) {
		host = now.hosts[max(0,
			slices.IndexFunc(now.hosts,
				func(at string) bool { return at != "localhost" && !net.ParseIP(at).IsLoopback() }))]
	}
	return net.JoinHostPort(host, port)
}

// is reports whether the server listens on the addresses that p configures.
func (l listening) is(p config.PostgreSQL) bool {
	hosts, port := p.ListenAddresses()
	return slices.Equal(hosts, l.hosts) && strconv.Itoa(port) == l.port
}

// ServerURL returns the connection URL for the member key. The caller must hold the lock.
func (f *Facts) ServerURL() string {
	return "postgres://" + connectAddress(f.Config.PostgreSQL, f.listens) + "/" + f.Config.PostgreSQL.Database
}

// missingListeners reports addresses in postgresql.listen on which the running server does not listen. PostgreSQL skips
// an address that is missing at startup, which would otherwise go unnoticed until this member is promoted.
func missingListeners(p config.PostgreSQL, dial func(address string) error) (out []problem.Problem) {
	hosts, port := p.ListenAddresses()
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() || len(hosts) < 2 {
			continue
		}
		if err := dial(net.JoinHostPort(host, strconv.Itoa(port))); err != nil {
			out = append(out, problem.New(problem.AddressNotListening,
				"PostgreSQL does not listen on %s: the address was missing at startup, or is new in postgresql.listen",
				host).
				WithRemedy("pghactl restart MEMBER"))
		}
	}
	return out
}

// loopbackOnly reports listen settings whose host name resolves only to a loopback address. Debian's /etc/hosts maps
// the host name to 127.0.1.1.
func loopbackOnly(
	p config.PostgreSQL, r config.RestAPI, lookup func(host string) ([]string, error),
) (out []problem.Problem) {
	hosts, _ := p.ListenAddresses()
	rest, _, _ := net.SplitHostPort(r.Listen)
	for _, l := range []struct {
		setting string
		hosts   []string
	}{{"postgresql.listen", hosts}, {"restapi.listen", []string{rest}}} {
		name, reached := "", false
		for _, host := range l.hosts {
			found := []string{host}
			if host != "" && host != "*" && net.ParseIP(host) == nil {
				found, _ = lookup(host)
			}
			for _, at := range found {
				if !net.ParseIP(at).IsLoopback() {
					reached = true
				} else if at != host && host != "localhost" {
					name = host + " is " + at
				}
			}
		}
		if name != "" && !reached {
			out = append(out, problem.New(problem.ListenLoopback,
				"%s: %s on this host (/etc/hosts), which other members cannot reach", l.setting, name).
				WithRemedy("use the host's IP address, or 0.0.0.0"))
		}
	}
	return out
}
