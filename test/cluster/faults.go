package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Kill9 sends SIGKILL to the member's processes of the given kinds and waits for them to exit. It returns an error if
// there is no such process.
func (m *Member) Kill9(ctx context.Context, kinds Kind) error {
	if kinds == Node {
		return m.Crash(ctx)
	}
	victims, err := m.Processes(kinds)
	if err != nil {
		return err
	}
	if len(victims) == 0 {
		return fmt.Errorf("kill %s of %s: no such process", kinds, m.Name)
	}
	if err := killAll(ctx, victims); err != nil {
		return fmt.Errorf("kill %s of %s: %w", kinds, m.Name, err)
	}
	return m.reap(ctx, kinds)
}

// reap waits until the killed agent has been reaped, so that Start starts a new one.
func (m *Member) reap(ctx context.Context, kinds Kind) error {
	if kinds&Agent != 0 && m.agent.running() {
		return m.agent.wait(ctx)
	}
	return nil
}

// Crash kills all of the member's processes and waits for them to exit. They are stopped first so that none
// reacts to the death of another. Unlike with PowerCut, the kernel closes their connections and keeps unflushed data.
func (m *Member) Crash(ctx context.Context) error {
	killed, err := sweep(ctx, func() ([]Process, error) { return m.Processes(Node) })
	if err != nil {
		return fmt.Errorf("crash %s: %w", m.Name, err)
	}
	if killed == 0 {
		return fmt.Errorf("crash %s: no process was running", m.Name)
	}
	m.frozen = nil
	return m.reap(ctx, Agent)
}

// Freeze sends SIGSTOP to the member's processes of the given kinds and waits until all their threads have stopped.
// With Node it simulates a stalled host, whose kernel still acknowledges packets.
func (m *Member) Freeze(ctx context.Context, kinds Kind) error {
	if len(m.frozen) > 0 {
		return fmt.Errorf("freeze %s: already frozen", m.Name)
	}
	// The second round catches processes that were forked during the first.
	for round := range 2 {
		victims, err := m.Processes(kinds)
		if err != nil {
			return err
		}
		if round == 0 && len(victims) == 0 {
			return fmt.Errorf("freeze %s of %s: no such process", kinds, m.Name)
		}
		if err := stopAll(ctx, victims); err != nil {
			return fmt.Errorf("freeze %s of %s: %w", kinds, m.Name, err)
		}
		m.frozen = victims
	}
	return nil
}

// Thaw resumes a frozen member.
func (m *Member) Thaw(ctx context.Context) error {
	if len(m.frozen) == 0 {
		return fmt.Errorf("thaw %s: not frozen", m.Name)
	}
	if err := contAll(ctx, m.frozen); err != nil {
		return fmt.Errorf("thaw %s: %w", m.Name, err)
	}
	m.frozen = nil
	return nil
}

// ThawOnly resumes the processes of the given kinds. The others stay frozen until Thaw.
func (m *Member) ThawOnly(ctx context.Context, kinds Kind) error {
	postmaster := m.PostmasterPID()
	var some, others []Process
	for _, p := range m.frozen {
		if m.kind(p, postmaster)&kinds != 0 {
			some = append(some, p)
		} else {
			others = append(others, p)
		}
	}
	if len(some) == 0 {
		return fmt.Errorf("thaw %s of %s: no such process", kinds, m.Name)
	}
	if err := contAll(ctx, some); err != nil {
		return fmt.Errorf("thaw %s of %s: %w", kinds, m.Name, err)
	}
	m.frozen = others
	return nil
}

// Frozen reports whether every surviving process of the last Freeze is stopped.
func (m *Member) Frozen() bool {
	for _, p := range m.frozen {
		if p.Alive() && !p.Stopped() {
			return false
		}
	}
	return len(m.frozen) > 0
}

// From selects the links that a partition cuts.
type From uint8

// Kinds of partitions.
const (
	// FromEveryone drops all packets, including those of clients.
	FromEveryone From = iota
	// FromEtcd cuts only the links to etcd, including those of the member's embedded etcd.
	FromEtcd
	// FromMembers cuts only the links to other members. etcd and clients stay reachable.
	FromMembers
)

func (f From) String() string {
	return [...]string{"everyone", "etcd", "the other members"}[f]
}

