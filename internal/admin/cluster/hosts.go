package cluster

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Reach is the result of a request or of a TCP connection. The zero value means that none was made.
type Reach uint8

// The results.
const (
	Reached  Reach = iota + 1
	Rejected       // either side has rejected a certificate or the login
	Refused        // the host is up, and refuses connections to the port
	Failed         // with an error that no other result describes
	TimedOut       // or the host is unreachable, or its name is unknown
)

// Host is a machine or a pod that runs a member, a server of etcd, or both.
type Host struct {
	// Name is that of the member, or else the name or the address of the etcd server.
	Name string
	// APIURL is the URL of the agent. Agent and Postgres are addresses with a port. Each is empty if unknown.
	APIURL, Agent, Postgres string
	Etcd                    *dcs.StoreMember

	address  string // without a port
	etcdOnly bool
	missing  *MissingMember
}

// Hosts returns the hosts of the registered and the missing members, followed by those that run only etcd.
func (o Observation) Hosts() []*Host { return newDiagnosis(o).hosts }

func (d *diagnosis) findHosts() {
	for _, m := range d.State.Members {
		h := newHost(m.Name, m.APIURL)
		// A client need not have access to a separate network for PostgreSQL.
		if address, port := m.HostPort(); address == h.address && port != "" && m.State == election.StateRunning {
			h.Postgres = net.JoinHostPort(address, port)
		}
		d.hosts = append(d.hosts, h)
	}
	for _, m := range d.view.Missing {
		h := newHost(m.Name, m.apiURL)
		h.missing = &m
		d.hosts = append(d.hosts, h)
	}
	// A store that was read has a majority. If this client reaches none, it has no direct access to the servers, as
	// behind a load balancer. The agents then report those that fail.
	if !d.State.WithoutStore() && d.deployment != api.DeployedByInit && d.majorityLost() {
		return
	}
	for i, e := range d.Etcd {
		address, _, _ := net.SplitHostPort(cmp.Or(e.Endpoint, e.PeerEndpoint)) // the first is unknown until it starts
		h := cmp.Or(d.host(e.Name), d.host(address))
		if h == nil || h.Etcd != nil {
			h = &Host{Name: cmp.Or(e.Name, strings.TrimSuffix(e.Endpoint, ":2379"), address)}
			h.etcdOnly = d.deployment != api.DeployedByInit || IsWitness(e.Name)
			d.hosts = append(d.hosts, h)
		}
		h.Etcd = &d.Etcd[i]
		h.address = cmp.Or(h.address, address)
	}
}

func newHost(name, apiURL string) *Host {
	h := &Host{Name: name, APIURL: apiURL}
	if u, err := url.Parse(apiURL); err == nil && u.Port() != "" {
		h.Agent = u.Host
		h.address = u.Hostname()
	}
	return h
}

// host returns the host with the given name, address or etcd endpoint, or nil if that identifies no single host.
func (d *diagnosis) host(id string) *Host {
	var atAddress []*Host
	for _, h := range d.hosts {
		// Of a missing member, only the name of its slot may be known.
		if h.Name == id || h.missing != nil && SameMember(h.Name)(id) {
			return h
		}
		if h.address == id || h.Etcd != nil && h.Etcd.Endpoint == id {
			atAddress = append(atAddress, h)
		}
	}
	if id == "" || len(atAddress) != 1 {
		return nil
	}
	return atAddress[0]
}

// hostOf returns the host that p concerns, or nil.
func (d *diagnosis) hostOf(p Problem) *Host { return d.host(cmp.Or(p.Peer, p.Member)) }

// down reports whether h has neither accepted nor refused any connection.
func (d *diagnosis) down(h *Host) bool {
	results := []Reach{d.report(h.Name).Reach, d.Ports[h.Agent], d.Ports[h.Postgres]}
	if h.Etcd != nil {
		if h.Etcd.Healthy {
			return false
		}
		results = append(results, d.Ports[h.Etcd.Endpoint])
	}
	results = slices.DeleteFunc(results, func(r Reach) bool { return r == 0 })
	return len(results) > 0 && slices.Min(results) == TimedOut
}

