package logging

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"go.uber.org/zap/zapcore"
)

const (
	// linePatience is how long somebody waits for a line to be written. It is far below the shortest silence after which standbys replace a leader.
	linePatience = 50 * time.Millisecond
	// syncPatience is how long a reload, or the end of the process, waits for all lines.
	syncPatience = time.Second
)

// logQueue stands between a log and an output that may block. Whoever logs may be renewing the lease.
//
// While the output keeps up, a line has been written when Write returns, so a process that is killed has told all it did. When a line takes
// too long, nobody waits any more until the queue has run empty.
type logQueue struct {
	out  zapcore.WriteSyncer
	most func() int
	// tellLost is called with the number of lines that did not fit, when all others have been written.
	tellLost func(lines uint64)

	mu      sync.Mutex
	waiting []logWork // the first one is under way; empty: no goroutine runs
	stalled bool
	lost    uint64
}

// logWork is a line to write, or without one a Sync of the output.
type logWork struct {
	line []byte
	done chan error
}

func newLogQueue(out zapcore.WriteSyncer, most func() int, tellLost func(lines uint64)) *logQueue {
	return &logQueue{out: out, most: most, tellLost: tellLost}
}

// Write reports no error: zap would write that to standard error, which may be what blocks. Drain tells of it.
func (q *logQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	if q.stalled && len(q.waiting) >= q.most() {
		q.lost++
		q.mu.Unlock()
		return len(line), nil
	}
	done, stalled := q.add(bytes.Clone(line)), q.stalled
	q.mu.Unlock()
	if !stalled {
		_ = q.await(done, linePatience)
	}
	return len(line), nil
}

// Sync returns when all lines are written and the output is synced, or with an error after syncPatience.
func (q *logQueue) Sync() error {
	q.mu.Lock()
	done := q.add(nil)
	q.mu.Unlock()
	return q.await(done, syncPatience)
}

// add appends work. Callers hold the lock.
func (q *logQueue) add(line []byte) <-chan error {
	w := logWork{line, make(chan error, 1)}
	if q.waiting = append(q.waiting, w); len(q.waiting) == 1 {
		go q.drain(w)
	}
	return w.done
}

func (q *logQueue) await(done <-chan error, patience time.Duration) error {
	select {
	case err := <-done:
		return err
	case <-time.After(patience):
		q.mu.Lock()
		defer q.mu.Unlock()
		q.stalled = len(q.waiting) > 0
		return errors.New("the log's output stands still")
	}
}

// drain does the work that waits, from the first, until none is left.
func (q *logQueue) drain(w logWork) {
	for more := true; more; {
		var err error
		if w.line == nil {
			err = q.out.Sync()
		} else {
			_, err = q.out.Write(w.line)
		}
		if err != nil && w.line != nil { // a full disk, say
			fmt.Fprintf(os.Stderr, "pgha-agent: the log cannot be written: %v: %s", err, w.line)
		}
		done := w.done
		w, more = q.next()
		done <- err
	}
}

// next takes the work that is done out of the queue.
func (q *logQueue) next() (w logWork, more bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if lost := q.lost; lost > 0 && len(q.waiting) == 1 {
		q.lost = 0
		q.mu.Unlock()
		q.tellLost(lost) // it may block like any line
		q.mu.Lock()
	}
	if q.waiting = q.waiting[1:]; len(q.waiting) > 0 {
		return q.waiting[0], true
	}
	q.waiting, q.stalled = nil, false
	return w, false
}
