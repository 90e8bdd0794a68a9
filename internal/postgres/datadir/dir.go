// Package datadir inspects and modifies a PostgreSQL data directory through the file system alone.
//
// Two rules protect the data. First, a long operation writes a durable marker outside the directory before its first
// change, and removes the marker only after the result is on disk, so an incomplete directory is never mistaken for a
// cluster. Second, data is deleted only on the caller's explicit request; otherwise it is preserved by renaming it.
package datadir

import (
	"errors"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/wal"
)

// ErrWrongState is returned when the state of the data directory does not permit the operation.
var ErrWrongState = errors.New("data directory is in the wrong state for this operation")

// Dir is a data directory together with its state directory, which holds markers, the data ID and preserved data.
// Several Dirs can be used at the same time if their state directories differ. Methods are safe for concurrent use,
// but the caller must serialize the operations that replace the data.
type Dir struct {
	// ReadControl implements Control. It may be replaced before the first use.
	ReadControl func(dataDir string) (wal.ControlData, error)

	path     string
	stateDir string
	owner    *syscall.Credential // nil unless the process runs as root
	log      *zap.Logger

	idMu sync.Mutex // guards the data ID, on disk and in memory
	// idDisk and idKnown cache the disk and the data ID for the lifetime of one postmaster.
	idDisk  diskCache
	idKnown idRecord

	damageMu sync.Mutex // serializes the writers of damage
	damage   atomic.Pointer[Damage]

	createdDir bool // the data directory was created here, with no earlier one to take the mode from
}

// New returns the Dir for path, which must be absolute and not a symbolic link. stateDir must be outside path. If
// owner is not nil, new files are given to that user. New does not access the disk.
func New(path, stateDir string, owner *syscall.Credential, log *zap.Logger) *Dir {
	return &Dir{ReadControl: wal.ReadControl, path: path, stateDir: stateDir, owner: owner, log: log}
}

// Path returns the path of the data directory, joined with elem.
func (d *Dir) Path(elem ...string) string {
	return filepath.Join(append([]string{d.path}, elem...)...)
}

// StatePath returns the path of a file in the state directory.
func (d *Dir) StatePath(name string) string { return filepath.Join(d.stateDir, name) }

// Control reads the pg_control file of the data directory.
func (d *Dir) Control() (wal.ControlData, error) { return d.ReadControl(d.path) }