// inHosts adds the problems that this client's own requests and connections have found.
func (d *diagnosis) inHosts() {
	noAgent := d.reachesNoAgent()
	if noAgent {
		d.add("", problem.New(problem.AgentsUnreachable,
			"could not reach any agent from this host, so this status comes from the consensus store alone: %s",
			d.Reports[0].Error).WithRemedy("run this command on a member; if this host is one, "+checkListen, "each"))
	}
	for _, h := range d.hosts {
		switch {
		case noAgent:
			d.inEtcd(h)
		case d.down(h):
			d.addProbed(h, "", problem.New(problem.HostDown, ""))
		default:
			d.inAgent(h)
			d.inEtcd(h)
			d.inPostgres(h)
		}
	}
	for i, m := range d.view.Members {
		if d.report(m.Name).Reach >= Refused && !noAgent && !d.wrongAddress(m.Name) && !d.runsButRefuses(m.Name) {
			d.view.Members[i].NotResponding = true
			d.view.Members[i].State = "not responding"
		}
	}
}

// reachesNoAgent reports whether no agent's port is open although the leader renews its lease. The cause is then
// probably on the side of the client.
func (d *diagnosis) reachesNoAgent() bool {
	return len(d.Reports) > 0 && !d.view.FromAgents && d.view.Leader != "" && d.leaseRenewed() &&
		!slices.ContainsFunc(d.Reports, func(r Report) bool { return r.Reach < Refused || r.Misdirected }) &&
		!slices.ContainsFunc(d.hosts, func(h *Host) bool { return d.Ports[h.Agent] == Reached })
}

// wrongAddress reports whether a running member has published the address of another agent. If it is not running, its
// address has merely been reassigned, as is usual for pods.
func (d *diagnosis) wrongAddress(member string) bool {
	_, registered := d.State.Find(member)
	running := registered && (member != d.view.Leader || d.leaseRenewed())
	return d.report(member).Misdirected && running && d.deployment != api.DeployedOnKubernetes
}

// runsButRefuses reports whether a member renews its lease although its published address refuses connections.
func (d *diagnosis) runsButRefuses(member string) bool {
	r := d.report(member)
	renews, _ := d.renewsLease(member)
	return renews && r.Reach == Refused && !r.StandIn && !r.Misdirected && d.deployment != api.DeployedOnKubernetes
}

// checkListen is the format of the remedy for an agent that runs, but refuses connections.
const checkListen = "compare restapi.listen with restapi.connect_address on %s, and check the firewalls"

func (d *diagnosis) addProbed(h *Host, service problem.Service, p problem.Problem) {
	found := Problem{Problem: p.About(service, ""), Member: h.Name, probed: true, named: p.Code != problem.LoginFailed}
	if p.Code == problem.ServiceStopped {
		found.observed = d.observedOf(h, service)
	}
	if isOutage(found) {
		found.Members = []string{h.Name}
		d.describeOutage(&found, nil)
	}
	d.view.Problems = append(d.view.Problems, found)
}

// observedOf returns Problem.observed for a service that this client has not found. A refused connection does not prove
// a stop, because a wrong address or a firewall has the same effect. For an agent, its stand-in or its lease does.
func (d *diagnosis) observedOf(h *Host, service problem.Service) string {
	const refuses = "refuses connections"
	if service != problem.Agent {
		return refuses
	}
	r := d.report(h.Name)
	m, registered := d.State.Find(h.Name)
	_, leaseKnown := d.renewsLease(h.Name)
	switch {
	case r.Reach == 0 && d.Ports[h.Agent] == 0:
		return "has not registered in the consensus store"
	case r.StandIn, r.Misdirected, !registered && !d.view.FromAgents:
		return ""
	case leaseKnown && m.IsPgha(): // Patroni renews less often
		if renews, _ := d.renewsLease(h.Name); !renews {
			return ""
		}
	}
	return refuses
}

