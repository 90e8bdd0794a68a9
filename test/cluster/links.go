package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// Direction is the direction of packets relative to the member.
type Direction string

// Directions, named after the iptables chains.
const (
	Incoming Direction = "INPUT"
	Outgoing Direction = "OUTPUT"
)

// device returns the iptables option that selects the interface. Rules use it to exempt loopback traffic.
func (d Direction) device() string {
	if d == Incoming {
		return "-i"
	}
	return "-o"
}

// CutOneWay drops all packets in one direction. It verifies that the kernel has dropped a packet and that no connection
// succeeds. Heal reverts it.
func (m *Member) CutOneWay(ctx context.Context, d Direction) error {
	if err := m.filter(d); err != nil {
		return fmt.Errorf("cut %s one way: %w", m.Name, err)
	}
	if err := m.verifyCut(ctx, FromEveryone); err != nil {
		return err
	}
	return m.verifyDropped(d)
}

// CutFrom drops all packets from and to the hosts of the given host:port addresses. The port is used only for
// verification. Heal reverts it.
func (m *Member) CutFrom(ctx context.Context, addresses ...string) error {
	if m.host == nil {
		return fmt.Errorf("isolate %s: the cluster is not in network namespaces", m.Name)
	}
	for _, address := range addresses {
		ip, _, err := net.SplitHostPort(address)
		if err != nil {
			return fmt.Errorf("isolate %s: %w", m.Name, err)
		}
		if err := m.host.drop(ip); err != nil {
			return fmt.Errorf("isolate %s from %s: %w", m.Name, ip, err)
		}
		if err := m.checkUnreachable(ctx, address); err != nil {
			return fmt.Errorf("isolation of %s from %s is not in effect: %w", m.Name, ip, err)
		}
	}
	return nil
}

// DropPackets drops packets in both directions with a probability between 0 and 1, and waits until the kernel has
// dropped some. Heal reverts it.
func (m *Member) DropPackets(ctx context.Context, probability float64) error {
	p := strconv.FormatFloat(probability, 'f', 3, 64)
	for _, d := range []Direction{Incoming, Outgoing} {
		if err := m.filter(d, "-m", "statistic", "--mode", "random", "--probability", p); err != nil {
			return fmt.Errorf("drop packets of %s: %w", m.Name, err)
		}
	}
	state, ok := poll(ctx, verifyTimeout, func(ctx context.Context) (bool, string) {
		for _, address := range m.peers(FromEveryone) {
			_ = m.checkUnreachable(ctx, address) // the result does not matter; the attempt generates packets
		}
		in, out := m.verifyDropped(Incoming), m.verifyDropped(Outgoing)
		err := errors.Join(in, out)
		return err == nil, fmt.Sprint(err)
	})
	if !ok {
		return fmt.Errorf("drop packets of %s: %s", m.Name, state)
	}
	return nil
}

// CutReplication silently drops all packets from other PostgreSQL servers. Heal reverts it.
func (m *Member) CutReplication() error {
	for _, other := range m.c.Others(m) {
		ip, port, err := net.SplitHostPort(other.PG())
		if err == nil {
			err = m.filter(Incoming, "-p", "tcp", "-s", ip, "--sport", port)
		}
		if err != nil {
			return fmt.Errorf("cut the replication to %s: %w", m.Name, err)
		}
	}
	return nil
}

// Firewall selects the packets that FilterMembers drops.
type Firewall int

// Kinds of firewall.
const (
	ServerPort     Firewall = iota // all packets to PostgreSQL's port
	NewConnections                 // attempts to connect to any port
	LargePackets                   // packets above 1,400 bytes, in both directions
	RejectedPorts                  // all packets to PostgreSQL and the REST API, which get a reset in response
)

