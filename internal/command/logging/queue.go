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
	// writeTimeout is how long a caller waits for its line to be written. It is far below the minimum failover timeout.
	writeTimeout = 50 * time.Millisecond
	// syncTimeout is how long a reload or an exiting process waits for the queue to drain.
	syncTimeout = time.Second
)

// logQueue protects callers, which may be renewing the lease, from an output that blocks.
//
// While the output keeps up, Write returns only after the line has been written, so a killed process loses no lines.
// Once a write times out, callers stop waiting until the queue is empty.
type logQueue struct {
	out    zapcore.WriteSyncer
	maxLen func() int
	// reportLost is called with the number of dropped lines after all queued lines have been written.
	reportLost func(lines uint64)

	mu      sync.Mutex
	pending []logWork // the first is in progress; if empty, no goroutine is running
	stalled bool
	lost    uint64
}

// logWork is a line to write or, if line is nil, a Sync of the output.
type logWork struct {
	line []byte
	done chan error
}

func newLogQueue(out zapcore.WriteSyncer, maxLen func() int, reportLost func(lines uint64)) *logQueue {
	return &logQueue{out: out, maxLen: maxLen, reportLost: reportLost}
}

// Write never returns an error, because zap would print it to standard error, which may be the blocked output. drain
// reports errors instead.
func (q *logQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	if q.stalled && len(q.pending) >= q.maxLen() {
		q.lost++
		q.mu.Unlock()
		return len(line), nil
	}
	done, stalled := q.add(bytes.Clone(line)), q.stalled
	q.mu.Unlock()
	if !stalled {
		_ = q.await(done, writeTimeout)
	}
	return len(line), nil
}

// Sync waits until all lines are written and the output is synced. It returns an error after syncTimeout.
func (q *logQueue) Sync() error {
	q.mu.Lock()
	done := q.add(nil)
	q.mu.Unlock()
	return q.await(done, syncTimeout)
}

// add enqueues a line. The caller must hold mu.
func (q *logQueue) add(line []byte) <-chan error {
	w := logWork{line, make(chan error, 1)}
	q.pending = append(q.pending, w)
	if len(q.pending) == 1 {
		go q.drain(w)
	}
	return w.done
}

func (q *logQueue) await(done <-chan error, timeout time.Duration) error {
	select {
	case err := <-done:
		return err
	case <-time.After(timeout):
		q.mu.Lock()
		defer q.mu.Unlock()
		q.stalled = len(q.pending) > 0
		return errors.New("timed out writing to the log output")
	}
}

// drain processes the queue, starting with w, until it is empty.
func (q *logQueue) drain(w logWork) {
	for more := true; more; {
		var err error
		if w.line == nil {
			err = q.out.Sync()
		} else {
			_, err = q.out.Write(w.line)
		}
		if err != nil && w.line != nil { // for example, a full disk
			fmt.Fprintf(os.Stderr, "pgha-agent: could not write to the log: %v: %s", err, w.line)
		}
		done := w.done
		w, more = q.next()
		done <- err
	}
}

// next removes the completed item from the queue and returns the following one.
func (q *logQueue) next() (w logWork, more bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if lost := q.lost; lost > 0 && len(q.pending) == 1 {
		q.lost = 0
		q.mu.Unlock()
		q.reportLost(lost) // may block like any write
		q.mu.Lock()
	}
	q.pending = q.pending[1:]
	if len(q.pending) > 0 {
		return q.pending[0], true
	}
	q.pending, q.stalled = nil, false
	return w, false
}