func (d *diagnosis) inAgent(h *Host) {
	const effect = "the state of %s is unknown, and a failover that needs it may be delayed"
	const unreachable = "commands cannot reach %s, and its problems are not shown"
	_, registered := d.State.Find(h.Name)
	switch r := d.report(h.Name); {
	case d.wrongAddress(h.Name):
		d.addProbed(h, "", problem.New(problem.WrongAPIAddress,
			"restapi.connect_address of %s leads to another agent: %s", h.Name, r.Error).
			WithEffect(unreachable, h.Name).WithRemedy("%s", r.Hint))
	case d.runsButRefuses(h.Name):
		d.addProbed(h, problem.Agent, problem.New(problem.PortClosed,
			"%s has just renewed its lease, but its address %s refuses connections from this host", h.Name, h.Agent).
			WithEffect(unreachable, h.Name).WithRemedy("if this persists, "+checkListen, h.Name))
	case r.Reach == Refused:
		d.addProbed(h, problem.Agent, problem.New(problem.ServiceStopped, ""))
	case r.Reach == TimedOut, r.Reach == 0 && d.Ports[h.Agent] != 0:
		d.addProbed(h, problem.Agent, d.noResponse(h, problem.Agent, h.Agent).WithEffect(effect, h.Name))
	case r.Reach == Rejected:
		d.addProbed(h, problem.Agent, problem.New(problem.LoginFailed, "could not log in to the agent: %s", r.Error).
			WithEffect("the problems that it reports are not shown").
			WithRemedy("%s", cmp.Or(r.Hint, "compare this client's certificates and passwords with the agent's")))
	case r.Reach != 0 && !r.Reachable:
		p := d.failedRequest(h, problem.Agent, r.Error).WithEffect(effect, h.Name)
		d.addProbed(h, problem.Agent, p.WithRemedy("%s", cmp.Or(r.Hint, p.Remedy)))
	case d.State.Initialize.State != election.BootstrapDone: // the agents of a new cluster are still connecting to etcd
	case r.Reach == 0 && !registered && !h.etcdOnly && h.Etcd != nil && h.Etcd.Healthy && !d.view.FromAgents:
		// The agent's address is forgotten, but a working agent would have registered in the etcd on its own host.
		d.addProbed(h, problem.Agent, problem.New(problem.ServiceStopped, ""))
	}
}

func (d *diagnosis) inEtcd(h *Host) {
	absent := func(e dcs.StoreMember) bool { return d.Ports[e.Endpoint] >= Refused }
	switch e := h.Etcd; {
	case e == nil:
	case e.Healthy && e.NoLeader && d.etcdHasLeader():
		_, port, _ := net.SplitHostPort(e.PeerEndpoint)
		d.addProbed(h, problem.Etcd, problem.New(problem.EtcdEndpointUnhealthy,
			"etcd on %s is running, but has no contact with etcd's leader", h.Name).
			WithRemedy("check that the firewalls admit port %s between %s and the other etcd members, in both "+
				"directions; if they do, %s", port, h.Name, d.readLog(h, problem.Etcd)))
	case e.Healthy:
	case e.Damaged != nil:
		d.addProbed(h, problem.Etcd, d.damagedEtcd(h))
	case e.Endpoint == "" && (e.Learner || d.report(h.Name).Reachable): // only a joining host adds a learner
		d.addProbed(h, problem.Etcd, problem.New(problem.EtcdEndpointUnhealthy,
			"etcd on %s has not finished joining the other etcd members", h.Name).
			WithRemedy("if this persists, %s", d.readLog(h, problem.Etcd)))
	case e.Endpoint == "":
		d.addProbed(h, problem.Etcd, problem.New(problem.ServiceStopped, ""))
	case e.Rejected && !absent(*e) && d.neverStarted(h) && slices.ContainsFunc(d.Etcd, absent): // it waits for them
	case d.Ports[e.Endpoint] == Reached && e.Rejected:
		d.addProbed(h, problem.Etcd, d.failedRequest(h, problem.Etcd, e.Error))
	default:
		d.addProbed(h, problem.Etcd, d.noResponse(h, problem.Etcd, e.Endpoint))
	}
}

// damagedEtcd describes an etcd member that waits until its data is moved away. It can replace itself only through a
// majority of the others. Without one, its files may be the last trace of the store's keys.
func (d *diagnosis) damagedEtcd(h *Host) problem.Problem {
	dir := h.Etcd.Damaged.DataDir
	p := problem.New(problem.EtcdDataDamaged, "the data of etcd on %s is damaged: %s", h.Name, h.Etcd.Damaged.Cause)
	move := "mv -T --backup=numbered " + safetext.ShellQuote(dir) + " " + safetext.ShellQuote(dir+".damaged")
	switch {
	case d.majorityLost():
		return p.WithRemedy(`start any other etcd members, and see "Replace a member that lost its data" in ` +
			"/usr/share/doc/pgha/docs/how-to/etcd.md")
	case d.deployment == api.DeployedOnKubernetes:
		return p.WithRemedy("to copy the data from the other members, run: kubectl exec %s -- %s", h.Name, move)
	}
	return p.WithRemedy("to copy the data from the other members, run on %s: %s", h.Name, move)
}