// FilterMembers drops some of the packets between this member and the other members, and verifies that. Clients are
// not affected. Heal reverts it; LargePackets needs that on all members.
func (m *Member) FilterMembers(ctx context.Context, f Firewall) (err error) {
	match := map[Firewall][]string{
		ServerPort:     {"-p", "tcp", "--dport", strconv.Itoa(m.PGPort)},
		NewConnections: {"-p", "tcp", "--syn"},
		LargePackets:   {"-m", "length", "--length", "1401:65535"},
		RejectedPorts: {
			"-p", "tcp", "-m", "multiport", "--dports", fmt.Sprintf("%d,%d", m.PGPort, m.RESTPort),
			"-j", "REJECT", "--reject-with", "tcp-reset",
		},
	}[f]
	for _, other := range m.c.Others(m) {
		err = errors.Join(err, m.filter(Incoming, append([]string{"-s", other.Address}, match...)...))
		if f == LargePackets { // on output, the kernel would report the drop to the sender
			err = errors.Join(err, other.filter(Incoming, append([]string{"-s", m.Address}, match...)...))
		}
	}
	if err != nil {
		return err
	}
	// One of these probes matches the rule. Only the counter matters.
	for _, network := range []string{"tcp", "udp"} {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		if conn, err := m.c.Others(m)[0].namespace().dial(ctx, network, m.PG()); err == nil {
			_, _ = conn.Write(make([]byte, 1450))
			_ = conn.Close()
		}
		cancel()
	}
	state, ok := poll(ctx, verifyTimeout, func(context.Context) (bool, string) {
		err := m.verifyDropped(Incoming)
		return err == nil, fmt.Sprint(err)
	})
	if !ok {
		return errors.New(state)
	}
	return nil
}

// filter adds a rule that drops the matching packets, unless match has a target of its own.
func (m *Member) filter(d Direction, match ...string) error {
	if m.host == nil {
		return fmt.Errorf("the cluster is not in network namespaces")
	}
	args := append([]string{"-w", "-A", string(d), "!", d.device(), "lo"}, match...)
	if !slices.Contains(match, "-j") {
		args = append(args, "-j", "DROP")
	}
	return m.host.ns.run("iptables", args...)
}

// verifyDropped checks in the kernel's counters that at least one packet was dropped in the direction.
func (m *Member) verifyDropped(d Direction) error {
	out, err := m.host.ns.output("iptables", "-w", "-L", string(d), "-v", "-x", "-n")
	if err != nil {
		return fmt.Errorf("packet counters of %s: %w", m.Name, err)
	}
	for line := range strings.SplitSeq(out, "\n") {
		fields := strings.Fields(line)
		if len(fields) > 3 && (fields[2] == "DROP" || fields[2] == "REJECT") && fields[0] != "0" {
			return nil
		}
	}
	return fmt.Errorf("%s of %s: no packet was dropped", d, m.Name)
}

// Throttle limits the member's outgoing bandwidth, with a queue of half a second, so that responses and WAL are delayed
// but not lost. Unthrottle reverts it; Heal does not.
func (m *Member) Throttle(bitsPerSecond int) error {
	if m.host == nil {
		return fmt.Errorf("throttle %s: the cluster is not in network namespaces", m.Name)
	}
	err := m.host.ns.run("tc", "qdisc", "add", "dev", "eth0", "root", "tbf",
		"rate", strconv.Itoa(bitsPerSecond)+"bit", "burst", "4kb", "latency", "500ms")
	if err != nil {
		return fmt.Errorf("throttle %s: %w", m.Name, err)
	}
	out, err := m.host.ns.output("tc", "qdisc", "show", "dev", "eth0")
	if err != nil || !strings.Contains(out, "tbf") {
		return fmt.Errorf("throttling of %s is not in effect: %q (error: %w)", m.Name, out, err)
	}
	return nil
}

// Unthrottle reverts Throttle.
func (m *Member) Unthrottle() error {
	if err := m.host.ns.run("tc", "qdisc", "del", "dev", "eth0", "root"); err != nil {
		return fmt.Errorf("unthrottle %s: %w", m.Name, err)
	}
	return nil
}

// Listen listens in the member's network namespace, for example for a proxy in front of the member.
func (m *Member) Listen(address string) (net.Listener, error) {
	var l net.Listener
	err := m.namespace().do(func() (err error) {
		l, err = net.Listen("tcp", address)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listen at %s on %s: %w", address, m.Name, err)
	}
	return l, nil
}

// Dial connects from the member's network namespace.
func (m *Member) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return m.localDial(ctx, network, address)
}

// Client returns an address in the client namespace that refuses connections, which shows that it is reachable. It
// returns "" on loopback.
func (c *Cluster) Client() string {
	if c.client == nil {
		return ""
	}
	return c.client.address + ":1"
}

// Connect opens a client session. The DSN can name several hosts.
func (c *Cluster) Connect(ctx context.Context, dsn string, tune func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	return c.connect(ctx, dsn, config.ConnectTimeout, tune)
}
