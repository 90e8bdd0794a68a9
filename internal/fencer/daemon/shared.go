package daemon

import (
	"fmt"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// armState is the state of the deadline. It shares one atomic word with a generation counter. Renewals and the deadline
// thread synchronize on that word, and the first change wins.
type armState uint64

const (
	stateIdle armState = iota
	stateArmed
	// stateFenced means that the deadline passed and the server is being killed. The state ends only when the kill
	// procedure completes.
	stateFenced
)

// shared is the memory shared by the fencer and the backup fencer. It is backed by a memfd and never by a file: a store
// to a mapped file can wait for the disk, and a hung disk is one of the reasons why T passes.
type shared struct {
	word     atomic.Uint64 // generation<<2 | armState
	until    atomic.Int64  // T on CLOCK_BOOTTIME, ns
	untilRaw atomic.Int64  // the same instant on CLOCK_MONOTONIC_RAW as of the last renewal

	// observeOnly means that an expired deadline does not kill the server.
	observeOnly atomic.Bool

	postmaster atomic.Int64 // PID, or 0
	dataDev    atomic.Uint64
	dataIno    atomic.Uint64
	exeDev     atomic.Uint64
	exeIno     atomic.Uint64
	uid        atomic.Int64
	spare      [4]atomic.Int64 // PIDs that are never killed; see spareFencer

	// leaving is set when the fencer exits voluntarily.
	leaving atomic.Bool

	cgroupLen atomic.Int64
	cgroup    [512]byte // path of the server's cgroup; written only while no server runs
}

const (
	spareFencer = iota
	spareBackup
	spareAgent
	spareChild
)

// newShared creates the shared memory and returns the descriptor that the backup fencer inherits.
func newShared() (*shared, int, error) {
	fd, err := unix.MemfdCreate("pgha-fencer", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, -1, fmt.Errorf("could not create shared memory: %w", err)
	}
	if err := unix.Ftruncate(fd, int64(os.Getpagesize())); err != nil {
		return nil, -1, fmt.Errorf("could not create shared memory: %w", err)
	}
	sh, err := mapShared(fd)
	return sh, fd, err
}

func mapShared(fd int) (*shared, error) {
	mem, err := unix.Mmap(fd, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
	if err != nil {
		return nil, fmt.Errorf("could not map shared memory: %w", err)
	}
	return (*shared)(unsafe.Pointer(&mem[0])), nil
}

func (s *shared) state() armState { return armState(s.word.Load() & 3) }

// arm starts a new generation. The times are stored before the armed state, so a reader never sees that state with the
// times of another arm.
func (s *shared) arm(until, untilRaw time.Duration) {
	gen := s.word.Load() >> 2
	s.word.Store((gen+1)<<2 | uint64(stateIdle))
	s.untilRaw.Store(int64(untilRaw))
	s.until.Store(int64(until))
	s.word.Store((gen+1)<<2 | uint64(stateArmed))
}

// renew moves T forward. It returns false if the deadline thread has fenced the server in the meantime, in which case
// the renewal is void. Readers load until before untilRaw, so with this store order they see the old pair or a mix that
// is no later than the new pair.
func (s *shared) renew(until, untilRaw time.Duration) bool {
	word := s.word.Load()
	if armState(word&3) != stateArmed {
		return false
	}
	s.untilRaw.Store(int64(untilRaw))
	s.until.Store(int64(until))
	return s.word.Load() == word
}

// disarm ends the current generation, regardless of its state.
func (s *shared) disarm() {
	gen := s.word.Load() >> 2
	s.word.Store((gen+1)<<2 | uint64(stateIdle))
}

// fence moves the generation in word to stateFenced. It returns false if a new generation has begun or the token was
// already disarmed or fenced.
func (s *shared) fence(word uint64) bool {
	return s.word.CompareAndSwap(word, word&^3|uint64(stateFenced))
}

// expire ends the token of the generation in word without a kill. It returns false in the same cases as fence.
func (s *shared) expire(word uint64) bool {
	return s.word.CompareAndSwap(word, word&^3|uint64(stateIdle))
}

// remaining returns the time until T on the clock that has advanced further.
func (s *shared) remaining() time.Duration {
	boot := time.Duration(s.until.Load()) - fencer.Now()
	raw := time.Duration(s.untilRaw.Load()) - sys.RawNow()
	return min(boot, raw)
}

// rawDeadline converts until to CLOCK_MONOTONIC_RAW at the current offset.
func rawDeadline(until time.Duration) time.Duration {
	return until + clockOffset(sys.RawNow, fencer.Now)
}

// clockOffset returns a lower bound of raw() - boot(). If the thread is preempted between the two readings, a sample is
// too small by the length of the pause, and the server would be killed that much too early. So the largest one is used.
func clockOffset(raw, boot func() time.Duration) time.Duration {
	offset := raw() - boot()
	for range 2 {
		offset = max(offset, raw()-boot())
	}
	return offset
}

func (s *shared) setCgroup(path string) {
	s.cgroupLen.Store(0)
	if len(path) <= len(s.cgroup) {
		copy(s.cgroup[:], path)
		s.cgroupLen.Store(int64(len(path)))
	}
}

func (s *shared) cgroupPath() string {
	n := s.cgroupLen.Load()
	if n <= 0 || n > int64(len(s.cgroup)) {
		return ""
	}
	return string(s.cgroup[:n])
}
