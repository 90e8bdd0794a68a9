package problem

// The units besides Agent and Etcd.
const (
	Pooler     Service = "pgha-pooler"
	ReadPooler Service = "pgha-pooler-read"
	Proxy      Service = "pgha-proxy"
	VIP        Service = "pgha-vip"
)

// UnitEffects holds the consequence of each unit's failure, as a format for the name of its member.
var UnitEffects = map[Service]string{ //nolint:gosec // pgha-token.socket is the name of a unit
	Etcd:                "etcd lacks its member on %s",
	Proxy:               "clients cannot connect through %s",
	Pooler:              "clients cannot use the pooler on %s, and switchovers may be refused",
	ReadPooler:          "clients cannot use the pooler for reads on %s",
	VIP:                 "%s cannot hold the virtual IP address",
	"pgha-backup":       "backups and dumps fail on %s",
	"pgha-token.socket": "pgha-agent rotate-token fails on %s",
}

// Unavailable returns the problem for err, which has a code from OfConnection, at a port of a member's service.
// From another host, a stopped service cannot be told from a wrong address or a firewall.
func Unavailable(code Code, err error, service Service, member, port string) Problem {
	var p Problem
	effect := UnitEffects[service]
	const uncertain = "clients may be unable to connect through %s" // the network may treat them differently
	switch code {
	case ServiceStopped:
		p = New(ServiceStopped, "%s on %s refuses connections to port %s", service, member, port).
			WithRemedy("if it is stopped, run on %s: systemctl start %s", member, service)
	case PortClosed:
		p = New(PortClosed, "could not reach port %s (%s) of %s", port, service, member).
			WithRemedy("if the host is up, "+CheckFirewalls, port, member)
		effect = uncertain
	case SlowResponse:
		p = New(SlowResponse, "%s on %s accepts connections, but does not respond in time",
			service, member).
			WithRemedy("check the load of %s; if it is idle, run on %[1]s: systemctl restart %s", member, service)
	default:
		p = New(ConnectionFailed, "could not query %s on %s: %v", service, member, err).
			WithRemedy("for the service's own view, run on %s: journalctl -u %s -n 20", member, service)
		effect = uncertain
	}
	return p.About(service, member).WithEffect(effect, member)
}
