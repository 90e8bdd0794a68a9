package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

func diskKinds() []kind {
	return []kind{
		{name: "primary's disk full", weight: 2, alone: true, needsAll: true, begin: fillPrimary},
		{name: "standby's disk full", weight: 2, alone: true, needsAll: true, required: true, begin: fillStandby},
		{name: "disk lost", weight: 2, alone: true, needsAll: true, begin: loseDisk},
		{name: "clone, then kill", weight: 3, alone: true, needsAll: true, begin: cloneAndKill},
		{name: clockStep, weight: 3, begin: stepClock},
	}
}

// fillDisk fills a member's data volume.
func fillDisk(sc *injection, m *cluster.Member) error {
	sc.moves, sc.what = m == sc.primary, sc.role(m)
	if sc.s.o.disks {
		if sc.s.o.embedded() {
			sc.undoLater(sc.s.c.Etcd.Restore) // etcd exits if it cannot write, and its unit restarts it
		}
		if err := reserveSpace(sc, m); err != nil {
			return fmt.Errorf("reserve the free space of %s: %w", m.Name, err)
		}
	}
	free, err := m.FillVolume()
	if err != nil {
		return err
	}
	sc.undoLater(func(context.Context) error { return free() })
	return nil
}

// fillStandby fills a standby's volume, and writes on the primary until the standby's server has failed. Commits must
// continue without it.
func fillStandby(ctx context.Context, sc *injection) error {
	m := sc.candidate(ctx)
	postmaster := m.PostmasterPID()
	if err := fillDisk(sc, m); err != nil {
		return err
	}
	const grow = "CREATE TABLE filler AS SELECT repeat('x', 1000) FROM generate_series(1, 1000); DROP TABLE filler"
	err := sc.s.until(ctx, sc.s.o.heal, func(ctx context.Context) (bool, string) {
		_, err := sc.primary.SQL(ctx, grow)
		return m.PostmasterPID() != postmaster, fmt.Sprintf("the server of %s keeps running (error: %v)", m.Name, err)
	})
	if err != nil {
		return err
	}
	return sc.s.clients.proxy.WaitAcks(ctx, proxyHz, sc.s.o.heal)
}

// fillPrimary fills the primary's volume and makes its server write.
func fillPrimary(ctx context.Context, sc *injection) error {
	sc.noteCrash(sc.primary) // a server that cannot write WAL panics
	m := sc.primary
	if err := fillDisk(sc, m); err != nil {
		return err
	}
	fill := "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 10000))) FROM generate_series(1, 1000)"
	failed := false
	for range 20 { // 10 MB each; recycled WAL segments absorb the first rounds
		fctx, cancel := context.WithTimeout(ctx, sc.s.o.ttl)
		_, err := m.SQL(fctx, fill)
		cancel()
		if failed = err != nil; failed {
			break
		}
	}
	if !failed {
		return fmt.Errorf("the volume of %s is full, but its server still wrote 200 MB of WAL", m.Name)
	}
	return nil
}

// reserveSpace allocates most of a disk's free space without writing to it, which would saturate the machine's disk.
func reserveSpace(sc *injection, m *cluster.Member) error {
	file, err := os.Create(filepath.Join(m.Volume(), "reserved"))
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	sc.undoLater(func(context.Context) error { return os.Remove(file.Name()) })
	var fs unix.Statfs_t
	if err := unix.Statfs(m.Volume(), &fs); err != nil {
		return err
	}
	if err := unix.Fallocate(int(file.Fd()), 0, 0, int64(fs.Bfree)*fs.Bsize+1); !errors.Is(err, unix.ENOSPC) {
		return err
	}
	return nil // ext4 keeps what it could allocate
}

// loseDisk powers off a node and erases its disk.
func loseDisk(ctx context.Context, sc *injection) error {
	m := sc.victim()
	sc.moves = m == sc.primary
	if err := sc.down(ctx, m, cluster.Node); err != nil {
		return err
	}
	return m.EraseVolume()
}

// cloneAndKill reinitializes a standby and powers it off during the clone.
func cloneAndKill(ctx context.Context, sc *injection) error {
	m := sc.other()
	delay := between(sc.rng, 0, 1500*time.Millisecond)
	sc.what = fmt.Sprintf("%s after %s", sc.role(m), round(delay))
	rctx, cancel := context.WithTimeout(ctx, commandTimeout)
	response, err := m.HTTP(rctx, http.MethodPost, "/reinitialize", map[string]any{"force": true})
	cancel()
	// A role has one password at a time, so a login that coincides with its change can fail.
	if slices.ContainsFunc(sc.jobs, func(j *job) bool { return j.name == rotation }) &&
		strings.Contains(response.Body, "the data directory is unchanged") && strings.Contains(response.Body, "SQLSTATE 28P01") {
		return fmt.Errorf("%w: %s refused to reinitialize during a password rotation", errSkipped, m.Name)
	}
	if err != nil || response.Code != http.StatusOK {
		return fmt.Errorf("POST /reinitialize to %s in a healthy cluster: %v (error: %w)", m.Name, response, err)
	}
	if err := sc.s.pass(ctx, delay); err != nil {
		return err
	}
	return sc.down(ctx, m, cluster.Node)
}
