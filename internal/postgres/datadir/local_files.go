package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// Besides the cluster's data, a data directory contains local files: this host's configuration, certificates, scripts,
// server logs, and symbolic links to other volumes. A base backup brings the source's versions of these files, and
// pg_rewind removes those that the source lacks. They are therefore saved in the state directory first, and restored
// when the data is complete again, even if that takes days and several attempts.

const (
	// localDirName contains the saved files. It is named localDirPartial until all of them have been saved.
	localDirName, localDirPartial = "local_files", "local_files.partial"
	// templateDirName is an empty directory among the saved files with the attributes of the data directory.
	templateDirName = "pg_data"
	// localPartName is the temporary name during copying, so that a partial file is never restored.
	localPartName = "local_files.tmp"
	// maxCopyBytes and maxCopyFiles limit an entry that is copied, either because it cannot be renamed or because it is
	// needed in both places.
	maxCopyBytes, maxCopyFiles = 16 << 20, 10000
)

func (d *Dir) localDir() string { return filepath.Join(d.stateDir, localDirName) }

// isClusterEntry reports whether a top-level entry of a data directory is cluster data, which a clone must take from
// its source. Unknown directories count as cluster data, because some extensions store tables in them. Symbolic links
// are local files unless they replace a PostgreSQL directory such as pg_wal.
func isClusterEntry(dir string, e os.DirEntry) bool {
	switch name := e.Name(); {
	case name == "lost+found" || strings.HasPrefix(name, ".s.PGSQL.") || slices.Contains(ClusterDirs(), name):
		return true
	case !e.IsDir():
		switch name {
		case "PG_VERSION", "backup_label", "backup_label.old", "tablespace_map", "tablespace_map.old",
			"backup_manifest", "recovery.signal",
			"standby.signal", "recovery.conf", "postmaster.pid", "postmaster.opts", "promote", "logrotate",
			"current_logfiles", IDFile,
			OriginFile, VolumesFile:
			return true
		}
		return strings.HasSuffix(name, ".tmp") || strings.HasSuffix(name, ".check")
	case name == "log" || name == "pg_log" || strings.HasPrefix(name, "."):
		return false
	}
	return !hasOnlyTextFiles(filepath.Join(dir, e.Name()))
}

// ClusterDirs lists the directories that PostgreSQL creates. They are cluster data even if they are symbolic links,
// since restoring such a link over a new clone would point it at old data. pg_stat_tmp is omitted because its contents
// do not survive a restart.
func ClusterDirs() []string {
	return strings.Fields(
		`base global pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial pg_snapshots
		pg_stat pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact`,
	)
}

// hasOnlyTextFiles reports whether a directory contains only configuration files, certificates, scripts or logs.
func hasOnlyTextFiles(dir string) bool {
	const extensions = " .conf .crt .cer .pem .key .crl .r0 .sh .py .pl .sql .txt .md .log .csv .json .yml .yaml .ini .env .gz "
	texts := 0
	err := filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			texts++
			if ext := filepath.Ext(e.Name()); ext == "" || !strings.Contains(extensions, " "+ext+" ") {
				return errors.New("unrecognized file type")
			}
		}
		return err
	})
	return err == nil && texts > 0
}

