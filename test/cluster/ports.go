package cluster

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
)

// Ports are chosen below the ephemeral range, so that no outgoing connection can occupy them.
const (
	firstPort = 10000
	lastPort  = 32000
)

// ports allocates listening ports. It binds each once to check that it is free, and reserves it for the whole run with
// an abstract Unix socket, because a stopped member does not hold its port.
type ports struct {
	claims []net.Listener
}

func (p *ports) release() {
	for _, claim := range p.claims {
		_ = claim.Close()
	}
}

// pick returns the preferred port if it is free on address, or else a random free port.
func (p *ports) pick(address string, preferred int) (int, error) {
	if preferred != 0 && p.take(address, preferred) {
		return preferred, nil
	}
	for range 200 {
		if port := firstPort + rand.IntN(lastPort-firstPort); p.take(address, port) {
			return port, nil
		}
	}
	return 0, fmt.Errorf("no free port on %s", address)
}

func (p *ports) take(address string, port int) bool {
	where := net.JoinHostPort(address, strconv.Itoa(port))
	claim, err := net.Listen("unix", "@pgha-test-"+where) // as pgtest does
	if err != nil {
		return false
	}
	p.claims = append(p.claims, claim)
	l, err := net.Listen("tcp", where)
	if err != nil {
		return false
	}
	return l.Close() == nil
}

// randomBlock returns the first three octets of a run's loopback addresses. If two runs get the same block, pick still
// gives them different ports.
func randomBlock() string {
	return fmt.Sprintf("127.%d.%d", 1+rand.IntN(254), 1+rand.IntN(254))
}
