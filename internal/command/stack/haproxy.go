package stack

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/hostfile"
)

// Routes holds the ports on which a proxy leads to the cluster.
type Routes struct {
	Primary, Replicas []int
	// Bound has those and all its other ports.
	Bound []int
}

// Any reports whether the proxy serves the cluster.
func (r Routes) Any() bool { return len(r.Primary)+len(r.Replicas) > 0 }

// Extra returns the ports that pgha's proxy lacks by default.
func (r Routes) Extra() (primary, replicas []int) {
	other := func(ports []int, own int) []int {
		return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(ports))), func(p int) bool { return p == own })
	}
	return other(r.Primary, hostfile.PrimaryPort), other(r.Replicas, hostfile.ReplicaPort)
}

// proxySection is a section "listen", "frontend" or "backend".
type proxySection struct {
	kind, name string
	lines      [][]string
}

// find returns the arguments of each line that begins with the keywords.
func (s proxySection) find(keywords ...string) (found [][]string) {
	for _, words := range s.lines {
		if len(words) >= len(keywords) && slices.Equal(words[:len(keywords)], keywords) {
			found = append(found, words[len(keywords):])
		}
	}
	return found
}

// binds returns the addresses on which the section listens.
func (s proxySection) binds() (addresses []string) {
	for _, args := range s.find("bind") {
		if len(args) > 0 {
			addresses = append(addresses, strings.Split(args[0], ",")...)
		}
	}
	return addresses
}

func parseHAProxy(text string) (sections []proxySection) {
	var defaults [][]string
	current := proxySection{}
	finish := func() {
		switch current.kind {
		case "defaults":
			defaults = current.lines
		case "listen", "frontend", "backend":
			current.lines = slices.Concat(defaults, current.lines)
			sections = append(sections, current)
		}
	}
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		switch words[0] {
		case "global", "defaults", "listen", "frontend", "backend", "resolvers", "userlist", "peers", "mailers", "program":
			finish()
			current = proxySection{kind: words[0], name: strings.Join(words[1:min(len(words), 2)], "")}
		default:
			current.lines = append(current.lines, words)
		}
	}
	finish()
	return sections
}

// TranslateHAProxy returns the routes in HAProxy's configuration to the servers of the cluster, which listen on port of
// hosts. hosts has both the names and the addresses of the members.
func TranslateHAProxy(text string, hosts []string, port int, f *Findings) (r Routes) {
	sections := parseHAProxy(text)
	var foreign []string
	for _, front := range sections {
		if front.kind == "backend" {
			continue
		}
		for _, address := range front.binds() {
			_, number := splitAddress(address)
			r.Bound = append(r.Bound, number)
		}
		back := backendOf(front, sections)
		servers := back.find("server")
		switch {
		case len(servers)+len(back.find("server-template"))+len(front.find("use_backend")) == 0:
			f.Note(Dropped, "HAProxy's section %q, which has no servers. The metrics are on 127.0.0.1:7000.", front.name)
		case len(servers) == 0 || slices.ContainsFunc(servers, func(s []string) bool { return !isAt(s, hosts) }):
			foreign = append(foreign, front.name)
		default:
			r.add(front, back, port, f)
		}
	}
	if !r.Any() {
		return r
	}
	for _, name := range foreign {
		f.Block("move that section to another HAProxy; if it leads to this cluster, list the members by their addresses",
			"HAProxy's section %q has servers that are not members, and would stop with HAProxy", name)
	}
	return r
}

func backendOf(front proxySection, sections []proxySection) proxySection {
	for _, args := range slices.Backward(front.find("default_backend")) {
		for _, s := range sections {
			if s.kind != "frontend" && slices.Equal(args, []string{s.name}) {
				return s
			}
		}
	}
	return front
}

// splitAddress splits an address of HAProxy, in which an IPv6 address needs no brackets. port is zero if it is no number.
func splitAddress(address string) (host string, port int) {
	i := strings.LastIndex(address, ":")
	port, _ = strconv.Atoi(address[i+1:])
	return strings.Trim(address[:max(i, 0)], "[]"), port
}

