package monitor

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// VIPUnreachable is the only problem of the services that concerns no particular host.
const VIPUnreachable problem.Code = "vip_unreachable"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: VIPUnreachable, Severity: problem.Warning, Title: "virtual IP address does not respond",
		Explanation: "This member has been unable to connect to port " + healthPort + " of `pgha.vip` for about half " +
			"a minute.",
		Action: "Check `systemctl status pgha-vip pgha-proxy` on each host, and the firewalls between the hosts. If " +
			"the cluster no longer uses the address, set `pgha.vip` to `null`.",
	}}
}

// registerServices adds the checks of the services that pgha-agent init installs beside the agent. They run
// independently of it, so the cluster would otherwise look healthy while its clients cannot connect. Each agent queries
// systemd about its own host, and connects to the client ports of one other host.
func registerServices(host *feature.Host) {
	hasProxy := func() bool { return host.Settings().Dynamic.Clients.Proxy }
	hasPoolers := func() bool { return host.Settings().Config.Pgha.Poolers.OnMembers }
	hasVIP := func() bool { return host.Settings().Dynamic.Clients.VIP != "" }
	host.AddService(feature.Service{Name: "systemd units", Run: watchUnits})
	host.AddService(watchPorts(problem.Proxy, hasProxy, port{"5000", ""}, port{"5001", ""}, port{healthPort, liveRequest}))
	host.AddService(watchPorts(problem.Pooler, hasPoolers, port{"6432", gssRequest}))
	host.AddService(watchPorts(problem.ReadPooler, hasPoolers, port{"6433", gssRequest}))
	host.AddService(watch("virtual IP address", hasVIP, vipTolerance, checkVIP))
}

func stopped(service problem.Service, member string) problem.Problem {
	return problem.New(problem.ServiceStopped, "%s is not running on %s", service, member).
		WithRemedy("run on %s: systemctl start %s", member, service)
}

// FailedStatus precedes the error that a service sets as its status in systemd before it exits. The agent has no
// access to the journal.
const FailedStatus = "failed: "

const (
	queryTimeout = 5 * time.Second
	// systemd changes unitsDir when any unit starts or stops. A query costs more than an idle agent, so it is made only
	// within settleTime of such a change, during a restart loop, and once per idleInterval.
	unitsDir     = "/run/systemd/units"
	settleTime   = 8 * time.Second
	idleInterval = time.Minute
	// stopTolerance is how long a unit may be inactive between a stop and a start.
	stopTolerance = 3 * time.Second
	// A restart loop has at least loopRestarts automatic restarts, each within loopGap of the previous one.
	loopRestarts = 3
	loopGap      = time.Minute
)

// watchUnits reports the units of this host. It does nothing unless the agent itself runs in its unit.
func watchUnits(ctx context.Context, env feature.Env) error {
	_, err := os.Stat("/run/systemd/system") // see sd_booted(3)
	inUnit := err == nil && env.Settings().Config.Pgha.Etcd.ManagedBy == config.ManagedByService
	var modified, changed, queried time.Time
	var problems []problem.Problem
	history := units{}
	for range env.Every(ctx, feature.TickInterval, func() bool { return inUnit }) {
		if dir, err := os.Stat(unitsDir); err == nil && !dir.ModTime().Equal(modified) {
			modified, changed = dir.ModTime(), time.Now()
		}
		looping := slices.ContainsFunc(problems, func(p problem.Problem) bool { return p.Code == problem.ServiceFailing })
		if looping || time.Since(changed) < settleTime || time.Since(queried) > idleInterval {
			queried = time.Now()
			problems = history.observe(parseUnits(queryUnits(ctx, env.Log)), env.Member.State().Name, queried)
			env.Problems.Set("units", problems...)
		}
	}
	return nil
}

// queryUnits returns the output of systemctl show. It is empty after a failure, such as on a host without D-Bus.
func queryUnits(ctx context.Context, log *zap.Logger) string {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	args := []string{"show", "--property=Id,ActiveState,UnitFileState,Job,NRestarts,StatusText", string(problem.Agent)}
	for service := range problem.UnitEffects {
		args = append(args, string(service))
	}
	var output strings.Builder
	command := proc.Cmd{Name: "systemctl", Path: "systemctl", Args: args, Stdout: &output}
	_, _ = proc.Runner{Log: log}.Run(ctx, command) // Run logs the error
	return output.String()
}

// properties holds those of one unit. See org.freedesktop.systemd1(5).
type properties map[string]string

// settledIn reports whether the unit is in one of states, and no start or stop is queued.
func (p properties) settledIn(states ...string) bool {
	return slices.Contains(states, p["ActiveState"]) && p["Job"] == ""
}

func parseUnits(output string) map[problem.Service]properties {
	all := map[problem.Service]properties{}
	for block := range strings.SplitSeq(output, "\n\n") {
		unit := properties{}
		for line := range strings.SplitSeq(block, "\n") {
			name, value, _ := strings.Cut(line, "=")
			unit[name] = value
		}
		all[problem.Service(strings.TrimSuffix(unit["Id"], ".service"))] = unit
	}
	return all
}

// units holds what earlier queries have shown.
type units map[problem.Service]*unit

type unit struct {
	stoppedAt time.Time // zero unless the unit is stopped although it should run
	// restarts is systemd's count of automatic restarts, of which the last inLoop have followed each other closely.
	restarts, inLoop          int
	restartedAt, failingUntil time.Time
	lastError                 string
}

