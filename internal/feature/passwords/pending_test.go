package passwords

import (
	"context"
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// delayedStore times out on every write, and keeps the transactions for the test to apply.
type delayedStore struct {
	feature.Store
	txns []dcs.Txn
}

func (s *delayedStore) Apply(_ context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	s.txns = append(s.txns, txn)
	return dcs.TxnResult{}, context.DeadlineExceeded
}

func (m *member) failRotation(t *testing.T, password string) {
	t.Helper()
	if m.rotate(t, "postgres", password) == nil {
		t.Fatal("the rotation succeeded")
	}
}

// requireAfterRestart restarts the members in order, and requires that each then uses want and has no problem.
func requireAfterRestart(t *testing.T, want string, members ...*member) {
	t.Helper()
	for _, m := range members {
		m.config.Pgha.StateDir = m.dir
		v, err := Open(m.config, m.opts)
		must(t, err)
		m.Vault, v.shared = v, true
		if problems := (&syncer{vault: v}).sync(t.Context()); len(problems) > 0 || m.superuserPassword() != want {
			t.Fatalf("member %s uses %q, want %q; problems: %v", m.config.Name, m.superuserPassword(), want, problems)
		}
	}
}

// A failed write followed by a restart leaves the same state as a crash.
func TestPut_LocalWriteFails(t *testing.T) {
	for failing, want := range map[string]string{"*": "first", vaultFile: "second"} {
		t.Run(want, func(t *testing.T) {
			a, b := newMembers(t, true)
			write := a.opts.WriteFile
			a.opts.WriteFile = func(path string, content []byte, mode fs.FileMode) (bool, error) {
				if fails, _ := filepath.Match(failing, filepath.Base(path)); fails {
					return false, syscall.ENOSPC
				}
				return write(path, content, mode)
			}
			a.failRotation(t, "second")
			a.down = true
			if problems := (&syncer{vault: b.Vault}).sync(t.Context()); (len(problems) > 0) != (want == "second") {
				t.Errorf("while a is down, b reports %v", problems)
			}
			a.opts.WriteFile, a.down = write, false
			requireAfterRestart(t, want, a, b)
		})
	}
}

func TestPut_StoreWriteArrivesLate(t *testing.T) {
	a, b := newMembers(t, true)
	store := &delayedStore{Store: a.store}
	a.opts.Store = store
	a.failRotation(t, "second")
	a.failRotation(t, "third")
	requireAfterRestart(t, "first", a, b)
	_, err := a.store.Apply(t.Context(), store.txns[0])
	must(t, err)
	requireAfterRestart(t, "second", a, b)
}

func TestPut_UnrecordedPasswordIsNeverUsed(t *testing.T) {
	a, b := newMembers(t, true)
	// With a version ahead of the clocks, both members derive the next one from the same number.
	must(t, a.merge(map[string]entry{"postgres": {Login: credential.Login{Password: "first"}, Version: 1 << 62}}))
	a.opts.Store = &delayedStore{Store: a.store}
	must(t, b.merge(a.all()))
	a.failRotation(t, "second")
	a.down = true
	b.save(t, "postgres", "third")
	requireAfterRestart(t, "third", a, b)
	if files, _ := filepath.Glob(filepath.Join(b.dir, "*.json")); len(files) != 1 {
		t.Errorf("a completed rotation left %q", files)
	}
}

// interruptedStore calls before ahead of every write.
type interruptedStore struct {
	feature.Store
	before func()
}

func (s interruptedStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	s.before()
	return s.Store.Apply(ctx, txn)
}

func TestPut_StoreWriteArrivesDuringNextRotation(t *testing.T) {
	a, _ := newMembers(t, true)
	store := &delayedStore{Store: a.store}
	a.opts.Store = store
	a.failRotation(t, "second")
	a.opts.Store = interruptedStore{a.store, func() {
		_, err := a.store.Apply(t.Context(), store.txns[0])
		must(t, err)
		must(t, a.resolvePending())
		must(t, a.activate())
	}}
	must(t, a.rotate(t, "postgres", "third"))
	if got := a.superuserPassword(); got != "third" {
		t.Errorf("the member uses %q, want third", got)
	}
}