// inPostgres reports a closed port only if this client has access to that of another member. The port of a server that
// has been stopped may be closed by the network fence.
func (d *diagnosis) inPostgres(h *Host) {
	others := slices.ContainsFunc(d.hosts, func(o *Host) bool { return d.Ports[o.Postgres] == Reached })
	running := cmp.Or(d.report(h.Name).Status.State, election.StateRunning) == election.StateRunning
	if d.Ports[h.Postgres] == TimedOut && others && running {
		d.addProbed(h, problem.PostgreSQL, d.noResponse(h, problem.PostgreSQL, h.Postgres).
			WithEffect("proxies and standbys may be unable to connect to %s", h.Name))
	}
}

// noResponse tells apart the ways in which a service of a host that is up has not responded.
func (d *diagnosis) noResponse(h *Host, service problem.Service, address string) problem.Problem {
	name, isUnit := d.unitName(h, service)
	_, port, _ := net.SplitHostPort(address)
	switch reach := d.Ports[address]; {
	case d.PortErrors[address] != "":
		return d.failedRequest(h, service, d.PortErrors[address])
	case reach == Refused:
		return problem.New(problem.ServiceStopped, "")
	case reach == TimedOut:
		return problem.New(problem.PortClosed, "port %s (%s) of %s is unreachable from this host", port, name, h.Name).
			WithRemedy(problem.CheckFirewalls, port, h.Name)
	}
	remedy := "restart " + name
	if isUnit {
		remedy = "run on " + h.Name + ": systemctl restart " + name
	}
	return problem.New(problem.SlowResponse, "%s on %s accepts connections, but does not respond in time",
		name, h.Name).WithRemedy("check the load of %s; if it is idle, %s", h.Name, remedy)
}

// failedRequest shows an error whose cause is unknown.
func (d *diagnosis) failedRequest(h *Host, service problem.Service, err string) problem.Problem {
	name, _ := d.unitName(h, service)
	return problem.New(problem.ConnectionFailed, "could not query %s on %s: %s", name, h.Name, err).
		WithRemedy("for the service's own view, %s", d.readLog(h, service))
}

// readLog returns the step that shows the log of a service.
func (d *diagnosis) readLog(h *Host, service problem.Service) string {
	name, isUnit := d.unitName(h, service)
	switch {
	case d.deployment == api.DeployedOnKubernetes:
		return "run: kubectl logs " + h.Name
	case isUnit && service != problem.PostgreSQL:
		return "run on " + h.Name + ": journalctl -u " + name + " -n 20"
	}
	return "read the log of " + name + " on " + h.Name
}

// unitName returns what operators call a service of h, and whether that is the name of a systemd unit.
func (d *diagnosis) unitName(h *Host, service problem.Service) (name string, isUnit bool) {
	m, registered := d.State.Find(h.Name)
	switch {
	case service == problem.Agent && registered && !m.IsPgha():
		return "Patroni", false
	case service == problem.Etcd && d.deployment != api.DeployedByInit:
		return "etcd", false
	}
	return string(service), d.deployment == api.DeployedByInit || d.deployment == api.DeployedWithSystemd
}

// isOutage reports whether p means that a host or a service must be started.
func isOutage(p Problem) bool { return p.Code == problem.HostDown || p.Code == problem.ServiceStopped }

// describeOutage sets the summary and the remedy of a problem for which isOutage holds. They depend on how many hosts
// it concerns, on its symptoms and on the other incidents.
func (d *diagnosis) describeOutage(p *Problem, incidents []Problem) {
	h := cmp.Or(d.host(p.Members[0]), &Host{})
	names := english.WordSeries(p.Members, "and")
	p.named = true
	if p.Code == problem.HostDown {
		d.describeHostDown(p, h, names, incidents)
		return
	}
	name, isUnit := d.unitName(h, p.Service)
	p.Summary = fmt.Sprintf("%s %s on %s", name, cmp.Or(p.observed, "is not running"), names)
	condition := ""
	if p.observed != "" {
		condition = "if it is stopped, "
	}
	switch {
	case d.deployment == api.DeployedOnKubernetes:
		p.Remedy = describePods(p.Members)
	case isUnit && p.Service == problem.Etcd && p.probed && d.neverStarted(h) && !d.report(h.Name).Reachable:
		p.Summary = "the cluster waits for the setup of " + names
		p.Remedy = "run the pgha-agent init command that the first host printed on " + names
	case isUnit:
		p.Remedy = fmt.Sprintf("%srun on %s: systemctl start %s", condition, names, name)
	default:
		p.Remedy = fmt.Sprintf("%sstart %s on %s", condition, name, names)
	}
}