// SaveLocalFiles moves the local files to the state directory, unless they are already there. Small files are also left
// in place, so that the old data can still be inspected or started. before is the marker of the previous unfinished
// operation, if any. destructive is true if the files that remain in the data directory will be lost. On error, the
// files and the marker are restored.
func (d *Dir) SaveLocalFiles(before *Marker, destructive bool) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("could not save or restore host-specific files of the data directory: %w",
				errors.Join(err, d.RestoreMarker(before), d.RecoverLocalFiles()))
		}
	}()
	saved, partial := d.localDir(), filepath.Join(d.stateDir, localDirPartial)
	if _, err := os.Lstat(saved); err == nil {
		if before != nil {
			return nil // the files now in the data directory may be from a different member
		}
		if err := d.RestoreLocalFiles(); err != nil {
			return err
		}
	}
	if before != nil && !slices.Contains([]Operation{OpRewind, OpPreserve, OpRemove}, before.Operation) {
		return nil // an unfinished clone or initdb contains no local files
	}
	return fsutil.Sequence(
		func() error { return errors.Join(d.EnsureDir(d.stateDir), d.EnsureDir(partial)) },
		func() error { return d.saveAll(partial, destructive) },
		func() error {
			return errors.Join(d.saveLayout(partial),
				mkdirWithAttributes(filepath.Join(partial, templateDirName), d.path), fsutil.Sync(partial))
		},
		func() error { return os.Rename(partial, saved) },
		func() error { return fsutil.Sync(d.stateDir) },
	)
}

// saveAll moves all local files out of the data directory. For destructive, see SaveLocalFiles.
func (d *Dir) saveAll(to string, destructive bool) error {
	entries, err := os.ReadDir(d.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if path := d.Path(e.Name()); destructive && e.IsDir() && e.Name() != "lost+found" &&
			cannotEmpty(d.Path("base"), path) {
			// pg_rewind or the removal would fail halfway. Do not wrap os.ErrPermission, which would make the caller
			// retry indefinitely.
			return fmt.Errorf("%s is not owned by the PostgreSQL user: change its owner with chown", path)
		}
	}
	for _, e := range entries {
		if isClusterEntry(d.path, e) {
			continue
		}
		if err := d.saveOne(d.Path(e.Name()), filepath.Join(to, e.Name())); err != nil {
			if destructive && !errors.Is(err, errLarge) {
				return err
			}
			// The file does not block the operation, so leave it in the old data directory.
			d.log.Warn("could not save a host-specific file; it will be missing from the new data directory",
				zap.String("path", d.Path(e.Name())), zap.Error(err))
		}
	}
	return nil
}

// cannotEmpty reports whether the user who owns the path owner lacks permission to empty dir.
func cannotEmpty(owner, dir string) bool {
	var a, b unix.Stat_t
	if unix.Stat(owner, &a) != nil || unix.Lstat(dir, &b) != nil || a.Uid == b.Uid || b.Mode&0o022 != 0 {
		return false
	}
	entries, err := os.ReadDir(dir)
	return err != nil || len(entries) > 0
}

// saveOne moves an entry and, if it is small, leaves a duplicate behind. For a symbolic link, the target is duplicated.
func (d *Dir) saveOne(from, to string) error {
	if _, err := os.Lstat(to); err == nil {
		return nil // saved before a crash; the remaining entry is the duplicate
	}
	if os.Rename(from, to) != nil {
		return d.saveByCopy(from, to)
	}
	subject := to
	if target, err := filepath.EvalSymlinks(to); err == nil {
		subject = target
	}
	if checkSmall(subject) != nil || copyTree(subject, from) != nil {
		_ = fsutil.RemoveAll(from)
	}
	return nil
}

// saveByCopy atomically copies an entry into the state directory.
func (d *Dir) saveByCopy(from, to string) error {
	if err := checkSmall(from); err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}
	part := filepath.Join(d.stateDir, localPartName)
	err := errors.Join(fsutil.RemoveAll(part), copyTree(from, part))
	if err == nil {
		err = os.Rename(part, to)
	}
	return errors.Join(err, fsutil.RemoveAll(part))
}

var errLarge = errors.New("too large to copy")

// checkSmall returns errLarge as soon as path is found to exceed the copy limits.
func checkSmall(path string) error {
	size, files := int64(0), 0
	return filepath.WalkDir(path, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		size, files = size+info.Size(), files+1
		if size > maxCopyBytes || files > maxCopyFiles {
			return errLarge
		}
		return nil
	})
}

// copyTree copies a file, symbolic link or directory to a new path.
func copyTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		return copyEntry(path, filepath.Join(to, rel), e)
	})
}

