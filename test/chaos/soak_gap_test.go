package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

func TestGapRefuted_NeedsEverySegment(t *testing.T) {
	s := &runner{c: &cluster.Cluster{Dir: t.TempDir()}, soak: &soak{}}
	const summary = "the former primary may not have archived the WAL from 0/FF000000 to 1/1000000, and this member no longer has it"
	for _, file := range []string{
		"19-2/0000000D.history",
		"19-2/0000000C00000000/0000000C00000000000000FF-0a.zst",
		"19-2/0000000C00000001/0000000C0000000100000000-0a.zst", // diverged
		"18-1/0000000D00000001/0000000D0000000100000000-0a.zst", // before the major upgrade
		"19-2/0000000D00000001/0000000D0000000100000000-0a.zst",
	} {
		if s.gapRefuted(summary, 13) {
			t.Errorf("refuted without %s", file)
		}
		path := filepath.Join(s.c.Dir, "repository/archive/soak", file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("12\t1/A0\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if !s.gapRefuted(summary, 13) {
		t.Error("not refuted although the repository has all segments")
	}
}

func TestGapRefuted_OnlyBeforeEveryBackup(t *testing.T) {
	s := &runner{c: &cluster.Cluster{Dir: t.TempDir()}, soak: &soak{}}
	dir := filepath.Join(s.c.Dir, "repository/backup")
	const early, late = `{"backup-lsn-start":"0/3000028"}`, `{"backup-lsn-start":"0/7000028"}`
	for info, want := range map[string]bool{"": false, early + late: false, late: true} {
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "backup.info"), []byte(info), 0o600)); err != nil {
			t.Fatal(err)
		}
		if got := s.gapRefuted("the WAL from 0/1000000 to 0/4000000", 2); got != want {
			t.Errorf("backups %q: refuted is %v", info, got)
		}
	}
}
