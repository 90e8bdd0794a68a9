package main

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// meter collects the measurements of the whole fleet.
type meter struct {
	idle, busy traffic
	// demotions counts the primaries that were stopped or fenced, and failovers the promotions of another member.
	demotions, failovers atomic.Int64
	// outOfFiles is set when this process could not open a connection, which is not a limit of etcd or the agents.
	outOfFiles atomic.Bool

	mu       sync.Mutex
	renewals []time.Duration
	failed   int
}

// traffic counts what the clusters of one kind exchange with etcd.
type traffic struct {
	keepAlives, reads, writes, updates atomic.Int64
	// written counts the bytes of keys and values, and network the TCP payload in both directions.
	written, network atomic.Int64
}

func (g *group) traffic() *traffic {
	if g.busy {
		return &g.meter.busy
	}
	return &g.meter.idle
}

func (m *meter) renewed(took time.Duration, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.renewals = append(m.renewals, took); err != nil {
		m.failed++
	}
}

// takeRenewals returns the durations of all attempts to renew a lease since the last call, and how many failed.
func (m *meter) takeRenewals() (all []time.Duration, failed int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	all, failed, m.renewals, m.failed = m.renewals, m.failed, nil, 0
	return all, failed
}

// meteredStore adapts a dcs.Store to member.Store, and measures the requests of one member.
type meteredStore struct {
	dcs.Store
	n *node
	// renewing is the start of a leader's renewal, which ends with the read of the leader key.
	renewing atomic.Int64
}

func (s *meteredStore) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	s.n.g.traffic().keepAlives.Add(1)
	began := s.n.runtime.Now()
	response, err := s.Store.KeepAlive(ctx, id)
	if own, _ := s.n.LeaderLease(); err == nil && own.Held() {
		s.renewing.Store(int64(began))
	} else {
		s.n.g.meter.renewed(s.n.runtime.Now()-began, err)
	}
	return response, err
}

func (s *meteredStore) Prove(ctx context.Context) (dcs.Proof, error) {
	s.n.g.traffic().reads.Add(1)
	proof, err := s.Store.Prove(ctx)
	if began := s.renewing.Swap(0); began != 0 {
		s.n.g.meter.renewed(s.n.runtime.Now()-time.Duration(began), err)
	}
	return proof, err
}

func (s *meteredStore) Load(ctx context.Context) (election.Cluster, error) {
	s.n.g.traffic().reads.Add(1)
	snapshot, err := s.Store.Load(ctx)
	return dcs.Decode(snapshot), err
}

func (s *meteredStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	t := s.n.g.traffic()
	t.writes.Add(1)
	for _, op := range txn.Then {
		t.written.Add(int64(len(s.n.g.basePath()) + 1 + len(op.Key) + len(op.Value)))
	}
	return s.Store.Apply(ctx, txn)
}

func (*meteredStore) WhyNot(context.Context, dcs.Txn) error {
	return errors.New("keys in etcd changed concurrently")
}

func (g *group) basePath() string { return "/service/" + g.name }

// dial opens a connection to etcd whose bytes are counted.
func (g *group) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if errors.Is(err, syscall.EMFILE) {
		g.meter.outOfFiles.Store(true)
	}
	if err != nil {
		return nil, err
	}
	return meteredConn{conn, &g.traffic().network}, nil
}

type meteredConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.bytes.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.bytes.Add(int64(n))
	return n, err
}