func (d *diagnosis) describeHostDown(p *Problem, h *Host, names string, incidents []Problem) {
	noun := "host"
	if d.deployment == api.DeployedOnKubernetes {
		noun = "pod"
	}
	p.Summary = fmt.Sprintf("%s %s is unreachable", noun, names)
	start, ifLost := "start the host", "; if it is lost, "
	if len(p.Members) > 1 {
		p.Summary = fmt.Sprintf("%ss %s are unreachable", noun, names)
		start, ifLost = "start the hosts", "; only if they are lost permanently, "
	} else if h.missing != nil && h.missing.Since != nil {
		missing := roughly(d.Now.Sub(*h.missing.Since)) // its key has outlived it by up to one ttl
		p.Summary = fmt.Sprintf("%s %s has been unreachable for more than %s", noun, names, missing)
	}
	if err := d.PortErrors[h.Agent]; err != "" {
		p.Summary += ": " + err
	}
	p.Remedy = start + ", or repair the network"
	alsoStopsWrites := func(other Problem) bool { return other.Code != p.Code && stopsWrites(other) }
	byInit := d.deployment == api.DeployedByInit
	switch {
	case d.deployment == api.DeployedOnKubernetes:
		p.Remedy = describePods(p.Members)
	case d.view.FromAgents:
		// A host that is up with a stopped etcd may complete the majority without a recovery.
		if byInit && d.majorityDown() {
			p.Remedy += ifLost + "run on a remaining server: pgha-agent recover"
		}
	case stopsWrites(*p) && (d.view.Pause || slices.ContainsFunc(incidents, alsoStopsWrites)):
		// The remedy of the other incident may suffice, and risks no data.
	case slices.Contains(p.Symptoms, problem.NoLeader):
		p.Remedy += ifLost + "accept the loss of commits and run: pghactl failover " + d.State.Scope
	case slices.Contains(p.Symptoms, problem.CommitsBlocked):
		p.Remedy += "; to commit without a standby until then, run: pghactl allow-unprotected " + d.State.Scope
	case d.view.Headline.Severity == problem.Critical: // a new host could not join now
	case byInit && IsWitness(h.Name):
		p.Remedy += ifLost + "run on a new one: " + joinCommand + " --witness"
	case byInit:
		p.Remedy += ifLost + "run on a new one: " + joinCommand
	case h.missing != nil:
		p.Remedy += ifLost + "run: pghactl member remove " + d.State.Scope + " " + h.Name
	}
}

func stopsWrites(incident Problem) bool {
	return slices.Contains(incident.Symptoms, problem.NoLeader) ||
		slices.Contains(incident.Symptoms, problem.CommitsBlocked)
}

func describePods(names []string) string {
	return "to see why, run: kubectl describe pod " + strings.Join(names, " ")
}

// neverStarted reports whether the etcd server of h has never been part of a working cluster.
func (d *diagnosis) neverStarted(h *Host) bool {
	hasData := func(r Report) bool { return r.Reach == Reached && r.Status.Role != "uninitialized" }
	return h.Etcd != nil && h.Etcd.Endpoint == "" || d.view.FromAgents && !slices.ContainsFunc(d.Reports, hasData)
}

// hasMajority reports whether more than half of the voters of etcd meet a condition.
func (d *diagnosis) hasMajority(condition func(*dcs.StoreMember) bool) bool {
	balance := 0
	for i := range d.Etcd {
		switch e := &d.Etcd[i]; {
		case e.Learner:
		case condition(e):
			balance++
		default:
			balance--
		}
	}
	return balance > 0
}

// majorityLost reports whether too few voters of etcd have responded to form a majority.
func (d *diagnosis) majorityLost() bool {
	return !d.hasMajority(func(e *dcs.StoreMember) bool { return e.Healthy })
}

// majorityDown reports whether the hosts that are up have too few voters of etcd to form a majority.
func (d *diagnosis) majorityDown() bool {
	return !d.hasMajority(func(e *dcs.StoreMember) bool {
		return slices.ContainsFunc(d.hosts, func(h *Host) bool { return h.Etcd == e && !d.down(h) })
	})
}

func (d *diagnosis) etcdHasLeader() bool {
	return slices.ContainsFunc(d.Etcd, func(e dcs.StoreMember) bool { return e.Leader })
}

// roughly formats a duration in its largest unit that is precise enough, such as "45s", "2m" or "3h".
func roughly(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%.0fs", max(1, d.Seconds()))
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", d/time.Minute)
	default:
		return fmt.Sprintf("%dh", d/time.Hour)
	}
}
