package daemon

import (
	"log/slog"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// An agent under PID 1 writes a byte to a pipe every HeartbeatInterval while its decision loop runs. If the heartbeats
// stop, the agent is killed and restarted, as systemd does with WatchdogSec=. PostgreSQL keeps running, and a leader
// that is back before its deadline remains the leader.

// HeartbeatInterval is how often an agent under PID 1 sends a heartbeat.
const HeartbeatInterval = time.Second

// maxMissedHeartbeats is the number of missed heartbeats after which the agent is killed. They are counted instead of
// timed, so a container that was frozen as a whole has missed none.
const maxMissedHeartbeats = 4

// heartbeats counts the heartbeats of one agent process.
type heartbeats struct {
	read  *os.File
	count atomic.Int64

	seen   int64
	missed int
}

// newHeartbeats also returns the write end of the pipe. The caller closes it after starting the agent.
func newHeartbeats() (*heartbeats, *os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	b := &heartbeats{read: r}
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

func (b *heartbeats) close() { _ = b.read.Close() }

// missing reports whether the heartbeats have stopped. Call it every HeartbeatInterval. An agent that has not sent any
// heartbeat is still starting up.
func (b *heartbeats) missing() bool {
	now := b.count.Load()
	if now != b.seen || now == 0 {
		b.seen, b.missed = now, 0
		return false
	}
	b.missed++
	return b.missed >= maxMissedHeartbeats
}

// killHung kills an unresponsive agent. SIGABRT comes first so that the agent can print its stacks.
func (k *agentSupervisor) killHung(c *child) {
	k.s.log.Error("agent is unresponsive; restarting it (PostgreSQL keeps running)", slog.Int("pid", c.pid))
	_ = unix.PidfdSendSignal(c.pidfd, syscall.SIGABRT, nil, 0)
	select {
	case <-c.exited:
	case <-time.After(stopPoll * 10):
		_ = unix.PidfdSendSignal(c.pidfd, syscall.SIGKILL, nil, 0)
	}
}
