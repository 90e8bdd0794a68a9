package sim

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// closePorts puts a firewall in front of the server of n, or sometimes of all nodes. The agents stay reachable.
func (w *World) closePorts(n *node) {
	all, established, d := w.chance(0.2), w.chance(0.5), 10*time.Second+w.faultDuration()
	for _, other := range w.nodes {
		if other == n || all {
			w.repairAfter(d, other.closePort(established))
		}
	}
}

// closePort drops the new connections to the node's server, and optionally the packets of the established ones.
func (n *node) closePort(established bool) (repair func()) {
	n.w.note(n.index, "port is closed, also for established connections: %t", established)
	counter := &n.health.closedPort
	if established {
		counter = &n.health.cutPort
	}
	*counter++
	return func() { *counter-- }
}

// connects reports whether a new connection from n reaches the server's port on o.
func (n *node) connects(o *node) bool {
	return n.w.net.both(n.index, o.index) && o.health.closedPort+o.health.cutPort == 0
}

// checkNetwork implements member.NetworkCheck.
func (s adapter) checkNetwork(ctx context.Context, m election.Member) error {
	switch o := s.w.node(m.Name); {
	case o == nil || !o.power || !s.n.connects(o):
		s.Sleep(ctx, election.NetworkCheckInterval)
		return errNot("the connection timed out")
	case !o.pg.running():
		return errNot("the connection was refused")
	}
	return nil
}
