package sim

import "time"

// queue is a 4-ary min-heap of events, ordered by time and then by scheduling order.
type queue []entry

// entry is an element of the queue. The time is stored inline because comparisons read it frequently.
type entry struct {
	at  time.Duration
	seq uint64
	ev  *event
}

func (a entry) before(b entry) bool { return a.at < b.at || a.at == b.at && a.seq < b.seq }

func (q *queue) push(n entry) {
	*q = append(*q, n)
	h := *q
	i := len(h) - 1
	for i > 0 {
		up := (i - 1) / 4
		if !n.before(h[up]) {
			break
		}
		h[i] = h[up]
		i = up
	}
	h[i] = n
}

// pop removes and returns the earliest entry.
func (q *queue) pop() entry {
	h := *q
	first, last := h[0], len(h)-1
	n := h[last]
	h[last] = entry{}
	*q = h[:last]
	i := 0
	for c := 1; c < last; c = 4*i + 1 {
		least := c
		for k := c + 1; k < min(c+4, last); k++ {
			if h[k].before(h[least]) {
				least = k
			}
		}
		if !h[least].before(n) {
			break
		}
		h[i] = h[least]
		i = least
	}
	if last > 0 {
		h[i] = n
	}
	return first
}
