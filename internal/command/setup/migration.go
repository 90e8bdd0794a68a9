package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/command/lockstep"
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/hostfile"
)

// A migration replaces the manager of a running cluster, and the programs around it. init rehearses it on all hosts. The
// unit pgha-migration then runs its steps in lockstep with the other hosts, so that neither a lost terminal nor a reboot
// ends it. docs/development/migration.md has the steps, and the reasons for their order.

const (
	migrationFile = "/etc/pgha/migration.json"
	migrationUnit = "pgha-migration"
	migrationPage = "/usr/share/doc/pgha/docs/how-to/migrate-from-patroni.md"
)

// migration is the content of migrationFile, which exists until the migration is finished or rolled back.
type migration struct {
	Format storedformat.Number `json:"format"`
	lockstep.Progress
	// Reached is the number of steps of lockstep.Migrate that this host has begun. A rollback undoes only those.
	Reached int `json:"reached"`

	Host    *hostfile.Host `json:"host"`
	Local   string         `json:"local,omitempty"` // the content of pgha.local.yml
	Manager manager        `json:"manager"`         // zero on a witness
	// The other units to replace. Etcd and Keepalived have at most one.
	Etcd       []unit `json:"etcd,omitempty"`
	Keepalived []unit `json:"keepalived,omitempty"`
	Proxies    []unit `json:"proxies,omitempty"` // HAProxy and PgBouncer
	// Lines holds the lines to turn into comments, by file.
	Lines map[string][]string `json:"lines,omitempty"`
	// Saved holds PostgreSQL's configuration files as the manager has left them, by path.
	Saved map[string]string `json:"saved,omitempty"`

	// swapped is the goal for which this process has already replaced the proxies. Repeating that only takes time.
	swapped lockstep.Goal

	// The other fields are set only on the first host.

	// Proposal lets a host repeat a rehearsal that was interrupted before it could begin.
	Proposal    *proposal         `json:"proposal,omitempty"`
	Synchronous bool              `json:"synchronous,omitempty"` // commits already wait for a standby
	Voters      int               `json:"voters,omitempty"`      // the number of standbys for which they can wait
	Keys        map[string][]byte `json:"keys,omitempty"`        // to copy into the new store
	PausedAt    time.Time         `json:"paused_at,omitzero"`
	// Unprotected is how long there was no automatic failover.
	Unprotected time.Duration `json:"unprotected,omitempty"`
}

// migrationStatus is what a host reports to the others.
type migrationStatus struct {
	lockstep.Progress
	Reached     int           `json:"reached"`
	Error       string        `json:"error,omitempty"` // of the last attempt at the next step, or the reason for Cancel
	Unprotected time.Duration `json:"unprotected,omitempty"`

	// The other fields are set during a rehearsal.

	Proposal  *proposal      `json:"proposal,omitempty"` // of the first host
	Inspected bool           `json:"inspected,omitempty"`
	Findings  stack.Findings `json:"findings,omitempty"`
}

// loadMigration returns nil if this host has no unfinished migration.
func loadMigration() (*migration, error) {
	if !hostdir.Exists(migrationFile) {
		return nil, nil //nolint:nilnil // most hosts have none
	}
	text, err := hostdir.ReadOwnFile(migrationFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // it has just ended
	}
	if err != nil {
		return nil, err
	}
	return decodeMigration(text)
}

func decodeMigration(text []byte) (*migration, error) {
	m := &migration{Host: new(hostfile.Host)}
	err := json.Unmarshal(text, m)
	if err := m.Format.Check(migrationFile); err != nil {
		return nil, err
	}
	if err == nil {
		m.Host.ConfigFile = hostfile.DefaultConfig
		err = m.Host.Validate()
	}
	if err != nil {
		return nil, errhint.With(fmt.Errorf("could not load %s: %s", migrationFile, err.Error()), "undo any edit of this file")
	}
	return m, nil
}

func (m *migration) save() error {
	m.Format = storedformat.Current
	text, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	return hostdir.Write(hostfile.File{Path: migrationFile, Text: string(text) + "\n"})
}

