package agentcmd

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/config"
)

// prepareDirs creates the configured directories and checks that this process can write to them.
func prepareDirs(dirs ...string) error {
	for _, dir := range dirs {
		if dir == "" {
			continue
		}
		if err := checkDir(dir); err != nil {
			return err
		}
		if err := makeDir(dir); err != nil {
			return fmt.Errorf("could not create directory %s: %w", dir, err)
		}
	}
	return nil
}

// makeDir creates a directory, or the target of a dangling symbolic link. Such a link remains when the old data
// directory is moved away before a clone.
func makeDir(dir string) error { return os.MkdirAll(linkTarget(dir), 0o700) }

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
