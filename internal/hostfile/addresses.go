package hostfile

import (
	"maps"
	"net"
	"slices"
	"strconv"
)

// The ports of a host. Only that of PostgreSQL can be chosen.
const (
	DefaultPort    = 5432
	RESTPort       = 8008
	EtcdClientPort = 2379
	EtcdPeerPort   = 2380
	PrimaryPort    = 5000 // of the proxy, like the next two
	ReplicaPort    = 5001
	HealthPort     = 5002
	WritePort      = 6432 // of the poolers
	ReadPort       = 6433
	// MigrationPort is not among Ports, because only a migration uses it.
	MigrationPort = 8009
)

// Ports returns all fixed ports of a host by name. Those without a constant listen only on loopback, except backup.
func Ports() map[string]int {
	return map[string]int{
		"rest": RESTPort, "etcdClient": EtcdClientPort, "etcdPeer": EtcdPeerPort, "backup": 8432,
		"primary": PrimaryPort, "replica": ReplicaPort, "health": HealthPort,
		"pooledPrimary": 5003, "pooledReplica": 5004, "proxyMetrics": 7000,
		"write": WritePort, "read": ReadPort, "writeMetrics": 9127, "readMetrics": 9128,
	}
}

func reservedPorts() []int { return slices.Sorted(maps.Values(Ports())) }

// IsReservedPort reports whether a port is one of Ports.
func IsReservedPort(port int) bool { return slices.Contains(reservedPorts(), port) }

// HostPort is net.JoinHostPort for a numeric port.
func HostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

// Endpoints returns HostPort of each host.
func Endpoints(hosts []string, port int) []string {
	list := make([]string, len(hosts))
	for i, host := range hosts {
		list[i] = HostPort(host, port)
	}
	return list
}

// HostOf returns the host of an address of the form host:port, or "" for any other text.
func HostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // empty for a member that never started
	return host
}
