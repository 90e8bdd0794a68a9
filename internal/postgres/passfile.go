package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// errUnsafePath means that another user controls a path.
var errUnsafePath = errors.New("unsafe path")

// writePassFile writes the WAL receiver's password (row H-227).
func (w *configWriter) writePassFile() error {
	if w.spec.Upstream == nil || w.config.now.Load().Replication.Password == "" {
		return nil
	}
	text, err := passText(*w.spec.Upstream, w.config.now.Load().Replication)
	if err != nil {
		return err
	}
	w.config.passLines = text
	return w.config.ensurePassLines()
}

// EnsurePassFile restores pgha's lines in the password file. The file is often in /tmp, where cleanup jobs delete it,
// and a standby cannot reconnect without it.
func (cf *ConfigFiles) EnsurePassFile(context.Context) error {
	cf.files.Lock()
	defer cf.files.Unlock()
	return cf.ensurePassLines()
}

// passFile returns the WAL receiver's password file: the configured one, unless another user has been found to control
// it. The choice then stays until the agent restarts.
func (cf *ConfigFiles) passFile() string {
	if !cf.passFileUnsafe.Load() && cf.opt.PassFile != cf.defaultPassFile() {
		_, err := cf.resolveOwned(cf.opt.PassFile)
		cf.abandonUnsafePassFile(err)
	}
	if cf.passFileUnsafe.Load() {
		return cf.defaultPassFile()
	}
	return cf.opt.PassFile
}

func (cf *ConfigFiles) defaultPassFile() string { return filepath.Join(cf.opt.StateDir, "pgpass") }

func (cf *ConfigFiles) abandonUnsafePassFile(err error) {
	if errors.Is(err, errUnsafePath) && !cf.passFileUnsafe.Swap(true) {
		cf.log.Warn("another user controls postgresql.pgpass; using a password file in the state directory instead",
			zap.String("path", cf.defaultPassFile()), zap.Error(err))
	}
}

func (cf *ConfigFiles) ensurePassLines() error {
	if cf.passLines == "" {
		return nil
	}
	path := cf.passFile()
	if path != cf.defaultPassFile() {
		err := cf.mergeSharedPassFile(path)
		cf.abandonUnsafePassFile(err)
		if !errors.Is(err, errUnsafePath) {
			return err
		}
	}
	if err := cf.Data.EnsureDir(cf.opt.StateDir); err != nil {
		return err
	}
	return cf.mergePassFile(resolveLinks(cf.defaultPassFile()))
}

// mergeSharedPassFile is mergePassFile for a path in which other users may create files, such as one in /tmp.
func (cf *ConfigFiles) mergeSharedPassFile(path string) error {
	target, err := cf.resolveOwned(path)
	if err == nil {
		err = cf.Data.EnsureDir(filepath.Dir(target))
	}
	if err == nil {
		target, err = cf.resolveOwned(path) // another user may have created a missing directory first
	}
	if err != nil {
		return err
	}
	return cf.mergePassFile(target)
}

// mergePassFile replaces pgha's lines in a file. The WAL receiver reads the file on each connection, so no reload is
// needed.
func (cf *ConfigFiles) mergePassFile(path string) error {
	var old []byte
	var mode fs.FileMode
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err == nil {
		defer func() { _ = f.Close() }()
		st, err := f.Stat()
		if err != nil {
			return err
		}
		mode = st.Mode()
		if !mode.IsRegular() || !cf.trustsOwner(st) {
			return fmt.Errorf("%w: %s is not a regular file of this user", errUnsafePath, path)
		}
		if old, err = io.ReadAll(io.LimitReader(f, fsutil.SmallFileMax)); err != nil {
			return err
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text := conf.MergePassFile(string(old), cf.passLines)
	if text == string(old) && mode == 0o600 {
		return nil
	}
	return cf.Data.WriteFile(path, []byte(text), 0o600)
}

// resolveOwned resolves the symbolic links in a path, whose end need not exist. It returns errUnsafePath if a
// directory, link or file on the way belongs to another user, who could redirect the write.
func (cf *ConfigFiles) resolveOwned(path string) (string, error) {
	const maxLinks = 40 // Linux's limit
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	at, names := "/", strings.Split(path, "/")
	for links := 0; len(names) > 0; {
		next := filepath.Join(at, names[0])
		names = names[1:]
		st, err := os.Lstat(next)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return filepath.Join(next, filepath.Join(names...)), nil
		case err != nil:
			return "", err
		case next != "/" && !cf.trustsOwner(st):
			return "", fmt.Errorf("%w: %s belongs to another user", errUnsafePath, next)
		case st.Mode()&fs.ModeSymlink == 0:
			at = next
			continue
		}
		target, err := os.Readlink(next)
		links++
		if err != nil || links > maxLinks {
			return "", fmt.Errorf("could not follow the link %s: %w", next, cmp.Or(err, error(syscall.ELOOP)))
		}
		if filepath.IsAbs(target) {
			at = "/"
		}
		names = slices.Concat(strings.Split(target, "/"), names)
	}
	return at, nil
}

// trustsOwner reports whether a file belongs to root or to the user that runs PostgreSQL.
func (cf *ConfigFiles) trustsOwner(st fs.FileInfo) bool {
	user := uint32(os.Geteuid())
	if cf.runner.Credential != nil {
		user = cf.runner.Credential.Uid
	}
	owner := st.Sys().(*syscall.Stat_t).Uid
	return owner == 0 || owner == user
}
