package fencer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// Two containers, or two machines, may have one volume by mistake. Neither sees the processes of the other, and PostgreSQL would start on data that
// another server works on, which ruins it. The run directory does not tell either: it may lie outside the volume. So a fencer has a lock
// on the data itself for as long as it lives. It is on pg_control, which is replaced with all the data only.

// ErrClaimed says that another fencer has the data.
var ErrClaimed = errors.New("another agent manages this data directory, in another container, on another machine, or by a configuration " +
	"with another pgha.state_dir: give each member a volume and a data_dir of its own, or stop the other agent. " +
	"After a change of pgha.state_dir it is this server's own fencer: put the old value back until the server has been stopped")

// Free says whether a new fencer could serve: nobody else has the run directory or the data.
func Free(opts Options) error {
	if opts.runDirTaken() || opts.dataTaken(0) {
		return fmt.Errorf("%s: %w", opts.DataDir, ErrClaimed)
	}
	return nil
}

func (o Options) runDirTaken() bool {
	var f *os.File
	err := sys.Owner{UID: o.UID, GID: o.GID}.Do(func() (err error) {
		f, err = os.OpenFile(filepath.Join(o.Dir, sys.LockName), os.O_RDWR|unix.O_NOFOLLOW, 0)
		return err
	})
	return err == nil && taken(f, 0)
}

func (o Options) dataTaken(patience time.Duration) bool {
	f, err := sys.OpenControlFile(sys.Owner{UID: o.UID, GID: o.GID}, o.DataDir)
	return err == nil && taken(f, patience)
}

func taken(f *os.File, patience time.Duration) bool {
	err := sys.LockFile(f, patience)
	return errors.Is(errors.Join(err, f.Close()), unix.EWOULDBLOCK)
}