func copyEntry(from, to string, e fs.DirEntry) error {
	info, err := e.Info()
	if err != nil {
		return err
	}
	switch {
	case e.IsDir():
		return mkdirLike(to, info)
	case e.Type()&fs.ModeSymlink != 0:
		target, err := os.Readlink(from)
		if err != nil {
			return err
		}
		return os.Symlink(target, to)
	case !e.Type().IsRegular():
		return nil // sockets and pipes are recreated by their users
	}
	return fsutil.CopyFile(from, to, func(out *os.File) error {
		mode := info.Mode().Perm()
		if sys, ok := info.Sys().(*syscall.Stat_t); ok && out.Chown(int(sys.Uid), int(sys.Gid)) != nil {
			mode &= 0o700 // PostgreSQL rejects a private key that it owns if other users can access it
		}
		return out.Chmod(mode)
	})
}

// RestoreLocalFiles moves the saved local files back, replacing any versions that came from the source.
func (d *Dir) RestoreLocalFiles() error {
	for _, dir := range []string{d.localDir(), filepath.Join(d.stateDir, localDirPartial)} {
		entries, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("could not save or restore host-specific files of the data directory: %w", err)
		}
		for _, e := range entries {
			if e.Name() == "pg_wal" || e.Name() == "pg_tblspc" || e.Name() == templateDirName {
				continue // these only record layout and attributes
			}
			if err := d.restoreOne(filepath.Join(dir, e.Name()), d.Path(e.Name())); err != nil {
				return fmt.Errorf("could not save or restore host-specific files of the data directory: %w", err)
			}
		}
		if err := errors.Join(fsutil.Sync(d.path), fsutil.RemoveAll(dir)); err != nil {
			return fmt.Errorf("could not save or restore host-specific files of the data directory: %w", err)
		}
	}
	return nil
}

func (d *Dir) restoreOne(from, to string) error {
	is, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if old, err := os.Lstat(to); err == nil && (old.IsDir() || is.IsDir()) {
		if err := fsutil.RemoveAll(to); err != nil {
			return err
		}
	}
	if os.Rename(from, to) == nil {
		return nil
	}
	_ = os.Remove(to) // a bind-mounted file cannot be removed and is overwritten instead
	return copyTree(from, to)
}

// RecoverLocalFiles calls RestoreLocalFiles if saved files exist and the directory is a complete cluster. This happens
// after an interrupted restore, or after the operator has restored the data manually.
func (d *Dir) RecoverLocalFiles() error {
	if _, err := os.Lstat(d.localDir()); err != nil {
		if _, err := os.Lstat(filepath.Join(d.stateDir, localDirPartial)); err != nil {
			return nil //nolint:nilerr // no files are saved
		}
	}
	if st, err := d.State(); err != nil || st != Cluster {
		return err
	}
	return d.RestoreLocalFiles()
}

// mkdirWithAttributes creates an empty directory with the owner, mode and extended attributes (ACLs, SELinux label) of
// like.
func mkdirWithAttributes(dir, like string) error {
	st, err := os.Stat(like)
	if err != nil {
		return err
	}
	if err := mkdirLike(dir, st); errors.Is(err, fs.ErrExist) {
		_ = os.Chmod(dir, st.Mode().Perm()) // a mount point may have a different owner
	} else if err != nil {
		return err
	}
	names := make([]byte, 64<<10)
	n, err := unix.Listxattr(like, names)
	if err != nil {
		return nil //nolint:nilerr // a file system without attributes
	}
	for name := range strings.SplitSeq(strings.TrimRight(string(names[:n]), "\x00"), "\x00") {
		value := make([]byte, 64<<10)
		if n, err := unix.Getxattr(like, name, value); err == nil && name != "" {
			_ = unix.Setxattr(dir, name, value[:n], 0) // some attributes require privileges
		}
	}
	return nil
}