// isAt reports whether the arguments of a line "server" name one of hosts.
func isAt(server, hosts []string) bool {
	if len(server) < 2 {
		return false
	}
	host, _ := splitAddress(server[1])
	return slices.Contains(hosts, host)
}

// checkedPath returns the path of a backend's health check, without the slash and the query.
func checkedPath(back proxySection) (path string, ok bool) {
	for _, args := range back.find("option", "httpchk") { // [[METHOD] URI [VERSION]]
		path, ok = "", true
		if len(args) > 0 {
			path = args[min(1, len(args)-1)]
		}
	}
	for _, args := range back.find("http-check", "send") {
		if i := slices.Index(args, "uri"); i >= 0 && i+1 < len(args) {
			path = args[i+1]
		}
	}
	path, _, _ = strings.Cut(strings.Trim(path, `"/`), "?")
	return path, ok
}

func (r *Routes) add(front, back proxySection, port int, f *Findings) {
	path, checked := checkedPath(back)
	ports, own, target := &r.Primary, hostfile.PrimaryPort, "the primary"
	switch {
	case checked && slices.Contains([]string{"", "master", "primary", "leader", "read-write"}, path):
	case checked && path == "replica":
		ports, own, target = &r.Replicas, hostfile.ReplicaPort, "the standbys"
	default:
		f.Block("move its clients to the route to the primary or to the standbys, and remove the section",
			"HAProxy's section %q checks neither /primary nor /replica, which are the routes of pgha's proxy", front.name)
		return
	}
	checkForwarding(front, back, port, f)
	for _, address := range front.binds() {
		if number := checkBind(front.name, address, own, f); number != 0 {
			*ports = append(*ports, number)
			f.Note(Kept, "Port %d leads to %s.", number, target)
		}
	}
}

// checkForwarding refuses a route that does more than pass connections to PostgreSQL's port.
func checkForwarding(front, back proxySection, port int, f *Findings) {
	for _, server := range back.find("server") {
		if _, to := splitAddress(server[1]); to != port {
			f.Block("move its clients to the pooler's port 6432, or point its servers at PostgreSQL",
				"HAProxy's section %q leads to port %d, and pgha's proxy to PostgreSQL's port %d", front.name, to, port)
		}
	}
	for _, words := range slices.Concat(front.lines, back.lines) {
		if words[0] == "tcp-request" || words[0] == "use_backend" || words[0] == "use-server" {
			f.Block("restrict the clients with a firewall, and remove the rule",
				"HAProxy's section %q has a rule %q, which pgha's proxy lacks", front.name, words[0])
		}
		if words[0] == "bind" && (slices.Contains(words, "ssl") || slices.Contains(words, "accept-proxy")) {
			f.Block("let the clients connect without that option",
				"HAProxy's section %q binds with ssl or accept-proxy, which pgha's proxy lacks", front.name)
		}
	}
}

// checkBind returns the port of an address of a route whose default port is own, or zero after an obstacle.
func checkBind(section, address string, own int, f *Findings) int {
	host, port := splitAddress(address)
	ip, _ := netip.ParseAddr(host)
	switch {
	case port < 1024 || port != own && hostfile.IsReservedPort(port):
		f.Block("move its clients to port "+strconv.Itoa(own),
			"HAProxy's section %q listens on %s, which pgha's proxy cannot use for that route", section, address)
		return 0
	case ip.IsLoopback() || host == "localhost":
		f.Block("protect the port with a firewall, and bind it to all addresses",
			"HAProxy's section %q listens only on %s, and pgha's proxy on all addresses", section, address)
	case cmp.Or(host, "*") != "*" && !ip.IsUnspecified():
		f.Note(Replaced, "Port %d listens on all addresses of a host, instead of one.", port)
	}
	return port
}
