package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
)

// stallTimeout is the pgha.stall_timeout without -soak. It leaves only the time that the tests of the disks need.
const stallTimeout = 5 * time.Second

// longestStallTimeout is the default pgha.stall_timeout after repeated failovers.
const longestStallTimeout = 4 * 15 * time.Second

// stallKinds returns the faults that last until the cluster has reacted to them. Shorter hangs, and hangs together with
// other faults, are covered by "freeze server".
func stallKinds() []kind {
	return []kind{
		{name: "stall server", weight: 2, alone: true, needsAll: true, begin: stallPrimary(hang(cluster.Server))},
		{name: "stall postmaster", weight: 2, alone: true, needsAll: true, begin: stallPrimary(hang(cluster.Postmaster))},
		{name: "stall primary's disk", weight: 3, alone: true, disks: true, needsAll: true, begin: stallPrimary(stallDisk)},
		{name: "stall standby's disk", weight: 2, alone: true, disks: true, needsAll: true, begin: stallStandby},
	}
}

// canStallDisks reports whether this machine has a free loop device and the programs that the members' disks need.
func canStallDisks(ctx context.Context) bool {
	_, mkfs := exec.LookPath("mkfs.ext4")
	_, fsfreeze := exec.LookPath("fsfreeze")
	return mkfs == nil && fsfreeze == nil && exec.CommandContext(ctx, "losetup", "--find").Run() == nil
}

// staller stalls a member, and registers how to revert that.
type staller func(ctx context.Context, sc *injection, m *cluster.Member) error

// hang stops processes of the server.
func hang(kinds cluster.Kind) staller {
	return func(ctx context.Context, sc *injection, m *cluster.Member) error {
		if err := m.Freeze(ctx, kinds); err != nil {
			return err
		}
		sc.undoLater(m.Thaw)
		return nil
	}
}

// stallDisk blocks all writes to a member's volume, while it is being read. A write of its own proves that, by
// completing only afterward.
func stallDisk(ctx context.Context, sc *injection, m *cluster.Member) error {
	if err := m.StallDisk(); err != nil {
		return err
	}
	// It is a separate process, because a blocked thread would keep this one from exiting.
	write, written := exec.CommandContext(ctx, "touch", filepath.Join(m.Volume(), "canary")), make(chan error, 1)
	go func() { written <- write.Run() }()
	stopReading := m.KeepReadingDisk()
	sc.undoLater(func(context.Context) error {
		early := len(written) > 0
		if err := errors.Join(stopReading(), m.ResumeDisk()); err != nil {
			return err
		}
		if err := <-written; err != nil || early {
			return errors.Join(fmt.Errorf("the disk of %s did not delay a write until the end of the stall", m.Name), err)
		}
		return nil
	})
	return nil
}

// stallPrimary stalls the primary until a standby has replaced it for that reason and acknowledges writes.
func stallPrimary(stall staller) func(context.Context, *injection) error {
	return func(ctx context.Context, sc *injection) error {
		s, old := sc.s, sc.primary
		sc.moves, sc.what = true, sc.role(old)
		timeline, err := timelineOf(ctx, old)
		if err != nil {
			return err
		}
		if err := stall(ctx, sc, old); err != nil {
			return err
		}
		if err := sc.awaitReplacement(ctx); err != nil {
			return err
		}
		sc.replacedTimeline = timeline
		return s.until(ctx, s.o.heal, func(ctx context.Context) (bool, string) { return s.recordedStall(ctx, timeline) })
	}
}

// awaitReplacement waits until a standby has replaced the primary and acknowledges writes.
func (sc *injection) awaitReplacement(ctx context.Context) error {
	s, began, limit := sc.s, time.Now(), sc.s.o.heal
	if s.o.soak {
		limit += longestStallTimeout
	}
	err := s.until(ctx, limit, func(ctx context.Context) (bool, string) {
		for _, m := range s.c.Others(sc.primary) {
			if m.Code(ctx, "/primary") == http.StatusOK {
				return true, ""
			}
		}
		return false, "no member has replaced " + sc.primary.Name
	})
	if err != nil {
		return err
	}
	sc.what += fmt.Sprintf(", replaced after %s", round(time.Since(began)))
	return s.clients.proxy.WaitAcks(ctx, 10, s.o.heal)
}

// recordedStall reports whether the history names a stall as the reason why a timeline ended.
func (s *runner) recordedStall(ctx context.Context, timeline int) (bool, string) {
	out, err := s.c.Get(ctx, string(history.Key))
	var log history.Log
	if err == nil {
		err = json.Unmarshal([]byte(out), &log)
	}
	found := slices.ContainsFunc(log.RoleChanges, func(r history.RoleChange) bool {
		return int(r.FromTimeline) == timeline && strings.Contains(r.Detail, "server stalled")
	})
	return found, fmt.Sprintf("the history does not name the stall (error: %v):\n%s", err, out)
}

// timelineOf returns the timeline on which a primary writes.
func timelineOf(ctx context.Context, m *cluster.Member) (int, error) {
	text, err := m.SQL(ctx, "SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(text)
}

// stallStandby stalls a standby's disk until commits have succeeded without it. In synchronous mode it picks the
// synchronous standby.
func stallStandby(ctx context.Context, sc *injection) error {
	m := sc.candidate(ctx)
	sc.what = sc.role(m)
	if err := stallDisk(ctx, sc, m); err != nil {
		return err
	}
	return sc.s.clients.proxy.WaitAcks(ctx, proxyHz, sc.s.o.heal)
}
