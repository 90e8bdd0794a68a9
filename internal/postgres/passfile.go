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
	if w.spec.Upstream == nil || w.s.now.Load().Replication.Password == "" {
		return nil
	}
	text, err := passText(*w.spec.Upstream, w.s.now.Load().Replication)
	if err != nil {
		return err
	}
	w.s.passLines = text
	return w.s.ensurePassLines()
}

// EnsurePassFile restores pgha's lines in the password file. The file is often in /tmp, where cleanup jobs delete it,
// and a standby cannot reconnect without it.
func (s *Server) EnsurePassFile(context.Context) error {
	s.files.Lock()
	defer s.files.Unlock()
	return s.ensurePassLines()
}

// passFile returns the WAL receiver's password file: the configured one, unless another user has been found to control
// it. The choice then stays until the agent restarts.
func (s *Server) passFile() string {
	if !s.passFileUnsafe.Load() && s.opt.PassFile != s.defaultPassFile() {
		_, err := s.resolveOwned(s.opt.PassFile)
		s.abandonUnsafePassFile(err)
	}
	if s.passFileUnsafe.Load() {
		return s.defaultPassFile()
	}
	return s.opt.PassFile
}

func (s *Server) defaultPassFile() string { return filepath.Join(s.opt.StateDir, "pgpass") }

func (s *Server) abandonUnsafePassFile(err error) {
	if errors.Is(err, errUnsafePath) && !s.passFileUnsafe.Swap(true) {
		s.log.Warn("another user controls postgresql.pgpass; using a password file in the state directory instead",
			zap.String("path", s.defaultPassFile()), zap.Error(err))
	}
}

func (s *Server) ensurePassLines() error {
	if s.passLines == "" {
		return nil
	}
	path := s.passFile()
	if path != s.defaultPassFile() {
		err := s.mergeSharedPassFile(path)
		if s.abandonUnsafePassFile(err); !errors.Is(err, errUnsafePath) {
			return err
		}
	}
	if err := s.Data.EnsureDir(s.opt.StateDir); err != nil {
		return err
	}
	return s.mergePassFile(resolveLinks(s.defaultPassFile()))
}

// mergeSharedPassFile is mergePassFile for a path in which other users may create files, such as one in /tmp.
func (s *Server) mergeSharedPassFile(path string) error {
	target, err := s.resolveOwned(path)
	if err == nil {
		err = s.Data.EnsureDir(filepath.Dir(target))
	}
	if err == nil {
		target, err = s.resolveOwned(path) // another user may have created a missing directory first
	}
	if err != nil {
		return err
	}
	return s.mergePassFile(target)
}

// mergePassFile replaces pgha's lines in a file. The WAL receiver reads the file on each connection, so no reload is
// needed.
func (s *Server) mergePassFile(path string) error {
	var old []byte
	var mode fs.FileMode
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err == nil {
		defer func() { _ = f.Close() }()
		st, err := f.Stat()
		if err != nil {
			return err
		}
		if mode = st.Mode(); !mode.IsRegular() || !s.trustsOwner(st) {
			return fmt.Errorf("%w: %s is not a regular file of this user", errUnsafePath, path)
		}
		if old, err = io.ReadAll(io.LimitReader(f, fsutil.SmallFileMax)); err != nil {
			return err
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text := conf.MergePassFile(string(old), s.passLines)
	if text == string(old) && mode == 0o600 {
		return nil
	}
	return s.Data.WriteFile(path, []byte(text), 0o600)
}

// resolveOwned resolves the symbolic links in a path, whose end need not exist. It returns errUnsafePath if a
// directory, link or file on the way belongs to another user, who could redirect the write.
func (s *Server) resolveOwned(path string) (string, error) {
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
		case next != "/" && !s.trustsOwner(st):
			return "", fmt.Errorf("%w: %s belongs to another user", errUnsafePath, next)
		case st.Mode()&fs.ModeSymlink == 0:
			at = next
			continue
		}
		target, err := os.Readlink(next)
		if links++; err != nil || links > maxLinks {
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
func (s *Server) trustsOwner(st fs.FileInfo) bool {
	user := uint32(os.Geteuid())
	if s.runner.Credential != nil {
		user = s.runner.Credential.Uid
	}
	owner := st.Sys().(*syscall.Stat_t).Uid
	return owner == 0 || owner == user
}