// Partition silently drops packets on the selected links, and verifies that none gets through. It requires network
// namespaces.
func (m *Member) Partition(ctx context.Context, from From) error {
	if m.host == nil {
		return fmt.Errorf("partition %s: the cluster is not in network namespaces", m.Name)
	}
	var err error
	if from == FromEveryone {
		err = m.c.fabric.setPort(m.host, portDisabled)
	} else {
		err = m.dropLinks(from)
	}
	if err != nil {
		return fmt.Errorf("partition %s from %s: %w", m.Name, from, err)
	}
	return m.verifyCut(ctx, from)
}

// dropLinks cuts the links to etcd or to the other members. On hosts that run both, the port tells them apart.
func (m *Member) dropLinks(from From) error {
	var addresses, ports []string
	if from == FromEtcd {
		for _, e := range m.c.Etcd.Members {
			addresses = append(addresses, e.Address)
		}
		ports = []string{"--ports", "2379,2380"}
	} else {
		for _, other := range m.c.Others(m) {
			addresses = append(addresses, other.Address)
		}
		ports = []string{"!", "--ports", "2379,2380"}
	}
	var match []string
	if m.c.Options.Etcd == EtcdEmbedded {
		match = append([]string{"-p", "tcp", "-m", "multiport"}, ports...)
	}
	hosts := strings.Join(addresses, ",")
	return errors.Join(
		m.filter(Incoming, append([]string{"-s", hosts}, match...)...),
		m.filter(Outgoing, append([]string{"-d", hosts}, match...)...))
}

// peers returns the addresses, as host:port, on the far side of a partition.
func (m *Member) peers(from From) []string {
	var out []string
	if from != FromMembers {
		for _, e := range m.c.Etcd.Members {
			if e.Address != m.Address {
				out = append(out, e.endpoint())
			}
		}
	}
	if from != FromEtcd {
		for _, other := range m.c.Others(m) {
			out = append(out, other.API(), other.PG())
		}
	}
	return out
}

// verifyCut dials every address on the far side. Only a timeout proves the partition; even a refused connection means
// that a packet came back.
func (m *Member) verifyCut(ctx context.Context, from From) error {
	for _, address := range m.peers(from) {
		if err := m.checkUnreachable(ctx, address); err != nil {
			return fmt.Errorf("partition %s from %s is not in effect: %w", m.Name, from, err)
		}
	}
	return nil
}

const probeTimeout = 100 * time.Millisecond

func (m *Member) checkUnreachable(ctx context.Context, address string) error {
	return m.namespace().checkUnreachable(ctx, address)
}

func (n *namespace) checkUnreachable(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := n.dial(ctx, "tcp", address)
	if err == nil {
		return fmt.Errorf("connected to %s%s", address, closeNote(conn.Close()))
	}
	var timeout net.Error
	// A request for the hardware address that began before the probe can time out during it.
	if ctx.Err() != nil || errors.As(err, &timeout) && timeout.Timeout() || errors.Is(err, unix.EHOSTUNREACH) {
		return nil
	}
	return fmt.Errorf("%s responded: %w", address, err)
}

func closeNote(err error) string {
	if err != nil {
		return " (close: " + err.Error() + ")"
	}
	return ""
}

// Heal removes all partitions of the member and waits until the client namespace is reachable again.
func (m *Member) Heal(ctx context.Context) error {
	if m.host == nil {
		return fmt.Errorf("heal %s: the cluster is not in network namespaces", m.Name)
	}
	if err := m.c.fabric.setPort(m.host, portForwarding); err != nil {
		return fmt.Errorf("heal %s: %w", m.Name, err)
	}
	if err := m.host.undropAll(); err != nil {
		return fmt.Errorf("heal %s: %w", m.Name, err)
	}
	// Nothing listens on this port, but the kernel's refusal shows that packets get through.
	probe := m.c.client.address + ":1"
	state, ok := poll(ctx, verifyTimeout, func(ctx context.Context) (bool, string) {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // longer than the queue of a link that is still throttled
		defer cancel()
		_, err := m.namespace().dial(ctx, "tcp", probe)
		return errors.Is(err, unix.ECONNREFUSED), fmt.Sprintf("no refusal from %s: %v", probe, err)
	})
	if !ok {
		return fmt.Errorf("heal %s: %s", m.Name, state)
	}
	return nil
}

