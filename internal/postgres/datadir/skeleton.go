package datadir

import (
	"os"
	"path/filepath"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// Skeleton fills the directory dir with what a postmaster needs before it launches the startup process: this cluster's
// version and control file, and some empty directories. It has no WAL, so a server there never accepts a connection.
func (d *Dir) Skeleton(dir string) error {
	for _, name := range []string{"", "global", "base", "pg_notify", "pg_tblspc"} {
		if err := d.EnsureDir(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		content, err := os.ReadFile(d.Path(name))
		if err == nil {
			err = fsutil.Replace(filepath.Join(dir, name), content, d.Chown)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