// saveDotFiles moves dot files out of an otherwise empty data directory, because pg_basebackup and initdb reject them.
func (d *Dir) saveDotFiles() error {
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") {
			continue
		}
		if err := d.EnsureDir(d.localDir()); err != nil {
			return err
		}
		from, to := d.Path(e.Name()), filepath.Join(d.localDir(), e.Name())
		if os.Rename(from, to) == nil || d.saveByCopy(from, to) != nil {
			continue // the caller reports any file that remains
		}
		if err := fsutil.RemoveAll(from); err != nil {
			return err
		}
	}
	return nil
}

// AlignModes makes the modes of a clone consistent with its data directory: if the group can read the directory (row
// H-228), it can read all cluster files. Cloned files arrive with the source's modes. If the data directory was newly
// created, it takes its mode from the source instead.
func (d *Dir) AlignModes() error {
	st, err := os.Stat(d.Path("PG_VERSION"))
	if err == nil && d.createdDir && st.Mode().Perm()&0o040 != 0 {
		return os.Chmod(d.path, 0o750) //nolint:gosec // matches the group access of the source
	}
	if err != nil || st.Mode().Perm() == d.FileMode() || d.FileMode() == 0o600 {
		return err
	}
	links, err := d.Links()
	if err != nil {
		return err
	}
	dirs := d.clusterEntries() // local files such as private keys keep their modes
	for _, l := range links {
		dirs = append(dirs, l.Target)
	}
	for _, dir := range dirs {
		if st, err := os.Lstat(dir); err == nil && st.Mode()&fs.ModeSymlink != 0 {
			continue // its target is in the list
		}
		if err := openToGroup(dir); err != nil {
			return fmt.Errorf("could not grant group access to the cloned files: %w", err)
		}
	}
	return nil
}

func openToGroup(path string) error {
	const dirMode, fileMode = 0o750, 0o640
	root, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	return fs.WalkDir(root.FS(), filepath.Base(path), func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return root.Chmod(path, dirMode)
		case e.Type().IsRegular():
			return root.Chmod(path, fileMode)
		}
		return nil
	})
}

// If the WAL or a tablespace is on a separate volume, a new clone must use the same location. The locations are read
// from the symbolic links in the data directory or, once that has been removed, from links saved in the state
// directory.

// saveLayout recreates the symbolic links of the data directory in dir.
func (d *Dir) saveLayout(dir string) error {
	wal, tablespaces := d.Layout()
	links := map[string]string{}
	if wal != "" {
		links["pg_wal"] = wal
	}
	for id, target := range tablespaces {
		links[filepath.Join("pg_tblspc", id)] = target
	}
	for name, target := range links {
		to := filepath.Join(dir, name)
		if err := d.EnsureDir(filepath.Dir(to)); err != nil {
			return err
		}
		if err := os.Symlink(target, to); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// Layout returns the target of pg_wal, if it is a symbolic link, and the tablespace locations by OID.
func (d *Dir) Layout() (wal string, tablespaces map[string]string) {
	from := d.localDir()
	if _, err := os.Lstat(from); err != nil {
		from = d.path
	}
	tablespaces = map[string]string{}
	link := filepath.Join(from, "pg_wal")
	// test the link itself, since a parent directory may also be a link
	if target, err := os.Readlink(link); err == nil {
		wal = target // the target may be missing; it can be recreated
		if target, err := filepath.EvalSymlinks(link); err == nil {
			wal = target
		}
	}
	entries, _ := os.ReadDir(filepath.Join(from, "pg_tblspc"))
	for _, e := range entries {
		if target, err := os.Readlink(filepath.Join(from, "pg_tblspc", e.Name())); err == nil {
			if fsutil.Inside(target, d.path) && !d.Contains(target) {
				target = resolveExisting(target) // the link in between is missing during a clone
			}
			tablespaces[e.Name()] = filepath.Clean(target)
		}
	}
	return wal, tablespaces
}

// RestoreAttributes gives the data directory the mode and extended attributes that were saved with the local files.
func (d *Dir) RestoreAttributes() error {
	return mkdirWithAttributes(d.path, filepath.Join(d.localDir(), templateDirName))
}
