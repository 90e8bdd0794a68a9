package logging

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap/zapcore"
)

// pipe is an output that takes lines only once somebody reads it.
type pipe struct {
	read  chan struct{}
	lines []string
}

func (p *pipe) Write(line []byte) (int, error) {
	<-p.read
	p.lines = append(p.lines, string(line))
	return len(line), nil
}

// A container's output that nobody read once stopped the agent's decisions.
func TestALogThatNobodyReadsHoldsNobodyUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &pipe{read: make(chan struct{})}
		q := newLogQueue(zapcore.AddSync(out), func() int { return 3 }, func(lines uint64) { fmt.Fprintf(out, "%d lost", lines) })
		begun := time.Now()
		for i := range 10 {
			fmt.Fprint(q, i)
		}
		if took := time.Since(begun); took != linePatience {
			t.Errorf("ten lines took %s, want %s for the first alone", took, linePatience)
		}
		if err := q.Sync(); err == nil {
			t.Error("a Sync says that everything is written")
		}
		close(out.read)
		synctest.Wait()
		fmt.Fprint(q, "next") // is written when that returns
		if want := []string{"0", "1", "2", "7 lost", "next"}; !slices.Equal(out.lines, want) {
			t.Errorf("got %q, want %q", out.lines, want)
		}
	})
}
