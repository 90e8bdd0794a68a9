package sim

import "time"

// network connects the nodes (0 to n-1), the store (n) and a remote cluster (n+1). Links are cut per direction. A
// message on a cut link is lost, or retransmitted until the link is restored.
type network struct {
	w    *World
	cut  [][]int         // number of active cuts of each link, indexed by sender and receiver
	slow []time.Duration // extra latency for messages from or to each node
}

func newNetwork(w *World, nodes int) *network {
	n := &network{w: w, slow: make([]time.Duration, nodes+2)}
	for range nodes + 2 {
		n.cut = append(n.cut, make([]int, nodes+2))
	}
	return n
}

func (n *network) open(from, to int) bool { return n.cut[from][to] == 0 }

// both reports whether the link between a and b works in both directions.
func (n *network) both(a, b int) bool { return n.open(a, b) && n.open(b, a) }

func (n *network) delay(from, to int) time.Duration {
	e := n.w.engine
	d := e.tail(200*time.Microsecond, 10*time.Millisecond) + n.slow[from] + n.slow[to]
	if n.w.cfg.Jitter > 0 && e.chance(n.w.cfg.Jitter) {
		d += e.tail(0, 8*time.Second)
	}
	return d
}

// outcome is the result of a request as seen by the caller.
type outcome uint8

const (
	responded outcome = iota
	// refused means that the request was definitely not executed.
	refused
	// timedOutRequest means that no response arrived. The request may have been executed, or may be executed later.
	timedOutRequest
)

// retransmitTimeout is how long the kernel retransmits a message.
const retransmitTimeout = 15 * time.Second

// send delivers a message after d. On a cut link the message is lost or retransmitted.
func (n *network) send(d time.Duration, from, to int, timeout time.Duration, arrive func()) {
	n.w.after(d, func() {
		switch {
		case n.open(from, to):
			if n.w.cfg.Loss == 0 || !n.w.chance(n.w.cfg.Loss) {
				arrive()
			}
		case timeout > 0 && !n.w.chance(0.2):
			again := n.w.between(200*time.Millisecond, 2*time.Second)
			n.send(again, from, to, timeout-again, arrive)
		}
	})
}

// request sends a request and waits for its outcome. serve runs at the destination and may never respond. The caller
// may use the results of serve only if the outcome is responded.
func (n *network) request(t *task, to int, timeout time.Duration, serve func(respond func(outcome))) outcome {
	from, gen, result := t.n.index, t.gen, timedOutRequest
	n.send(n.delay(from, to), from, to, retransmitTimeout, func() {
		serve(func(o outcome) {
			n.send(n.delay(to, from), to, from, retransmitTimeout, func() {
				if !t.done && t.gen == gen {
					result = o
					t.fire(gen, false)
				}
			})
		})
	})
	if !t.sleep(timeout) {
		return timedOutRequest
	}
	return result
}

// sever cuts a link in one direction and returns a function that restores it.
func (n *network) sever(from, to int) (repair func()) {
	n.cut[from][to]++
	return func() { n.cut[from][to]-- }
}

// severBoth cuts a link in both directions.
func (n *network) severBoth(a, b int) (repair func()) {
	x, y := n.sever(a, b), n.sever(b, a)
	return func() { x(); y() }
}
