package server

import (
	"net"
	"slices"
	"strconv"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/problem"
)

// listening is where a server is reached that was started with an earlier configuration, perhaps.
type listening struct {
	postmaster int
	hosts      []string
	port       string
	// told is its address by the configuration in which postgresql.listen was listen.
	listen, told string
}

// noteAddress takes up where the server listens, once for each server.
func (w *serverLook) noteAddress(postmaster int, answering bool) {
	known := false
	w.facts.With(func(f *Facts) {
		if postmaster == 0 {
			f.listens = listening{}
		}
		known = f.listens.postmaster == postmaster
	})
	if known || !answering {
		return
	}
	hosts, port := w.pg.ListensOn()
	w.facts.With(func(f *Facts) {
		f.listens = listening{postmaster: postmaster, hosts: hosts, port: port}
		f.listens.keep(f.Config.PostgreSQL)
	})
}

// keep remembers what others are told by a configuration, before another one takes its place.
func (l *listening) keep(p config.PostgreSQL) {
	if l.postmaster != 0 && (l.told == "" || l.listen == p.Listen) {
		l.listen, l.told = p.Listen, connectAddress(p, *l)
	}
}

// connectAddress is what others are told to connect to. Where postgresql.listen was changed while the server runs on, that
// is the old address until the server restarts: nobody answers at the new one, and every standby would lose its stream. An agent
// that began after the change knows the old address from the server alone: what connect_address has from elsewhere (a name, a forwarded
// port) stays then.
func connectAddress(p config.PostgreSQL, now listening) string {
	if now.told != "" && now.listen != p.Listen && !now.is(p) {
		return now.told
	}
	host, port, err := net.SplitHostPort(p.ConnectAddress)
	if err != nil {
		return p.ConnectAddress
	}
	hosts, listen := p.ListenAddresses()
	if now.port != "" && port == strconv.Itoa(listen) {
		port = now.port
	}
	answers := func(at string) bool { return slices.Contains([]string{host, "", "*", "0.0.0.0", "::"}, at) }
	firstAlone := len(now.hosts) == 1 && slices.Contains(hosts, now.hosts[0]) // no more is known of a server that was started by hand
	if len(now.hosts) > 0 && !firstAlone && !slices.ContainsFunc(now.hosts, answers) && slices.Contains(hosts, host) {
		host = now.hosts[max(0, slices.IndexFunc(now.hosts, func(at string) bool { return at != "localhost" && !net.ParseIP(at).IsLoopback() }))]
	}
	return net.JoinHostPort(host, port)
}

// is says that the server listens as a configuration has it.
func (l listening) is(p config.PostgreSQL) bool {
	hosts, port := p.ListenAddresses()
	return slices.Equal(hosts, l.hosts) && strconv.Itoa(port) == l.port
}

// ServerURL is the connection address that members/<name> shows. Callers hold the facts.
func (f *Facts) ServerURL() string {
	return "postgres://" + connectAddress(f.Config.PostgreSQL, f.listens) + "/" + f.Config.PostgreSQL.Database
}

// unheard names addresses of postgresql.listen at which nobody answers although the server runs: it goes without one that was missing when it
// started, and nobody would notice before it leads.
func unheard(p config.PostgreSQL, dial func(address string) error) (out []problem.Problem) {
	hosts, port := p.ListenAddresses()
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() || len(hosts) < 2 {
			continue
		}
		if err := dial(net.JoinHostPort(host, strconv.Itoa(port))); err != nil {
			out = append(out, problem.New(problem.AddressNotListening,
				"PostgreSQL does not listen on %s: the address was missing at startup, or is new in postgresql.listen", host).
				WithRemedy("pghactl restart MEMBER"))
		}
	}
	return out
}

// onlyHere names settings by which this member listens where no other machine gets through, although its file has a name for it:
// Debian's /etc/hosts says "127.0.1.1 HOST".
func onlyHere(p config.PostgreSQL, r config.RestAPI, lookup func(host string) ([]string, error)) (out []problem.Problem) {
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
