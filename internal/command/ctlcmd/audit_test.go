package ctlcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/dcs"
)

// A new command fails this test until it states how its changes reach the audit trail. watchWrites verifies the
// writes of all scripts, and TestRoutes_RolesAndAudit in package agentcmd the routes.
func TestCommands_AreAudited(t *testing.T) {
	const (
		changesNothing = `account, account list, backup, backup list, check-source, convert, doctor, dsn, history, list,
			member, member list, operations, operations list, operations show, poolers, restore status, show-config,
			report, store, store get, store list, topology, ui, version, why`
		runsTheUsersSQL = `query`
		requestsAnAgent = `account add, account remove, account set-password, account set-role, acknowledge-damage, apply,
			backup adopt, backup drop-wal, backup now, backup verify, check-pages, demote-cluster, drill, failover, flush, notify, pause,
			promote-cluster, reinit, reload, restart, resume, rotate-password, switchover, upgrade, upgrade finish,
			upgrade revert`
		usesAuditedStore = `allow-unprotected, edit-config, operations cancel, restore, restore abandon, restore accept,
			store delete`
		callsRecord = `forget-slots, member remove, remove`
	)
	var listed, all []string
	for _, names := range []string{changesNothing, runsTheUsersSQL, requestsAnAgent, usesAuditedStore, callsRecord} {
		for name := range strings.SplitSeq(names, ",") {
			listed = append(listed, "pghactl "+strings.TrimSpace(name))
		}
	}
	var walk func(*cobra.Command)
	walk = func(parent *cobra.Command) {
		for _, cmd := range parent.Commands() {
			all = append(all, cmd.CommandPath())
			walk(cmd)
		}
	}
	e, _, _ := offline()
	walk(newRootCmd(e))
	for _, name := range slices.Concat(all, listed) {
		if slices.Contains(all, name) != slices.Contains(listed, name) {
			t.Errorf("%s: exists: %t, listed here: %t", name, slices.Contains(all, name), slices.Contains(listed, name))
		}
	}
}

// watchWrites returns a function that fails if a command that ran in e has written to the store without a record.
func watchWrites(e *env) (check func() error) {
	var w writes
	open := e.openStore
	e.openStore = func(ctx context.Context, s settings) (store, error) {
		opened, err := open(ctx, s)
		return watchedStore{opened, &w}, err
	}
	return func() error {
		if len(w.unrecorded) > 0 {
			return fmt.Errorf("the command wrote %q without a record in the audit trail", w.unrecorded)
		}
		return nil
	}
}

type writes struct {
	mu         sync.Mutex
	unrecorded []string
}

type watchedStore struct {
	store
	*writes
}

func (s watchedStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	res, err := s.store.Apply(ctx, txn)
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(txn.Then, func(op dcs.Op) bool { return op.Key == string(history.Key) }) {
		s.unrecorded = nil
	} else if res.Done && len(txn.Then) > 0 {
		s.unrecorded = append(s.unrecorded, txn.Then[0].Key)
	}
	return res, err
}
