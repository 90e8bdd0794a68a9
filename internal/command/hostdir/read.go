package hostdir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/migrate"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// ReadOwnFile refuses a file of another user, such as postgres, who could otherwise control what root sets up.
func ReadOwnFile(path string) ([]byte, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, errhint.With(fmt.Errorf("could not read the configuration: %w", err), "run this command as root")
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() || !info.Mode().IsRegular() {
		return nil, errhint.Flag("config", path, "it already exists, and is not a regular file of the current user",
			"run this command as root, and make root:postgres the owner of the file")
	}
	return os.ReadFile(path)
}

// ReadPostgresFile reads a small file in a directory of the user postgres. It refuses the file of another user, which
// postgres could otherwise have root read through a link.
func ReadPostgresFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0) // it may be a pipe or a device
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // it is only read
	var stat syscall.Stat_t
	owner, err := proc.Unprivileged()
	if err != nil || syscall.Fstat(int(f.Fd()), &stat) != nil || stat.Mode&syscall.S_IFMT != syscall.S_IFREG ||
		owner != nil && stat.Uid != owner.Uid {
		return nil, fmt.Errorf("%s is not a regular file of the user postgres", path)
	}
	return io.ReadAll(io.LimitReader(f, fsutil.SmallFileMax))
}

// ReadBackupOptions returns the content of hostfile.BackupOptionsFile, which may belong to root or to postgres.
func ReadBackupOptions() (string, error) {
	text, err := ReadOwnFile(hostfile.BackupOptionsFile)
	if err != nil {
		text, err = ReadPostgresFile(hostfile.BackupOptionsFile)
	}
	return string(text), err
}

// LoadConfig returns the agent's configuration for h, with the operator's own file. It does not read pgha.yml, which
// may be damaged.
func LoadConfig(h *hostfile.Host) (*config.Config, error) {
	text, err := h.Render("pgha.yml")
	if err != nil {
		return nil, err
	}
	if _, err := ReadOwnFile(config.LocalFile(h.ConfigFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return config.ParseWithLocalFile(h.ConfigFile, []byte(text))
}

// EarlierFiles returns the files of a host that has no host.json because an earlier version has set it up.
func EarlierFiles(configFile string) (migrate.HostFiles, bool) {
	read := func(name string) []byte {
		text, _ := ReadOwnFile(filepath.Join(filepath.Dir(configFile), name)) // most hosts lack some of the files
		return text
	}
	return migrate.ReadHost(read(filepath.Base(configFile)), read)
}

// Exists reports whether path names a file, a directory or a link.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
