package admission

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// endless is a connection on which the next byte is always available.
type endless struct {
	net.Conn
	from  string
	first byte
}

func (e endless) Read(p []byte) (int, error) { p[0] = e.first; return 1, nil }
func (endless) Write(p []byte) (int, error)  { return len(p), nil }
func (endless) Close() error                 { return nil }
func (e endless) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(e.from), 1))
}

// read returns how long the connection waited for its turn, on the fake clock.
func read(c *Conn) time.Duration {
	start := time.Now()
	_, _ = c.Read(make([]byte, 1))
	return time.Since(start)
}

// flood starts connections that each compute for cost after every read and write. stop returns how many of them ever
// computed at the same time.
func flood(l *Limiter, sources []string, first byte, cost time.Duration) (stop func() int) {
	var mu sync.Mutex
	var running sync.WaitGroup
	busy, most, stopped := 0, 0, false
	compute := func() (more bool) {
		mu.Lock()
		busy++
		most = max(most, busy)
		mu.Unlock()
		<-time.After(cost)
		mu.Lock()
		defer mu.Unlock()
		busy--
		return !stopped
	}
	for _, from := range sources {
		running.Go(func() {
			c := l.Wrap(endless{from: from, first: first})
			defer c.Close()
			for read(c); compute(); {
				_, _ = c.Write(nil)
			}
		})
	}
	return func() int {
		mu.Lock()
		stopped = true
		mu.Unlock()
		running.Wait()
		return most
	}
}

func TestLimiter_FloodDelaysOthersByOneTurn(t *testing.T) {
	one := slices.Repeat([]string{"192.0.2.9"}, 200)
	var sameNetwork []string
	for i := range 200 {
		sameNetwork = append(sameNetwork, fmt.Sprintf("2001:db8::%x", i))
	}
	const chain, request = 150 * time.Millisecond, time.Millisecond
	for name, tt := range map[string]struct {
		sources       []string
		flood, client byte
		cost, want    time.Duration
	}{
		"requests":                     {one, 'G', 'G', request, request},
		"requests from an IPv6 prefix": {sameNetwork, 'G', 'G', request, request},
		"handshakes":                   {one, HandshakeRecord, HandshakeRecord, chain, chain},
		"handshakes and a plain check": {one, HandshakeRecord, 'G', chain, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var l Limiter
				stop := flood(&l, tt.sources, tt.flood, tt.cost)
				for range 5 {
					<-time.After(tt.cost * 7 / 2)
					c := l.Wrap(endless{from: "192.0.2.1", first: tt.client})
					if waited := read(c); waited > tt.want {
						t.Errorf("the client waited %s, want at most %s", waited, tt.want)
					}
					_ = c.Close()
				}
				if most := stop(); most != 1 {
					t.Errorf("%d connections computed at the same time", most)
				}
			})
		})
	}
}

func TestLimiter_BlockedHolderLosesItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limiter
		read(l.Wrap(endless{from: "192.0.2.9", first: 'G'}))
		if waited := read(l.Wrap(endless{from: "192.0.2.1", first: 'G'})); waited != maxRequestTurn {
			t.Errorf("waited %s, want %s", waited, maxRequestTurn)
		}
	})
}

func TestConn_LaterPhasesLeaveTheHandshakeQueue(t *testing.T) {
	for name, end := range map[string]func(*Conn){
		"Established": (*Conn).Established, "Trust": (*Conn).Trust, "Close": func(c *Conn) { _ = c.Close() },
	} {
		synctest.Test(t, func(t *testing.T) {
			var l Limiter
			open := func() *Conn { return l.Wrap(endless{from: "192.0.2.9", first: HandshakeRecord}) }
			holder, waiter := open(), open()
			read(holder)
			time.AfterFunc(time.Millisecond, func() { end(waiter) })
			if waited := read(waiter); waited != time.Millisecond {
				t.Errorf("%s: the waiter was released after %s", name, waited)
			}
			end(holder)
			if waited := read(open()); waited != 0 {
				t.Errorf("%s: the holder kept its turn for %s", name, waited)
			}
		})
	}
}

// A server closes waiting connections when it has too many. Their certificate chains must not be verified out of turn.
func TestConn_ClosedWaiterGetsNoData(t *testing.T) {
	for name, transfer := range map[string]func(*Conn, []byte) (int, error){"Read": (*Conn).Read, "Write": (*Conn).Write} {
		synctest.Test(t, func(t *testing.T) {
			var l Limiter
			open := func() *Conn { return l.Wrap(endless{from: "192.0.2.9", first: HandshakeRecord}) }
			holder, waiter := open(), open()
			read(waiter)
			read(holder)
			time.AfterFunc(time.Millisecond, func() { _ = waiter.Close() })
			if n, err := transfer(waiter, make([]byte, 1)); !errors.Is(err, net.ErrClosed) || name == "Read" && n > 0 {
				t.Errorf("%s: got %d, %v", name, n, err)
			}
		})
	}
}

// descheduled loses the processor in every tenth write, as a goroutine does whose system call takes long.
type descheduled struct {
	endless
	writes int
}

func (d *descheduled) Write(p []byte) (int, error) {
	if d.writes++; d.writes%10 == 0 {
		runtime.Gosched()
	}
	return len(p), nil
}

// The agent runs Go code on one thread. Connections that only ever run between another's turns would never queue.
func TestLimiter_FloodQueuesOnOneThread(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		const connections, rounds = 200, 100
		var l Limiter
		var requests atomic.Int64
		var stopped atomic.Bool
		var running sync.WaitGroup
		for range connections {
			running.Go(func() {
				c := l.Wrap(&descheduled{endless: endless{from: "192.0.2.9", first: 'G'}})
				defer c.Close()
				for read(c); !stopped.Load(); requests.Add(1) {
					_, _ = c.Write(nil)
				}
			})
		}
		for range rounds {
			runtime.Gosched()
		}
		stopped.Store(true)
		if each := requests.Load() / rounds; each > connections/10 {
			t.Errorf("other work waited for %d requests at each step", each)
		}
		running.Wait()
	})
}