func (m *migration) status() migrationStatus {
	status := migrationStatus{Progress: m.Progress, Reached: m.Reached, Unprotected: m.Unprotected}
	if m.Reached == 0 {
		status.Proposal = m.Proposal
	}
	return status
}

// others returns the addresses of the other hosts that take part.
func (m *migration) others() []string {
	return slices.DeleteFunc(slices.Clone(m.Host.Hosts), func(address string) bool {
		return address == m.Host.Address || slices.Contains(m.Without, address)
	})
}

// follow applies the progress of a peer, which may have declared this host lost.
func (m *migration) follow(peer lockstep.Progress) {
	peer.Without = slices.DeleteFunc(slices.Clone(peer.Without), func(address string) bool { return address == m.Host.Address })
	m.Progress = m.Follow(peer)
}

func migrationPeers(h *hostfile.Host) (*lockstep.Peers[migrationStatus], error) {
	identity, err := h.Identity()
	if err != nil {
		return nil, err
	}
	return lockstep.NewPeers[migrationStatus](identity, hostfile.MigrationPort), nil
}

// checkMigrationFlags refuses flags that do not fit together.
func (o Options) checkMigrationFlags() error {
	ends := o.Rollback || o.Finish
	switch {
	case o.Check && !o.Adopt:
		return errhint.Flag("check", "", "requires --adopt", "to print the configuration of a new cluster, use --dry-run")
	case o.KeepEtcd && !o.Adopt:
		return errhint.Flag("keep-etcd", "", "requires --adopt", "a new cluster uses the embedded etcd")
	case o.KeepEtcd && o.Witness:
		return errhint.Flag("witness", "", "conflicts with --keep-etcd", "omit one of the two")
	case o.Rollback && o.Finish:
		return errhint.Flag("finish", "", "conflicts with --rollback", "omit one of the two")
	case ends && (o.configures() || o.Check || o.DryRun || o.NoStart || o.Restore):
		return errhint.With(errors.New("--rollback and --finish accept only --without, --force and --output"),
			"omit the other flags")
	case len(o.Without) > 0 && !ends && (!o.Adopt || !hostdir.Exists(migrationFile)):
		return errhint.Flag("without", o.Without[0], "applies only to a migration that has begun", "omit it")
	}
	return nil
}

// runMigration is Run for the flags that begin, continue or end a migration. It returns false for any others. It may read
// the token into o.
func runMigration(ctx context.Context, o *Options, console Console) (handled bool, _ error) {
	var m *migration
	var err error
	if o.Config == hostfile.DefaultConfig {
		if m, err = loadMigration(); err != nil {
			return true, err
		}
	}
	c := command{flags: *o, console: console}
	isSetUp := hostdir.Exists(filepath.Join(filepath.Dir(o.Config), hostfile.Name))
	switch {
	case m == nil && (o.Rollback || o.Finish):
		return true, errhint.With(errors.New("this host has no unfinished migration"), "see %s", migrationPage)
	case m != nil && (o.Adopt || o.Rollback || o.Finish):
		if o.Adopt && m.Host.IsFirst() && m.Reached == 0 { // a host may have missed the start
			fmt.Fprint(c.instructions(), migrationInvitation(m.Host))
		}
		return true, c.continueMigration(ctx, m)
	case m != nil && (!isSetUp || o.configures() || o.Address != ""):
		return true, checkNoMigration()
	case !o.Adopt:
		return false, nil
	}
	if !isSetUp && o.Config == hostfile.DefaultConfig && hasSystemd() {
		if handled, err := beginMigration(ctx, o, console); handled || err != nil {
			return true, err
		}
	}
	if o.Check || o.KeepEtcd {
		return true, errhint.With(errors.New("--check and --keep-etcd apply only to a migration, and no unit of Patroni or "+
			"of a hand-written pgha is running"), "start that unit, or omit the flag")
	}
	return false, nil
}

// checkNoMigration refuses a change that a rollback could not undo.
func checkNoMigration() error {
	if !hostdir.Exists(migrationFile) {
		return nil
	}
	return errhint.With(errors.New("the migration of this cluster is not finished"),
		"to see its progress, run pgha-agent init --adopt\nto complete it, run pgha-agent init --finish")
}
