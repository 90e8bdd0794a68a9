package dcstest

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
)

// Mode selects how a proxy treats traffic.
type Mode uint8

// Modes of a Proxy.
const (
	Passing           Mode = iota
	Refusing               // connections are closed, new ones too
	Hanging                // connections are accepted, but nothing is forwarded
	DroppingResponses      // requests are forwarded, responses dropped
	DroppingRequests       // requests are dropped
)

// Proxy forwards traffic between a client and a server.
type Proxy struct {
	listener net.Listener
	target   string
	wg       sync.WaitGroup

	mu    sync.Mutex
	mode  Mode
	conns map[net.Conn]bool // true for a black hole
}

// NewProxy starts a proxy on a loopback port. It stops when the test ends.
func NewProxy(t *testing.T, target string) *Proxy {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatalf("listen: %v", err)
	}
	p := &Proxy{listener: listener, target: target, conns: map[net.Conn]bool{}}
	p.wg.Go(p.accept)
	t.Cleanup(func() {
		_ = p.listener.Close()
		p.Set(Refusing)
		p.wg.Wait()
	})
	return p
}

// Addr returns the address of the proxy as host:port.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Set changes the mode. Ending a fault closes the connections whose bytes were dropped.
func (p *Proxy) Set(m Mode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if m == Refusing || m == Passing {
		for c := range p.conns {
			_ = c.Close()
		}
	}
	p.mode = m
}

// Blackhole makes the open connections drop all traffic permanently. New connections are not affected.
func (p *Proxy) Blackhole() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		p.conns[c] = true
	}
}

func (p *Proxy) modeOf(c net.Conn) Mode {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns[c] {
		return Hanging
	}
	return p.mode
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.mu.Lock()
		refused := p.mode == Refusing
		if refused {
			_ = client.Close()
		} else {
			p.conns[client] = false
		}
		p.mu.Unlock()
		if !refused {
			p.wg.Go(func() { p.serve(client) })
		}
	}
}

func (p *Proxy) serve(client net.Conn) {
	defer p.forget(client)
	server, err := (&net.Dialer{}).Dial("tcp", p.target)
	if err != nil {
		return
	}
	p.mu.Lock()
	p.conns[server] = false
	p.mu.Unlock()
	defer p.forget(server)
	p.wg.Go(func() {
		p.pump(server, client, Hanging, DroppingRequests)
		_ = server.Close()
	})
	p.pump(client, server, Hanging, DroppingResponses)
}

// pump copies until either side is closed. In the given modes it reads and discards.
func (p *Proxy) pump(to io.Writer, from net.Conn, held ...Mode) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		m := p.modeOf(from)
		if m == held[0] || m == held[1] {
			continue
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

func (p *Proxy) forget(c net.Conn) {
	_ = c.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// Proxies injects the network faults of a Harness, with one Proxy for each handle.
type Proxies struct {
	mu       sync.Mutex
	ofHandle map[dcs.Store]*Proxy
}

// Add records the proxy through which a handle connects.
func (ps *Proxies) Add(s dcs.Store, p *Proxy) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.ofHandle == nil {
		ps.ofHandle = map[dcs.Store]*Proxy{}
	}
	ps.ofHandle[s] = p
}

// Disturb sets the mode of a handle's proxy until restore is called.
func (ps *Proxies) Disturb(s dcs.Store, m Mode) (restore func()) {
	ps.mu.Lock()
	p := ps.ofHandle[s]
	ps.mu.Unlock()
	p.Set(m)
	return func() { p.Set(Passing) }
}

// Interrupt implements Harness.Interrupt.
func (ps *Proxies) Interrupt(_ *testing.T, s dcs.Store) (restore func()) {
	return ps.Disturb(s, Refusing)
}

// LoseResponse implements Harness.LoseResponse.
func (ps *Proxies) LoseResponse(_ *testing.T, s dcs.Store, done bool) (restore func()) {
	if done {
		return ps.Disturb(s, DroppingResponses)
	}
	return ps.Disturb(s, DroppingRequests)
}
