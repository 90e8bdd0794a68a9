package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

func TestGapExpired_OnlyBeforeEveryBackup(t *testing.T) {
	s := &runner{c: &cluster.Cluster{Dir: t.TempDir()}, soak: &soak{}}
	dir := filepath.Join(s.c.Dir, "repository/backup")
	const early, late = `{"backup-lsn-start":"0/3000028"}`, `{"backup-lsn-start":"0/7000028"}`
	for info, want := range map[string]bool{"": false, early + late: false, late: true} {
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "backup.info"), []byte(info), 0o600)); err != nil {
			t.Fatal(err)
		}
		if got := s.gapExpired("the WAL from 0/1000000 to 0/4000000"); got != want {
			t.Errorf("backups %q: expired is %v", info, got)
		}
	}
}
