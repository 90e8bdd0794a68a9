//go:build integration

package integration

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/test/cluster"
)

// TestLowDisk_PrimaryHandsOverOnce fills real file systems until less than the reserve of 64 MiB is free.
func TestLowDisk_PrimaryHandsOverOnce(t *testing.T) {
	t.Parallel()
	const size = 400 << 20
	s := newScenario(t, cluster.Options{
		Volumes: map[string]int64{"a": size, "b": size, "c": size},
		DCS:     map[string]any{"pgha": map[string]any{"low_disk_switchover": true}},
	})
	first := s.waitStable()
	tight, roomy := s.Others(first)[0], s.Others(first)[1]
	w := s.startWriter(cluster.WriterOptions{})

	s.leaveFree(tight, 100<<20)
	s.leaveFree(roomy, 100<<20)
	s.leaveFree(first, 60<<20)
	s.waitOutput("stays the primary because no eligible standby has clearly more", "list")

	fault := cluster.Mono()
	s.must(os.Remove(filepath.Join(roomy.Volume(), "ballast")))
	s.must(s.WaitRole(s.ctx, roomy, "primary", recoveryTimeout))
	s.must(os.Remove(filepath.Join(first.Volume(), "ballast")))
	s.waitStable()
	s.waitRoleChanges(1)

	s.leaveFree(roomy, 60<<20)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "exactly one critical problem", func(context.Context) (bool, string) {
		out, _ := s.Pghactl("list")
		out = strings.Join(strings.Fields(out), " ")
		return strings.Count(out, "CRITICAL:") == 1 && strings.Contains(out, "has already switched over for disk space"), out
	}))
	s.ctlSucceeds("list")
	if now := s.waitStable(); now != roomy {
		t.Errorf("the leader moved a second time, to %s", now.Name)
	}
	s.verify(noLoss, fault, w, nil)
}

// leaveFree fills the member's volume until the given number of bytes is free.
func (s *scenario) leaveFree(m *cluster.Member, bytes int64) {
	s.Helper()
	_, free, err := datadir.VolumeSpace(m.Volume())
	s.must(err)
	file, err := os.Create(filepath.Join(m.Volume(), "ballast"))
	s.must(err)
	defer file.Close()
	s.must(unix.Fallocate(int(file.Fd()), 0, 0, free-bytes))
}
