package daemon

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// killer implements the kill procedure (docs/development/proofs.md, hazard 7). The fencer and the backup fencer each have
// one, and running both is harmless.
type killer struct {
	scan *scanner
	sh   *shared
	// group is the server's cgroup, if it has one.
	group groupFDs
	// spareNew exempts a live postmaster and its descendants. It is set only after the watched postmaster has exited.
	spareNew bool
	// lingering lists the stuck processes found in the last round.
	lingering []int
	one       [1]byte
	buf       [256]byte
}

func newKiller(sh *shared) (*killer, error) {
	scan, err := newScanner(sh)
	if err != nil {
		return nil, err
	}
	return &killer{scan: scan, sh: sh, group: noGroup(), lingering: make([]int, 0, 64), one: [1]byte{'1'}}, nil
}

// killRound runs one round, in an order that lets no process escape. If there is a cgroup, the kernel kills it in one
// step. Then the postmaster is stopped so that it cannot fork, its children are stopped, and every process found is
// killed. The postmaster is killed last, because its death would reparent the children. postmaster is a pidfd or -1.
// killRound returns the number of processes that can still run.
func (k *killer) killRound(postmaster, round int) int {
	if k.group.kill >= 0 {
		_, _ = unix.Write(k.group.kill, k.one[:])
	}
	last := 0
	if round == 0 && postmaster >= 0 && unix.PidfdSendSignal(postmaster, unix.SIGSTOP, nil, 0) == nil {
		last = int(k.sh.postmaster.Load())
		k.scan.proc.stopChildren(last)
	}
	alive := k.killFound(last)
	if postmaster >= 0 {
		_ = unix.PidfdSendSignal(postmaster, unix.SIGKILL, nil, 0)
	}
	return alive + k.count(round)
}

// killFound kills the processes that a scan finds, except last, which the caller kills by pidfd. It returns the number
// of live processes that are not tracked as victims.
func (k *killer) killFound(last int) int {
	k.scan.dropExited()
	found, err := k.scan.scan()
	if err != nil {
		// Without /proc nothing is proven, so report a live process and retry.
		return 1
	}
	alive := 0
	for _, p := range found {
		switch {
		case p.pid == last:
			alive++
		case k.scan.isVictim(p.pid):
		case k.spareNew && k.scan.hasPostmaster(p.pid):
		case k.scan.kill(p):
			if !k.scan.isVictim(p.pid) {
				alive++ // already gone, or the victim list is full; the next scan decides
			}
		case k.scan.runsServerProgram(p.pid):
			alive++
		}
		// A process that cannot be killed and does not run the server's executable belongs to another user who is
		// working in the data directory. It cannot acknowledge commits.
	}
	return alive
}

// stuckAfter is the number of rounds (slightly more than 0.1 s) after which a victim in uninterruptible sleep counts as
// stuck. Many processes pass through that state briefly while they exit, and waiting for them saves the agent a
// rejected start.
const stuckAfter = 40

// count returns the number of victims that are neither dead nor stuck.
func (k *killer) count(round int) int {
	alive := 0
	if round < stuckAfter && k.group.populated(k.buf[:]) {
		alive++ // exiting, and possibly no longer visible by its working directory
	}
	k.lingering = k.lingering[:0]
	for _, v := range k.scan.victims {
		switch {
		case exited(v.pidfd, 0):
		case round >= stuckAfter && k.scan.stuck(v.pid):
			if len(k.lingering) < cap(k.lingering) {
				k.lingering = append(k.lingering, v.pid)
			}
		default:
			alive++
		}
	}
	return alive
}

// killAll repeats killRound until two consecutive rounds find no live process. It calls afterRound after each round.
func (k *killer) killAll(postmaster int, afterRound func()) {
	empty := 0
	for round := 0; ; round++ {
		began, spared := fencer.Now(), k.spareNew
		if k.killRound(postmaster, round) == 0 {
			empty++
		} else {
			empty = 0
		}
		if afterRound != nil {
			afterRound()
		}
		if spared && !k.spareNew {
			empty = 0 // the rounds so far may have skipped a server
		}
		if empty == 2 {
			k.scan.release()
			return
		}
		// A killed process needs CPU time to exit. On a single CPU, this thread's priority would starve it.
		sys.Sleep(max(roundDelay(round), fencer.Now()-began))
	}
}

// roundDelay grows from 0.5 ms, because most servers exit within milliseconds, to 50 ms, because a hung disk can take
// minutes.
func roundDelay(round int) time.Duration {
	switch {
	case round < 20:
		return 500 * time.Microsecond
	case round < 60:
		return 5 * time.Millisecond
	default:
		return 50 * time.Millisecond
	}
}
