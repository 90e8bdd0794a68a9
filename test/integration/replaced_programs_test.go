//go:build integration

package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestUpdate_FailoverResumesWrites installs an update under the running servers, as unattended updates do, and cuts the
// primary's power. The remaining standby cannot load the library of the WAL receiver until it restarts.
func TestUpdate_FailoverResumesWrites(t *testing.T) {
	t.Parallel()
	programs := copyPrograms(t)
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, Disks: []string{"a", "b", "c"}, PostgresBin: programs.bin})
	s.waitVoters(2)
	old, w := s.waitStable(), s.startWriter(cluster.WriterOptions{})
	before := s.postmasterPIDs()
	s.must(programs.update())
	for _, m := range s.Others(old) {
		s.must(s.WaitEvent(s.ctx, m, shortTimeout, cluster.Problem("wal_receiver_failed").With("undefined symbol")))
	}
	s.waitOutput("cannot start a new WAL receiver: could not load library", "list")
	s.checkRestarted(before)

	fault := cluster.Mono()
	s.must(s.PowerCut(s.ctx, old))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.waitWritesOn(w, successor)
	if got := s.outage(w, fault); got > 10*time.Second {
		s.Errorf("writes were blocked for %s\n%s", got, s.Dump(s.ctx))
	}
	for _, m := range s.Others(old) {
		if restarted := m.Reported(cluster.Rule("member.restart_to_stream")); restarted != (m != successor) {
			s.Errorf("%s restarted: %t; the new primary is %s", m.Name, restarted, successor.Name)
		}
	}
	s.must(old.PowerOn(s.ctx))
	s.waitStable()
	s.verify(noLoss, fault, w, nil)
}

// TestUpdate_RestartsOnlyWhatFails checks the other effects of replaced programs.
func TestUpdate_RestartsOnlyWhatFails(t *testing.T) {
	t.Parallel()
	programs := copyPrograms(t)
	s := newScenario(t, cluster.Options{PostgresBin: programs.bin})
	s.waitVoters(2)
	primary, standby := s.waitStable(), s.standby()
	before := s.postmasterPIDs()
	disconnect := func(s *scenario) {
		if n := s.sql(primary, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication "+
			"WHERE application_name = '"+standby.Name+"'"); n != "1" {
			s.Fatalf("terminated %s WAL senders of %s", n, standby.Name)
		}
	}
	s.step("a damaged library is reported, and causes no restart", func(s *scenario) {
		path := filepath.Join(programs.lib, "libpqwalreceiver.so")
		intact, err := os.ReadFile(path)
		s.must(errors.Join(err, replaceProgram(path, []byte("damaged"))))
		disconnect(s)
		s.waitOutput("PostgreSQL cannot start a WAL receiver: could not load library", "list")
		s.must(replaceProgram(path, intact))
		s.waitStable()
		s.checkRestarted(before)
	})
	s.step("a standby that loses its WAL receiver restarts", func(s *scenario) {
		s.must(programs.update())
		disconnect(s)
		s.must(s.WaitEvent(s.ctx, standby, shortTimeout, cluster.Rule("member.restart_to_stream").With("undefined symbol")))
		s.must(s.WaitEvent(s.ctx, standby, shortTimeout, cluster.JobCompleted("restart")))
		s.waitStable()
		s.checkRestarted(before, standby)
	})
	s.step("a primary restarts if PL/pgSQL is in use", func(s *scenario) {
		s.ctlSucceeds("restart", primary.Name, "--force") // it cannot create the function since the last update
		s.waitStable()
		s.sql(primary, "CREATE FUNCTION answer() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 42; END'")
		s.must(programs.update())
		s.must(s.WaitEvent(s.ctx, primary, shortTimeout, cluster.Rule("leader.restart_for_libraries").With("plpgsql", "undefined symbol")))
		for _, m := range s.Members {
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "PL/pgSQL on "+m.Name, func(ctx context.Context) (bool, string) {
				got, err := m.SQLOnce(ctx, "SELECT answer()")
				return got == "42", fmt.Sprint(got, err)
			}))
		}
		if s.waitStable() != primary {
			s.Errorf("%s is no longer the primary", primary.Name)
		}
	})
}