// observe records the result of a query, and returns the problems of the member's host.
func (us units) observe(current map[problem.Service]properties, member string, now time.Time) (all []problem.Problem) {
	if !current[problem.Agent].settledIn("active", "reloading") {
		return nil // the host may be booting or shutting down
	}
	for _, service := range slices.Sorted(maps.Keys(problem.UnitEffects)) {
		u := cmp.Or(us[service], &unit{})
		us[service] = u
		u.update(current[service], now)
		var p problem.Problem
		switch failing := now.Before(u.failingUntil); {
		case !u.stoppedAt.IsZero() && now.Sub(u.stoppedAt) > stopTolerance:
			p = stopped(service, member)
		case failing && u.lastError != "":
			p = problem.New(problem.ServiceFailing, "%s keeps failing: %s", service, u.lastError)
		case failing:
			p = problem.New(problem.ServiceFailing, "%s keeps failing", service)
		default:
			continue
		}
		if p.Code == problem.ServiceFailing {
			p = p.WithRemedy("fix the error; for details, run on %s: journalctl -u %s -n 20", member, service)
		}
		all = append(all, p.About(service, "").WithEffect(problem.UnitEffects[service], member))
	}
	return all
}

func (u *unit) update(p properties, now time.Time) {
	restarts, _ := strconv.Atoi(p["NRestarts"]) // a socket has none
	switch gap := now.Sub(u.restartedAt); {
	case restarts == u.restarts:
	case restarts < u.restarts, gap > loopGap: // a manual start resets the count
		*u = unit{restarts: restarts, inLoop: min(restarts, 1), restartedAt: now}
	default:
		u.inLoop += restarts - u.restarts
		u.restarts, u.restartedAt = restarts, now
		if u.inLoop >= loopRestarts { // the loop has ended when a process clearly outlives its predecessor
			u.failingUntil = now.Add(gap + 2*feature.TickInterval)
		}
	}
	if text, ok := strings.CutPrefix(p["StatusText"], FailedStatus); ok { // each start clears it
		u.lastError = safetext.Truncate(safetext.Line(text), 300)
	}
	// The agent's unit starts the static ones. systemd does not restart a unit in the state "failed".
	expected := p["UnitFileState"] == "enabled" || p["UnitFileState"] == "static"
	if expected && p.settledIn("inactive", "failed") {
		u.stoppedAt = cmp.Or(u.stoppedAt, now)
	} else {
		u.stoppedAt = time.Time{}
	}
}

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

// probe returns the code of the problem with this port of host, or "", and the error.
func (p port) probe(ctx context.Context, host string) (problem.Code, error) {
	dialer := net.Dialer{Timeout: probeTimeout}
	if p.request == "" {
		dialer.Control = halfOpen
	}
	conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, p.number))
	if err != nil {
		return problem.OfConnection(err, false), err
	}
	defer conn.Close() //nolint:errcheck // the result is known
	if p.request != "" {
		_ = conn.SetDeadline(time.Now().Add(probeTimeout)) // it fails only after Close
		if _, err = conn.Write([]byte(p.request)); err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
	}
	if problem.OfConnection(err, true) == problem.SlowResponse {
		return problem.SlowResponse, err
	}
	return "", nil // closing the connection is a response too
}

// works reports whether this port of host has no problem.
func (p port) works(ctx context.Context, host string) bool {
	code, _ := p.probe(ctx, host)
	return code == ""
}

// halfOpen makes a socket delay the last packet of the handshake, and close with a reset. The service then accepts no
// connection. HAProxy would pass one on to PostgreSQL, which would start a process and log an error.
func halfOpen(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(fd uintptr) { // the probe also works without these options
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0)
		_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	})
}

// streak counts how often in a row a check has had the same result.
type streak struct {
	last    []problem.Problem
	repeats int
}

// lasting returns found if at least tolerance checks before it have had the same result.
func (s *streak) lasting(found []problem.Problem, tolerance int) []problem.Problem {
	s.repeats++
	if !slices.EqualFunc(found, s.last, problem.Problem.Same) {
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
		code, err := p.probe(ctx, next.host)
		if code == "" {
			continue
		}
		works := func(other peer) bool { return p.works(ctx, other.host) }
		switch agent, _ := (port{number: next.agentPort}).probe(ctx, next.host); {
		case agent == problem.PortClosed, agent == problem.ConnectionFailed:
			return nil // the whole host is unreachable
		case code == problem.SlowResponse, slices.ContainsFunc(peers[1:], works): // pooler.env may set other ports
			return []problem.Problem{problem.Unavailable(code, err, service, next.name, p.number)}
		}
	}
	return nil
}

func checkVIP(ctx context.Context, env feature.Env) []problem.Problem {
	address := env.Settings().Dynamic.Clients.VIP
	// If this host cannot hold the address, that problem is the more specific one.
	explained := slices.ContainsFunc(env.Status().Loop.Problems, func(p problem.Problem) bool {
		return p.Peer == "" && (p.Service == problem.VIP || p.Service == problem.Proxy)
	})
	if explained || (port{number: healthPort}).works(ctx, address) {
		return nil
	}
	return []problem.Problem{
		Codes().New(VIPUnreachable, "the virtual IP address %s does not respond on port %s", address, healthPort).
			WithRemedy("to see whether a host holds it, run on each: journalctl -u pgha-vip -n 20"),
	}
}
