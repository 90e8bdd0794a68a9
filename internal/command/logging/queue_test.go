package logging

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap/zapcore"
)

// pipe is an output that blocks until read is closed.
type pipe struct {
	read  chan struct{}
	lines []string
}

func (p *pipe) Write(line []byte) (int, error) {
	<-p.read
	p.lines = append(p.lines, string(line))
	return len(line), nil
}

// Regression test: an unread container output used to stall the agent's decision loop.
func TestQueue_BlockedOutputDoesNotBlockWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &pipe{read: make(chan struct{})}
		q := newLogQueue(zapcore.AddSync(out), func() int { return 3 },
			func(lines uint64) { fmt.Fprintf(out, "%d lost", lines) })
		start := time.Now()
		for i := range 10 {
			fmt.Fprint(q, i)
		}
		if took := time.Since(start); took != writeTimeout {
			t.Errorf("ten lines took %s, want %s (only the first one waits)", took, writeTimeout)
		}
		if err := q.Sync(); err == nil {
			t.Error("Sync succeeded although the output is blocked")
		}
		close(out.read)
		synctest.Wait()
		fmt.Fprint(q, "next") // written synchronously again
		if want := []string{"0", "1", "2", "7 lost", "next"}; !slices.Equal(out.lines, want) {
			t.Errorf("got %q, want %q", out.lines, want)
		}
	})
}
