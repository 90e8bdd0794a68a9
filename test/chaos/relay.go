package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// relay forwards TCP connections and can delay traffic in both directions. It is used because not every kernel has
// netem.
type relay struct {
	listener net.Listener
	dial     func(ctx context.Context) (net.Conn, error)
	delay    atomic.Int64 // time.Duration
	cancel   context.CancelFunc
	wg       sync.WaitGroup
}

func newRelay(ctx context.Context, l net.Listener, dial func(ctx context.Context) (net.Conn, error)) *relay {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r := &relay{listener: l, dial: dial, cancel: cancel}
	r.wg.Go(func() { r.accept(ctx) })
	return r
}

func (r *relay) setDelay(d time.Duration) { r.delay.Store(int64(d)) }

// close closes all connections and waits for the relay's goroutines.
func (r *relay) close() {
	r.cancel()
	_ = r.listener.Close() // nothing is buffered in a listener
	r.wg.Wait()
}

func (r *relay) accept(ctx context.Context) {
	for {
		near, err := r.listener.Accept()
		if err != nil {
			return
		}
		r.wg.Go(func() { r.serve(ctx, near) })
	}
}

func (r *relay) serve(ctx context.Context, near net.Conn) {
	defer func() { _ = near.Close() }() // all data has been forwarded, or the receiver is gone
	dctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	far, err := r.dial(dctx)
	cancel()
	if err != nil {
		return
	}
	defer func() { _ = far.Close() }()
	ctx, cancel = context.WithCancel(ctx)
	defer cancel()
	unhook := context.AfterFunc(ctx, func() { _, _ = near.Close(), far.Close() })
	defer unhook()
	var both sync.WaitGroup
	for _, way := range [][2]net.Conn{{near, far}, {far, near}} {
		both.Go(func() {
			defer cancel()
			r.pass(ctx, way[0], way[1])
		})
	}
	both.Wait()
}

// delayed is a chunk of data and the time at which it is forwarded.
type delayed struct {
	data []byte
	due  time.Time
}

// pass copies one direction until either side ends.
func (r *relay) pass(ctx context.Context, from io.Reader, to io.Writer) {
	queue := make(chan delayed, 1024)
	var writer sync.WaitGroup
	writer.Go(func() {
		for l := range queue {
			timer := time.NewTimer(time.Until(l.due))
			select {
			case <-ctx.Done():
				timer.Stop()
			case <-timer.C:
			}
			if _, err := to.Write(l.data); err != nil {
				break
			}
		}
		for range queue { // discard the rest
		}
	})
	for {
		buffer := make([]byte, 16<<10)
		n, err := from.Read(buffer)
		if n > 0 {
			queue <- delayed{buffer[:n], time.Now().Add(time.Duration(r.delay.Load()))}
		}
		if err != nil {
			break
		}
	}
	close(queue)
	writer.Wait()
}

// relayBase is the first port of the relays on each member's own loopback interface.
const relayBase = 23790

// relayAddresses returns the addresses of the relays, which the members use as etcd endpoints.
func relayAddresses(etcd int) []string {
	var out []string
	for i := range etcd {
		out = append(out, fmt.Sprintf("127.0.0.1:%d", relayBase+i))
	}
	return out
}

// startRelays starts a relay to each etcd member in the namespace of m.
func startRelays(ctx context.Context, c *cluster.Cluster, m *cluster.Member) ([]*relay, error) {
	var out []*relay
	near := relayAddresses(len(c.Etcd.Members))
	for i, far := range c.Etcd.Endpoints() {
		l, err := m.Listen(near[i])
		if err != nil {
			return out, err
		}
		out = append(out, newRelay(ctx, l, func(ctx context.Context) (net.Conn, error) {
			return m.Dial(ctx, "tcp", far)
		}))
	}
	return out, nil
}

// verifyDelay checks the round-trip time to the store through a relay. The store must respond to request with data,
// because a relay does not delay the end of a connection.
func verifyDelay(ctx context.Context, m *cluster.Member, r *relay, request string, delay time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, 2*delay+5*time.Second)
	defer cancel()
	conn, err := m.Dial(ctx, "tcp", r.listener.Addr().String())
	if err != nil {
		return fmt.Errorf("delay: %w", err)
	}
	defer func() { _ = conn.Close() }() // a probe
	begin := time.Now()
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return fmt.Errorf("delay: %w", err)
	}
	if _, err := io.WriteString(conn, request); err != nil {
		return fmt.Errorf("delay: %w", err)
	}
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("delay: no response through the relay: %w", err)
	}
	if took := time.Since(begin); took < 2*delay {
		return fmt.Errorf("delay of %s each way is not in effect: a response took %s", delay, took)
	}
	return nil
}
