package sim

import "time"

// network joins the nodes (0 to n-1) with one another and with the store, whose index is n, and with a remote cluster behind it. Links
// are cut one way. What is sent on a cut link is lost, or held back by the kernel's retries until the link is whole again.
type network struct {
	w    *World
	cut  [][]int         // reasons for the link from → to to be cut
	slow []time.Duration // adds to the delay of each message from or to a node
}

func newNetwork(w *World, nodes int) *network {
	n := &network{w: w, slow: make([]time.Duration, nodes+2)}
	for range nodes + 2 {
		n.cut = append(n.cut, make([]int, nodes+2))
	}
	return n
}

func (n *network) open(from, to int) bool { return n.cut[from][to] == 0 }

// both says whether a connection between two can live.
func (n *network) both(a, b int) bool { return n.open(a, b) && n.open(b, a) }

func (n *network) delay(from, to int) time.Duration {
	e := n.w.engine
	d := e.tail(200*time.Microsecond, 10*time.Millisecond) + n.slow[from] + n.slow[to]
	if n.w.cfg.Jitter > 0 && e.chance(n.w.cfg.Jitter) {
		d += e.tail(0, 8*time.Second)
	}
	return d
}

// outcome is what a caller learns of a request.
type outcome uint8

const (
	answered outcome = iota
	// refused: it was certainly not carried out.
	refused
	// silent: no answer came. It may have been carried out, or be so later.
	silent
)

// linkPatience is how long the kernel tries to get something over a link.
const linkPatience = 15 * time.Second

// send brings something from one place to another after a time. On a cut link it is lost, or tried again.
func (n *network) send(d time.Duration, from, to int, patience time.Duration, arrive func()) {
	n.w.after(d, func() {
		switch {
		case n.open(from, to):
			if n.w.cfg.Loss == 0 || !n.w.chance(n.w.cfg.Loss) {
				arrive()
			}
		case patience > 0 && !n.w.chance(0.2):
			again := n.w.between(200*time.Millisecond, 2*time.Second)
			n.send(again, from, to, patience-again, arrive)
		}
	})
}

// request waits for an answer, and says how that went. Serve runs at the other end and answers there, or never does. Only after answered may
// the caller look at what it found.
func (n *network) request(t *task, to int, timeout time.Duration, serve func(answer func(outcome))) outcome {
	from, gen, result := t.n.index, t.gen, silent
	n.send(n.delay(from, to), from, to, linkPatience, func() {
		serve(func(o outcome) {
			n.send(n.delay(to, from), to, from, linkPatience, func() {
				if !t.done && t.gen == gen {
					result = o
					t.fire(gen, false)
				}
			})
		})
	})
	if !t.sleep(timeout) {
		return silent
	}
	return result
}

// sever cuts a link one way and gives what mends it.
func (n *network) sever(from, to int) (mend func()) {
	n.cut[from][to]++
	return func() { n.cut[from][to]-- }
}

// severBoth cuts both ways.
func (n *network) severBoth(a, b int) (mend func()) {
	x, y := n.sever(a, b), n.sever(b, a)
	return func() { x(); y() }
}
