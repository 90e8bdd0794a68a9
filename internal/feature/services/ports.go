package services

import (
	"context"
	"errors"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	probeInterval = 3 * feature.TickInterval
	probeTimeout  = 3 * time.Second
	// The numbers of consecutive failures that a restart, and a move or the first start of the address, can explain.
	portTolerance, vipTolerance = 1, 4

	// healthPort is the proxy's port for health checks.
	healthPort  = "5002"
	liveRequest = "GET /live HTTP/1.0\r\n\r\n"
	// gssRequest is the message GSSENCRequest, which PgBouncer declines without a login.
	gssRequest = "\x00\x00\x00\x08\x04\xd2\x16\x30"
)

// port is a TCP port, with a request to which its service responds without PostgreSQL, if there is one.
type port struct{ number, request string }

// probe returns the code of the problem with this port of host, or "".
func (p port) probe(ctx context.Context, host string) problem.Code {
	dialer := net.Dialer{Timeout: probeTimeout}
	if p.request == "" {
		dialer.Control = halfOpen
	}
	conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, p.number))
	if err != nil {
		return Classify(err, false)
	}
	defer conn.Close() //nolint:errcheck // the result is known
	if p.request != "" {
		_ = conn.SetDeadline(time.Now().Add(probeTimeout)) // it fails only after Close
		if _, err = conn.Write([]byte(p.request)); err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
	}
	return Classify(err, true)
}

// halfOpen makes a socket delay the last packet of the handshake, and close with a reset. The service then accepts no
// connection. HAProxy would pass one on to PostgreSQL, which would start a process and log an error.
func halfOpen(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(fd uintptr) { // the probe also works without these options
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0)
		_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	})
}

// Classify returns the code for the error of a request, or "" if the service has responded. connected is whether the
// TCP connection was established.
func Classify(err error, connected bool) problem.Code {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return problem.ServiceStopped
	case !connected:
		return problem.PortClosed
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return problem.SlowResponse
	}
	return ""
}

// Unavailable returns the problem for a code from Classify, at a port of a member's service.
func Unavailable(code problem.Code, service problem.Service, member, port string) problem.Problem {
	var p problem.Problem
	switch code {
	case problem.PortClosed:
		p = problem.New(problem.PortClosed, "could not reach port %s (%s) of %s", port, service, member).
			WithRemedy("if the host is up, open port %s of %s in the firewalls at both ends", port, member)
	case problem.SlowResponse:
		p = problem.New(problem.SlowResponse, "%s on %s accepts connections, but does not respond in time", service, member).
			WithRemedy("reduce the load of %s; if it is idle, run on %[1]s: systemctl restart %s", member, service)
	default:
		p = stopped(service, member)
	}
	p = p.About(service, member)
	if code == problem.PortClosed { // the firewall may have other rules for the clients
		return p.WithEffect("clients may be unable to connect through %s", member)
	}
	return p.WithEffect(effects()[service], member)
}

// streak counts how often in a row a check has had the same result.
type streak struct {
	last    []problem.Problem
	repeats int
}

// lasting returns found if at least tolerance checks before it have had the same result.
func (s *streak) lasting(found []problem.Problem, tolerance int) []problem.Problem {
	if s.repeats++; !slices.EqualFunc(found, s.last, problem.Problem.Same) {
		*s = streak{last: found}
	}
	if s.repeats < tolerance {
		return nil
	}
	return found
}

// watch returns a service that reports the lasting results of check while enabled returns true.
func watch(
	name string, enabled func() bool, tolerance int, check func(context.Context, feature.Env) []problem.Problem,
) feature.Service {
	return feature.Service{Name: name, Run: func(ctx context.Context, env feature.Env) error {
		var results streak
		for range env.Every(ctx, probeInterval, enabled) {
			var found []problem.Problem
			if enabled() {
				found = check(ctx, env)
			}
			env.Problems.Set("check", results.lasting(found, tolerance)...)
		}
		return nil
	}}
}

func watchPorts(service problem.Service, enabled func() bool, ports ...port) feature.Service {
	return watch(string(service), enabled, portTolerance, func(ctx context.Context, env feature.Env) []problem.Problem {
		return checkPorts(ctx, service, ports, ring(dcs.Decode(env.Snapshot()).Members, env.Member.State().Name))
	})
}

type peer struct{ name, host, agentPort string }

// ring returns the members in the order of their names, beginning after self. Each agent checks the first one, so that
// every host is checked once. A member whose server is not running is left out, because its host may be shutting down.
func ring(members []election.Member, self string) []peer {
	var before, after []peer
	slices.SortFunc(members, func(a, b election.Member) int { return strings.Compare(a.Name, b.Name) })
	for _, m := range members {
		switch u, err := url.Parse(m.APIURL); {
		case err != nil, m.PghaVersion == "", m.State != election.StateRunning:
		case m.Name > self:
			after = append(after, peer{m.Name, u.Hostname(), u.Port()})
		default:
			before = append(before, peer{m.Name, u.Hostname(), u.Port()})
		}
	}
	return append(after, before...)
}

// checkPorts returns the first problem with the ports of the first peer.
func checkPorts(ctx context.Context, service problem.Service, ports []port, peers []peer) []problem.Problem {
	if len(peers) == 0 {
		return nil
	}
	next := peers[0]
	for _, p := range ports {
		works := func(other peer) bool { return p.probe(ctx, other.host) == "" }
		switch code := p.probe(ctx, next.host); {
		case code == "":
		case port{number: next.agentPort}.probe(ctx, next.host) == problem.PortClosed:
			return nil // the whole host is unreachable
		case code == problem.SlowResponse, slices.ContainsFunc(peers[1:], works): // pooler.env may set other ports
			return []problem.Problem{Unavailable(code, service, next.name, p.number)}
		}
	}
	return nil
}

func checkVIP(ctx context.Context, env feature.Env) []problem.Problem {
	address := env.Settings().Dynamic.Clients.VIP
	// If this host cannot hold the address, that problem is the more specific one.
	explained := slices.ContainsFunc(env.Status().Loop.Problems, func(p problem.Problem) bool {
		return p.Peer == "" && (p.Service == vip || p.Service == proxy)
	})
	if explained || (port{number: healthPort}).probe(ctx, address) == "" {
		return nil
	}
	return []problem.Problem{
		Codes().New(VIPUnreachable, "the virtual IP address %s does not respond on port %s", address, healthPort).
			WithRemedy("to see why no host holds it, run: journalctl -u pgha-vip -n 20"),
	}
}
