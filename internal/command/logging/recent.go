package logging

import (
	"slices"
	"sync"
)

// recentBytes is how much of its log a process keeps in memory.
const recentBytes = 256 << 10

// recentLines holds the latest lines of a log. The agent cannot read them back from the journal or a container's
// output.
type recentLines struct {
	mu    sync.Mutex
	lines []string
	bytes int
}

func (r *recentLines) add(line []byte) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines, r.bytes = append(r.lines, string(line)), r.bytes+len(line)
	for r.bytes > recentBytes {
		r.lines, r.bytes = r.lines[1:], r.bytes-len(r.lines[0])
	}
}

// Recent returns the latest lines of the log, oldest first, without those that were written to Blocking.
func (l Logger) Recent() []string {
	if l.recent == nil {
		return nil
	}
	l.recent.mu.Lock()
	defer l.recent.mu.Unlock()
	return slices.Clone(l.recent.lines)
}
