package proc

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestVersionCache_RunsProgramOnlyWhenNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "tool")
		var cache VersionCache
		for _, step := range []struct {
			name, script, want string
			runs               int // in an hour
		}{
			{"missing", "", "", 0},
			{"installed", "echo $1 1", "version 1\n", 1},
			{"upgraded", "echo $1 2", "version 2\n", 1},
			{"fails", "exit 1", "", 8},
			{"fails only at first", "[ $(wc -c <$0.runs) -gt 2 ] && echo 3", "3\n", 3},
		} {
			if step.script != "" { // by renaming, as a package manager does
				script := []byte("#!/bin/sh\necho >>$0.runs\n" + step.script + "\n")
				err := errors.Join(pgtest.WriteProgram(path+".new", script), os.Rename(path+".new", path), os.RemoveAll(path+".runs"))
				if err != nil {
					t.Fatal(err)
				}
			}
			var got string
			for range 120 {
				got = cache.Output(t.Context(), path, "version")
				time.Sleep(30 * time.Second) // on the fake clock
			}
			if runs, _ := os.ReadFile(path + ".runs"); got != step.want || len(runs) != step.runs {
				t.Errorf("%s: got %q after %d runs, want %q after %d", step.name, got, len(runs), step.want, step.runs)
			}
		}
	})
}
