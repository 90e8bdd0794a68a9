// Package monitor follows what surrounds a member's server: its disks and its lag, the services beside its agent, and
// the membership of its cluster.
package monitor

import (
	"context"

	"github.com/pgha/pgha/internal/feature"
)

// Register adds the periodic checks and their metrics. discover returns the client addresses of etcd's members. It is
// nil if the consensus store is not etcd.
func Register(host *feature.Host, discover func(context.Context) ([]string, error)) {
	registerUsage(host)
	registerServices(host)
	registerMembership(host, discover)
}