// postmasterPIDs returns the PID of each member's postmaster.
func (s *scenario) postmasterPIDs() map[*cluster.Member]int {
	pids := map[*cluster.Member]int{}
	for _, m := range s.Members {
		pids[m] = m.PostmasterPID()
	}
	return pids
}

// checkRestarted checks that exactly these members have another postmaster than before.
func (s *scenario) checkRestarted(before map[*cluster.Member]int, want ...*cluster.Member) {
	s.Helper()
	for _, m := range s.Members {
		if restarted := m.PostmasterPID() != before[m]; restarted != slices.Contains(want, m) {
			s.Errorf("%s restarted: %t\n%s", m.Name, restarted, s.Dump(s.ctx))
		}
	}
}

// updatablePrograms is a private copy of the server's program and libraries.
type updatablePrograms struct {
	bin, lib string
	// symbols are the current names of a symbol that the WAL receiver needs, and of one that PL/pgSQL needs.
	symbols []string
	updates int
}

// copyPrograms repeats the installed layout below a new root, because the server finds its files by relative paths.
func copyPrograms(t *testing.T) *updatablePrograms {
	t.Helper()
	bin, root := pgtest.Installed(t), t.TempDir()
	out, err := exec.Command(filepath.Join(bin, "pg_config"), "--bindir", "--pkglibdir", "--sharedir").Output()
	dirs := strings.Fields(string(out))
	if err != nil || len(dirs) != 3 {
		t.Fatalf("pg_config: %q, %v", out, err)
	}
	err = errors.Join(os.Chmod(root, 0o755), os.Chmod(filepath.Dir(root), 0o755))
	for _, dir := range dirs {
		entries, readErr := os.ReadDir(dir)
		err = errors.Join(err, readErr, os.MkdirAll(root+dir, 0o755))
		for _, e := range entries {
			path := filepath.Join(dir, e.Name())
			if e.Name() != "postgres" && filepath.Ext(path) != ".so" {
				err = errors.Join(err, os.Symlink(path, root+path))
				continue
			}
			content, readErr := os.ReadFile(path)
			err = errors.Join(err, readErr, pgtest.WriteProgram(root+path, content))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return &updatablePrograms{bin: root + dirs[0], lib: root + dirs[1], symbols: []string{"WalReceiverFunctions", "SPI_connect_ext"}}
}

// update renames the symbols in the program and its libraries. As after the update from 15.18 to 15.20, the new files
// work together, but a running server cannot load the new libraries. The new names have the same GNU hash, which
// multiplies by 33 for each character, so nothing else in the files has to change.
func (in *updatablePrograms) update() error {
	var pairs []string
	for i, old := range in.symbols {
		name := []byte(old)
		name[2*in.updates]++
		name[2*in.updates+1] -= 33
		in.symbols[i] = string(name)
		pairs = append(pairs, "\x00"+old+"\x00", "\x00"+string(name)+"\x00")
	}
	in.updates++
	libraries, err := filepath.Glob(filepath.Join(in.lib, "*.so"))
	for _, path := range append(libraries, filepath.Join(in.bin, "postgres")) {
		content, readErr := os.ReadFile(path)
		for i := 0; i < len(pairs); i += 2 {
			content = bytes.ReplaceAll(content, []byte(pairs[i]), []byte(pairs[i+1]))
		}
		err = errors.Join(err, readErr, replaceProgram(path, content))
	}
	return err
}

// replaceProgram replaces a file as package managers do, so that running processes keep the old one.
func replaceProgram(path string, content []byte) error {
	return errors.Join(pgtest.WriteProgram(path+".new", content), os.Rename(path+".new", path))
}
