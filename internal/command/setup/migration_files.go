package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// This file keeps and restores the files that a migration changes.

const (
	// asideSuffix marks a file that was in the place of one of pgha's, and discardedSuffix pgha's data after a rollback.
	asideSuffix     = ".before-migration"
	discardedSuffix = ".rolled-back"
	// commentPrefix marks the lines that a migration has disabled.
	commentPrefix = "# Replaced by pgha: "
)

// dataPaths returns the directories in which pgha stores its own data.
func (m *migration) dataPaths() []string {
	paths := []string{hostfile.BaseDir + "/etcd"}
	if !m.Host.IsWitness() {
		paths = append(paths, m.Host.DataDir+".pgha")
	}
	return paths
}

// occupiedPaths returns dataPaths, and the files and directories of pgha's configuration.
func (m *migration) occupiedPaths() []string {
	h := m.Host
	return append(m.dataPaths(), h.ConfigFile, config.LocalFile(h.ConfigFile), h.CAFile(), h.Path("cluster.secret"),
		h.Path("cluster.secret"+pki.FormerSuffix), h.Path("pooler.env"), h.Path("pooler"), h.Path("vip"))
}

// move renames a file if it exists. Root does so only where no other user could redirect it.
func move(ctx context.Context, from, to string) error {
	if !hostdir.Exists(from) {
		return nil
	}
	line := []string{"sh", "-c", `mv -T --backup=numbered "$1" "$2" && sync "${1%/*}"`, "sh", from, to}
	if !hostdir.OnlyRootControls(filepath.Dir(from)) {
		line = append([]string{"runuser", "-u", "postgres", "--"}, line...)
	}
	_, err := run(ctx, line[0], line[1:]...)
	return err
}

// readServerFiles returns the files that the manager writes for PostgreSQL, by path.
func (m *migration) readServerFiles() (map[string]string, error) {
	files := map[string]string{}
	for dir, names := range map[string][]string{
		m.Host.Layout.ConfigDir: {"postgresql.conf", "postgresql.base.conf", "pg_hba.conf", "pg_ident.conf"},
		m.Host.DataDir + "/":    {"postgresql.auto.conf", patroniDynamicFile}, // the two directories may be the same
	} {
		for _, name := range names {
			path := filepath.Join(dir, name)
			text, err := hostdir.ReadPostgresFile(path)
			if err == nil {
				files[path] = string(text)
			} else if !errors.Is(err, fs.ErrNotExist) {
				return nil, errhint.With(err, "run: chown postgres: %s", path)
			}
		}
	}
	return files, nil
}

// restoreServerFiles puts the manager's files back, and applies them.
func (m *migration) restoreServerFiles(ctx context.Context) error {
	for path, text := range m.Saved {
		const script = `umask 077 && cat >"$1" && sync "$1" "${1%/*}"`
		_, err := runWithInput(ctx, strings.NewReader(text), "runuser", "-u", "postgres", "--", "sh", "-c", script, "sh", path)
		if err != nil {
			return fmt.Errorf("could not restore %s: %w", path, err)
		}
	}
	return m.reloadServer(ctx)
}

func (m *migration) postmaster() (postmaster, error) {
	owner, err := proc.Unprivileged()
	if err != nil {
		return postmaster{}, err
	}
	server, running := findPostmaster(m.Host.DataDir, owner)
	return server, require(running, "PostgreSQL is not running")
}

// reloadServer does nothing unless the server is running.
func (m *migration) reloadServer(ctx context.Context) error {
	if m.Host.IsWitness() {
		return nil
	}
	server, err := m.postmaster()
	if err != nil {
		return nil //nolint:nilerr // its next start reads the files
	}
	_, err = runAsPostgres(ctx, filepath.Join(server.binDir, "pg_ctl"), "reload", "--pgdata", m.Host.DataDir)
	return err
}

// setComments turns the migration's Lines into comments, or back.
func (m *migration) setComments(on bool) error {
	for path, lines := range m.Lines {
		path, err := filepath.EvalSymlinks(path)
		if err == nil {
			err = rewriteFile(path, func(text string) string { return withComments(text, lines, on) })
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func withComments(text string, lines []string, on bool) string {
	var result strings.Builder
	for line := range strings.Lines(text) {
		if plain := strings.TrimPrefix(line, commentPrefix); slices.Contains(lines, strings.TrimSpace(plain)) {
			line = plain
			if on {
				line = commentPrefix + plain
			}
		}
		result.WriteString(line)
	}
	return result.String()
}

// rewriteFile atomically changes the text of a file, and keeps its owner and mode.
func rewriteFile(path string, change func(string) string) error {
	var stat syscall.Stat_t
	if err := syscall.Lstat(path, &stat); err != nil {
		return err
	}
	text, err := readRegularFile(path)
	changed := change(string(text))
	if err != nil || changed == string(text) {
		return err
	}
	err = fsutil.Replace(path, []byte(changed), func(f *os.File) error {
		return errors.Join(f.Chown(int(stat.Uid), int(stat.Gid)), f.Chmod(fs.FileMode(stat.Mode).Perm()), f.Sync())
	})
	if err != nil {
		return fmt.Errorf("could not write %s: %w", path, err)
	}
	return fsutil.Sync(filepath.Dir(path))
}
