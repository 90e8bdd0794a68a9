package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/test/cluster"
)

const (
	walSegmentSize = 16 << 20
	// emitRecord commits a WAL record of about the given size, and returns its end.
	emitRecord = "SELECT pg_logical_emit_message(true, 'soak', repeat('x', %d))"
)

// recentWAL is a range of WAL that every member has flushed, with acknowledged commits between spot and end.
type recentWAL struct {
	start, spot, end pgstate.LSN
	timeline         int
	bin              string // PostgreSQL's programs
}

func loseRest(segment *os.File, offset int64) error {
	_, err := segment.WriteAt(make([]byte, walSegmentSize-offset), offset)
	return err
}

func flipBit(file *os.File, offset int64) error {
	b := make([]byte, 1)
	if _, err := file.ReadAt(b, offset); err != nil {
		return err
	}
	_, err := file.WriteAt([]byte{b[0] ^ 1}, offset)
	return err
}

// changeFile applies a change to a file, and flushes it.
func changeFile(path string, offset int64, change func(*os.File, int64) error) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(change(file, offset), file.Sync(), file.Close())
}

// damageWALAndCutPower flips a bit in the recent WAL of one member, or erases that WAL, during a power cut of its host
// or of all hosts.
func (sc *injection) damageWALAndCutPower(ctx context.Context, m *cluster.Member, lose bool) error {
	w, err := sc.writeRecentWAL(ctx)
	if err != nil {
		return err
	}
	change, what := flipBit, "wrong bit"
	if lose {
		change, what = loseRest, "lost end"
	}
	hosts := []*cluster.Member{m}
	if sc.rng.IntN(3) > 0 {
		hosts = append(sc.s.c.Others(m), m) // the last one starts first
	}
	sc.what = fmt.Sprintf("%s, %s, hosts without power: %d", sc.role(m), what, len(hosts))
	if err := sc.cutPower(ctx, hosts...); err != nil {
		return err
	}
	return w.damage(ctx, m, change)
}

// damageWALAndCrash flips a bit in the recent WAL of one member, and makes its server run crash recovery.
func (sc *injection) damageWALAndCrash(ctx context.Context, m *cluster.Member) error {
	w, err := sc.writeRecentWAL(ctx)
	if err != nil {
		return err
	}
	sc.what = sc.role(m) + ", wrong bit, crash of a process"
	return sc.crashAfter(ctx, m, func() error { return w.damage(ctx, m, flipBit) })
}

// crashAfter calls f while the server is frozen, and then kills the checkpointer, which the postmaster survives.
func (sc *injection) crashAfter(ctx context.Context, m *cluster.Member, f func() error) error {
	sc.moves = m == sc.primary
	pid, err := m.SQLOnce(ctx, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	if err != nil {
		return err
	}
	found, err := m.Processes(cluster.Server)
	i := slices.IndexFunc(found, func(p cluster.Process) bool { return strconv.Itoa(p.PID) == pid })
	if i < 0 {
		return errors.Join(fmt.Errorf("could not find the checkpointer of %s", m.Name), err)
	}
	if err := m.Freeze(ctx, cluster.Server); err != nil {
		return err
	}
	result := f()
	sc.noteCrash(m)
	if err := errors.Join(found[i].Signal(unix.SIGKILL), m.Thaw(ctx)); err != nil {
		return err
	}
	if err := sc.s.until(ctx, sc.s.o.heal, func(context.Context) (bool, string) {
		return !found[i].Alive(), "the checkpointer still runs"
	}); err != nil {
		return err
	}
	return result
}

func (sc *injection) writeRecentWAL(ctx context.Context) (w recentWAL, err error) {
	s := sc.s
	emit := func(lsn *pgstate.LSN, size int) error {
		text, err := sc.primary.SQLOnce(ctx, fmt.Sprintf(emitRecord, size))
		if err == nil {
			*lsn, err = pgstate.ParseLSN(text)
		}
		return err
	}
	if w.timeline, err = timelineOf(ctx, sc.primary); err != nil {
		return w, err
	}
	if w.bin, err = serverPrograms(ctx, sc.primary); err != nil {
		return w, err
	}
	// The last record is larger than a page, so that the server does not write the damaged page again.
	err = errors.Join(emit(&w.start, 1), emit(&w.spot, 200), s.clients.proxy.WaitAcks(ctx, 20, s.o.heal),
		emit(&w.end, 10000))
	w.spot -= 100
	for _, m := range s.c.Others(sc.primary) {
		if err == nil {
			err = s.awaitReplay(ctx, sc.primary, m)
		}
	}
	return w, err
}

// damage changes the WAL of a stopped server, and proves that crash recovery needs it and cannot read it.
func (w recentWAL) damage(ctx context.Context, m *cluster.Member, change func(*os.File, int64) error) error {
	dir := filepath.Join(m.DataDir(), "pg_wal")
	segment := fmt.Sprintf("%08X%08X%08X", w.timeline, uint64(w.spot)>>32, uint32(w.spot)/walSegmentSize)
	// A backup makes a checkpoint and completes the segment. The archive would get a damaged copy, or supply a good one.
	control, err := exec.CommandContext(ctx, filepath.Join(w.bin, "pg_controldata"), m.DataDir()).Output()
	match := regexp.MustCompile(`Latest checkpoint location: +(\S+)`).FindSubmatch(control)
	if match == nil {
		return errors.Join(fmt.Errorf("could not read the checkpoint of %s", m.Name), err)
	}
	checkpoint, err := pgstate.ParseLSN(string(match[1]))
	if err != nil {
		return err
	}
	completed, _ := filepath.Glob(filepath.Join(dir, "archive_status", segment+".*")) // the pattern is valid
	if checkpoint >= w.start || len(completed) > 0 || w.start/walSegmentSize != w.end/walSegmentSize {
		return fmt.Errorf("%w: a checkpoint or a new segment followed %s", errMissed, w.start)
	}
	read := func() (string, error) {
		out, err := exec.CommandContext(ctx, filepath.Join(w.bin, "pg_waldump"), "--quiet", "--path", dir,
			"--timeline", strconv.Itoa(w.timeline), "--start", w.start.String(), "--end", w.end.String()).CombinedOutput()
		return strings.TrimSpace(string(out)), err
	}
	if out, err := read(); err != nil {
		return fmt.Errorf("the flushed WAL of %s is unreadable before the damage: %w: %s", m.Name, err, out)
	}
	if err := changeFile(filepath.Join(dir, segment), int64(w.spot%walSegmentSize), change); err != nil {
		return err
	}
	if _, err := read(); err == nil {
		return fmt.Errorf("%w: the bit at %s is padding", errMissed, w.spot)
	}
	return ctx.Err()
}