// Repair reverts all reversible faults: it thaws processes, heals partitions and restarts stopped processes. It does
// not wait for the cluster to become healthy.
func (c *Cluster) Repair(ctx context.Context) error {
	for _, m := range c.Members {
		if err := m.bootNetwork(ctx); err != nil {
			return err
		}
		if len(m.frozen) > 0 {
			if err := m.Thaw(ctx); err != nil {
				return err
			}
		}
		if m.host != nil {
			if err := m.Heal(ctx); err != nil {
				return err
			}
		}
	}
	if err := c.Etcd.Restore(ctx); err != nil {
		return err
	}
	for _, m := range c.Members {
		if m.Running() {
			continue
		}
		if err := m.WriteConfig(); err != nil {
			return err
		}
	}
	return c.StartAll()
}

// Kill sends SIGKILL to an etcd member and waits for it to exit.
func (e *EtcdMember) Kill(ctx context.Context) error {
	victims, err := e.processes()
	if err != nil {
		return err
	}
	if len(victims) == 0 {
		return fmt.Errorf("kill etcd member %s: not running", e.Name)
	}
	if err := killAll(ctx, victims); err != nil {
		return fmt.Errorf("kill etcd member %s: %w", e.Name, err)
	}
	e.frozen = nil
	if e.proc.running() {
		return e.proc.wait(ctx)
	}
	return nil
}

// Terminate sends SIGTERM to an etcd member without waiting. The member may delay its exit; see Runs.
func (e *EtcdMember) Terminate() error {
	found, err := e.processes()
	if err == nil && len(found) == 0 {
		err = errors.New("not running")
	}
	for _, p := range found {
		err = errors.Join(err, p.Signal(unix.SIGTERM))
	}
	if err != nil {
		return fmt.Errorf("terminate etcd member %s: %w", e.Name, err)
	}
	return nil
}

// Runs reports whether an etcd process of this member is running, regardless of what started it.
func (e *EtcdMember) Runs() (bool, error) {
	found, err := e.processes()
	return len(found) > 0, err
}

// Freeze sends SIGSTOP to an etcd member.
func (e *EtcdMember) Freeze(ctx context.Context) error {
	victims, err := e.processes()
	if err != nil {
		return err
	}
	if len(victims) == 0 {
		return fmt.Errorf("freeze etcd member %s: not running", e.Name)
	}
	e.frozen = victims
	return stopAll(ctx, victims)
}

// Thaw resumes a frozen etcd member.
func (e *EtcdMember) Thaw(ctx context.Context) error {
	defer func() { e.frozen = nil }()
	return contAll(ctx, e.frozen)
}

// KillLeader kills the etcd leader and returns it.
func (e *Etcd) KillLeader(ctx context.Context) (*EtcdMember, error) {
	leader, err := e.Leader(ctx)
	if err != nil {
		return nil, err
	}
	return leader, leader.Kill(ctx)
}

// KillMajority kills enough members, including the leader, that etcd loses quorum.
func (e *Etcd) KillMajority(ctx context.Context) ([]*EtcdMember, error) {
	victims, err := e.majorityOf(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range victims {
		if err := m.Kill(ctx); err != nil {
			return victims, err
		}
	}
	return victims, e.verifyUnavailable(ctx)
}

// FreezeMajority is like KillMajority but freezes the members, which keeps their connections open.
func (e *Etcd) FreezeMajority(ctx context.Context) ([]*EtcdMember, error) {
	victims, err := e.majorityOf(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range victims {
		if err := m.Freeze(ctx); err != nil {
			return victims, err
		}
	}
	return victims, e.verifyUnavailable(ctx)
}

func (e *Etcd) majorityOf(ctx context.Context) ([]*EtcdMember, error) {
	leader, err := e.Leader(ctx)
	if err != nil {
		return nil, err
	}
	victims := []*EtcdMember{leader}
	for _, m := range e.Members {
		if m != leader && len(victims) < len(e.Members)/2+1 {
			victims = append(victims, m)
		}
	}
	return victims, nil
}

// verifyUnavailable checks that linearizable reads fail.
func (e *Etcd) verifyUnavailable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := e.Revision(ctx); err == nil {
		return fmt.Errorf("etcd still serves reads without quorum")
	}
	return nil
}

// Restore starts killed members, thaws frozen ones, and waits until all respond.
func (e *Etcd) Restore(ctx context.Context) error {
	for _, m := range e.Members {
		if len(m.frozen) > 0 {
			if err := m.Thaw(ctx); err != nil {
				return err
			}
			continue
		}
		if err := m.Start(ctx); err != nil {
			return err
		}
	}
	for _, m := range e.Members {
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}
