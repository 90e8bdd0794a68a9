package agentcmd

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/config"
)

// prepareDirs creates the configured directories and checks that this process can write to them.
func prepareDirs(dirs ...string) error {
	for _, dir := range dirs {
		if dir == "" {
			continue
		}
		err := makeDir(dir)
		if err == nil && errors.Is(unix.Access(dir, unix.W_OK|unix.X_OK), unix.EACCES) {
			err = unix.EACCES
		}
		if errors.Is(err, os.ErrPermission) {
			return fmt.Errorf(
				"could not use directory %s as user %s: %w (create it with: install -d -o %[2]s -m 700 %[1]s; "+
					"if another user owns the data, set User= in the unit, or use --user)", dir, currentUser(), err,
			)
		}
		if err != nil {
			return fmt.Errorf("could not create directory %s: %w", dir, err)
		}
	}
	return nil
}

// makeDir creates a directory, or the target of a dangling symbolic link. Such a link remains when the old data
// directory is moved away before a clone.
func makeDir(dir string) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		return nil
	}
	target, linkErr := os.Readlink(dir)
	if linkErr != nil {
		return err
	}
	if !filepath.IsAbs(target) {
		target = filepath.Join(filepath.Dir(dir), target)
	}
	return os.MkdirAll(target, 0o700)
}

// prepareSockets creates missing socket directories, because /run is empty after a reboot. It also creates
// stats_temp_directory, which Debian puts in /run for PostgreSQL 14. The server cannot start without them, and reports
// the error itself if this function fails.
func prepareSockets(c *config.Config) {
	settings := c.PostgreSQL.Parameters
	for dir := range strings.SplitSeq(cmp.Or(settings["unix_socket_directories"],
		"/run/postgresql")+","+settings["stats_temp_directory"], ",") {
		dir = strings.Trim(strings.TrimSpace(dir), `"`)
		if _, err := os.Stat(dir); !filepath.IsAbs(dir) || !errors.Is(err, os.ErrNotExist) || makeDir(dir) != nil {
			continue
		}
		_ = os.Chmod(dir, 0o755) //nolint:gosec // clients go there
	}
}
