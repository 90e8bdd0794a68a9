package daemon

import (
	"log/slog"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// An agent under process 1 writes a byte into a pipe each second in which it decides (BeatEvery). One that hangs or was frozen
// does not, and is ended and started anew, as systemd does it with WatchdogSec=: PostgreSQL runs on meanwhile, and a leader that is
// back before its deadline goes on leading.

// BeatEvery is how often an agent shows that it lives.
const BeatEvery = time.Second

// beatsMissed ends an agent. They are counted, not timed: a container that was frozen as a whole has missed none.
const beatsMissed = 4

// beats are those of one life of the agent.
type beats struct {
	read  *os.File
	count atomic.Int64

	seen   int64
	missed int
}

// newBeats also returns the agent's end of the pipe, to be closed here once the agent has it.
func newBeats() (*beats, *os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	b := &beats{read: r}
	go func() {
		buf := make([]byte, 64)
		for {
			n, err := b.read.Read(buf)
			if err != nil {
				return
			}
			b.count.Add(int64(n))
		}
	}()
	return b, w, nil
}

func (b *beats) close() { _ = b.read.Close() }

// silent says, asked every BeatEvery, whether the agent has stopped showing signs of life. One that never showed any is still
// waiting for what it needs.
func (b *beats) silent() bool {
	now := b.count.Load()
	if now != b.seen || now == 0 {
		b.seen, b.missed = now, 0
		return false
	}
	b.missed++
	return b.missed >= beatsMissed
}

// endHung ends an agent that hangs. If it can, it writes first where.
func (k *keeper) endHung(c *child) {
	k.s.log.Error("the agent shows no sign of life and is started anew; PostgreSQL runs on", slog.Int("pid", c.pid))
	_ = unix.PidfdSendSignal(c.pidfd, syscall.SIGABRT, nil, 0)
	select {
	case <-c.exited:
	case <-time.After(stopPoll * 10):
		_ = unix.PidfdSendSignal(c.pidfd, syscall.SIGKILL, nil, 0)
	}
}
