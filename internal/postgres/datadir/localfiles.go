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

	"github.com/pgha/pgha/internal/postgres/fsutil"
)

// A data directory holds more than the cluster's data: configuration, certificates, scripts and logs of this very machine,
// links to other volumes. A copy brings those of its source, and pg_rewind removes what the source does not have. So they are
// put into the state directory before, and back into their place when the data is whole again, be it days and failures later.

const (
	// ownDirName holds them once all of them are there; until then it has the other name.
	ownDirName, ownDirBegun = "own", "own.begun"
	// ownDataDir is an empty directory like the data directory, among them.
	ownDataDir = "pg_data"
	// ownPart is one of them while it is copied: half a file must not come back as a whole one.
	ownPart = "own.part"
	// ownSmall and ownFew are what is copied where it cannot be renamed, or is to be in two places.
	ownSmall, ownFew = 16 << 20, 10000
)

func (d *Dir) ownDir() string { return filepath.Join(d.stateDir, ownDirName) }

// ofCluster says that an entry at the top of a data directory is the cluster's, which every copy must have from its source. Of a
// directory that nobody knows it is assumed: extensions keep tables in some. Links are an administrator's, but that of the WAL.
func ofCluster(dir string, e os.DirEntry) bool {
	switch name := e.Name(); {
	case name == "lost+found" || strings.HasPrefix(name, ".s.PGSQL.") || slices.Contains(clusterDirs(), name):
		return true
	case !e.IsDir():
		switch name {
		case "PG_VERSION", "backup_label", "backup_label.old", "tablespace_map", "tablespace_map.old", "backup_manifest", "recovery.signal",
			"standby.signal", "recovery.conf", "postmaster.pid", "postmaster.opts", "promote", "logrotate", "current_logfiles", IDFile:
			return true
		}
		return strings.HasSuffix(name, ".tmp") || strings.HasSuffix(name, ".check")
	case name == "log" || name == "pg_log" || strings.HasPrefix(name, "."):
		return false
	}
	return !onlyTexts(filepath.Join(dir, e.Name()))
}

// clusterDirs are those that PostgreSQL makes. One that is a link is the cluster's all the same: put over a fresh copy it would
// lead to old data. Of pg_stat_tmp nothing outlives a start.
func clusterDirs() []string {
	return strings.Fields(`base global pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial pg_snapshots
		pg_stat pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact`)
}

// onlyTexts says that a directory holds configuration, certificates, scripts or logs, and nothing else.
func onlyTexts(dir string) bool {
	const ends = " .conf .crt .cer .pem .key .crl .r0 .sh .py .pl .sql .txt .md .log .csv .json .yml .yaml .ini .env .gz "
	texts := 0
	err := filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			texts++
			if ext := filepath.Ext(e.Name()); ext == "" || !strings.Contains(ends, " "+ext+" ") {
				return errors.New("another file")
			}
		}
		return err
	})
	return err == nil && texts > 0
}

// takeOwn puts this member's own things into safety, where the data directory still holds them: before is the mark of the
// operation that was under way until now. Small ones leave a copy behind, for whoever reads or starts the old data. goes: what stays
// there will be gone. After an error everything is as it was.
func (d *Dir) SaveLocalFiles(before *Marker, goes bool) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("own files: %w", errors.Join(err, d.RestoreMarker(before), d.RecoverLocalFiles()))
		}
	}()
	own, begun := d.ownDir(), filepath.Join(d.stateDir, ownDirBegun)
	if _, err := os.Lstat(own); err == nil {
		if before != nil {
			return nil // what lies in the data directory since may be another member's
		}
		if err := d.RestoreLocalFiles(); err != nil {
			return err
		}
	}
	if before != nil && !slices.Contains([]string{"rewind", "move aside", "remove"}, before.Operation) {
		return nil // an unfinished copy of our own has nothing of this member
	}
	return fsutil.Sequence(
		func() error { return errors.Join(d.EnsureDir(d.stateDir), d.EnsureDir(begun)) },
		func() error { return d.takeAll(begun, goes) },
		func() error {
			return errors.Join(d.noteLayout(begun), makeAlike(filepath.Join(begun, ownDataDir), d.path), fsutil.Sync(begun))
		},
		func() error { return os.Rename(begun, own) },
		func() error { return fsutil.Sync(d.stateDir) },
	)
}

// takeAll moves what is not the cluster's out of the data directory. goes: what stays there will be gone.
func (d *Dir) takeAll(to string, goes bool) error {
	entries, err := os.ReadDir(d.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if path := d.Path(e.Name()); goes && e.IsDir() && e.Name() != "lost+found" && closedTo(d.Path("base"), path) {
			// Neither pg_rewind nor a removal could end what it began. No os.ErrPermission: it is not tried again and again for that.
			return fmt.Errorf("%s belongs to another user than the server: chown it", path)
		}
	}
	for _, e := range entries {
		if ofCluster(d.path, e) {
			continue
		}
		if err := d.takeOne(d.Path(e.Name()), filepath.Join(to, e.Name())); err != nil {
			if goes && !errors.Is(err, errLarge) {
				return err
			}
			// It is in the way of nothing: the old data keeps it.
			d.log.Warn("a file of this member's own stays with the old data", zap.String("path", d.Path(e.Name())), zap.Error(err))
		}
	}
	return nil
}

// closedTo says that the owner of one directory cannot empty another.
func closedTo(owner, dir string) bool {
	var a, b unix.Stat_t
	if unix.Stat(owner, &a) != nil || unix.Lstat(dir, &b) != nil || a.Uid == b.Uid || b.Mode&0o022 != 0 {
		return false
	}
	entries, err := os.ReadDir(dir)
	return err != nil || len(entries) > 0
}

// takeOne moves something, and leaves a copy where that is cheap: of a link, what it leads to.
func (d *Dir) takeOne(from, to string) error {
	if _, err := os.Lstat(to); err == nil {
		return nil // taken before a crash: what is left is the copy
	}
	if os.Rename(from, to) != nil {
		return d.takeCopy(from, to)
	}
	what := to
	if target, err := filepath.EvalSymlinks(to); err == nil {
		what = target
	}
	if checkSmall(what) != nil || copyTree(what, from) != nil {
		_ = os.RemoveAll(from)
	}
	return nil
}

// takeCopy copies something into the state directory: all of it, or nothing.
func (d *Dir) takeCopy(from, to string) error {
	if err := checkSmall(from); err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}
	part := filepath.Join(d.stateDir, ownPart)
	err := errors.Join(os.RemoveAll(part), copyTree(from, part))
	if err == nil {
		err = os.Rename(part, to)
	}
	return errors.Join(err, os.RemoveAll(part))
}

var errLarge = errors.New("too large to be copied")

// checkSmall refuses what takes long to copy, and does not look through all of it.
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
		if size, files = size+info.Size(), files+1; size > ownSmall || files > ownFew {
			return errLarge
		}
		return nil
	})
}

// copyTree copies a file, a link or a directory to where nothing is.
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
		return remakeDir(to, info)
	case e.Type()&fs.ModeSymlink != 0:
		target, err := os.Readlink(from)
		if err != nil {
			return err
		}
		return os.Symlink(target, to)
	case !e.Type().IsRegular():
		return nil // a socket or a pipe is made anew by whoever needs it
	}
	return fsutil.CopyFile(from, to, func(out *os.File) error {
		mode := info.Mode().Perm()
		if sys, ok := info.Sys().(*syscall.Stat_t); ok && out.Chown(int(sys.Uid), int(sys.Gid)) != nil {
			mode &= 0o700 // PostgreSQL wants a key that is its own to be nobody else's
		}
		return out.Chmod(mode)
	})
}

// returnOwn puts everything back into its place, over what came from elsewhere.
func (d *Dir) RestoreLocalFiles() error {
	for _, dir := range []string{d.ownDir(), filepath.Join(d.stateDir, ownDirBegun)} {
		entries, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("own files: %w", err)
		}
		for _, e := range entries {
			if e.Name() == "pg_wal" || e.Name() == "pg_tblspc" || e.Name() == ownDataDir {
				continue // these say where things are, and how
			}
			if err := d.returnOne(filepath.Join(dir, e.Name()), d.Path(e.Name())); err != nil {
				return fmt.Errorf("own files: %w", err)
			}
		}
		if err := errors.Join(fsutil.Sync(d.path), os.RemoveAll(dir)); err != nil {
			return fmt.Errorf("own files: %w", err)
		}
	}
	return nil
}

func (d *Dir) returnOne(from, to string) error {
	is, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if old, err := os.Lstat(to); err == nil && (old.IsDir() || is.IsDir()) {
		if err := os.RemoveAll(to); err != nil {
			return err
		}
	}
	if os.Rename(from, to) == nil {
		return nil
	}
	_ = os.Remove(to) // a file that is mounted there stays, and is written
	return copyTree(from, to)
}

// bringOwnBack does the same where it was interrupted, or where somebody has restored the data by hand since.
func (d *Dir) RecoverLocalFiles() error {
	if _, err := os.Lstat(d.ownDir()); err != nil {
		if _, err := os.Lstat(filepath.Join(d.stateDir, ownDirBegun)); err != nil {
			return nil //nolint:nilerr // nothing is kept
		}
	}
	if st, err := d.State(); err != nil || st != Cluster {
		return err
	}
	return d.RestoreLocalFiles()
}

// makeAlike makes an empty directory of the same owner, mode and attributes (ACLs, the label of SELinux) as another.
func makeAlike(dir, like string) error {
	st, err := os.Stat(like)
	if err != nil {
		return err
	}
	if err := remakeDir(dir, st); errors.Is(err, fs.ErrExist) {
		_ = os.Chmod(dir, st.Mode().Perm()) // a mount point may be somebody else's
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
			_ = unix.Setxattr(dir, name, value[:n], 0) // some are not this user's to set
		}
	}
	return nil
}

// takeDots clears an otherwise empty data directory of dot files, which pg_basebackup and initdb refuse.
func (d *Dir) takeDots() error {
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") {
			continue
		}
		if err := d.EnsureDir(d.ownDir()); err != nil {
			return err
		}
		from, to := d.Path(e.Name()), filepath.Join(d.ownDir(), e.Name())
		if os.Rename(from, to) == nil || d.takeCopy(from, to) != nil {
			continue // what stays is named by the caller
		}
		if err := os.RemoveAll(from); err != nil {
			return err
		}
	}
	return nil
}

// alignModes gives a copy the mode of its directory: a group that may read there (row H-228) may read all of it. The source's files
// have the mode of the source's directory, and so has a directory that nobody made here.
func (d *Dir) AlignModes() error {
	st, err := os.Stat(d.Path("PG_VERSION"))
	if err == nil && d.madeDir && st.Mode().Perm()&0o040 != 0 {
		return os.Chmod(d.path, 0o750) //nolint:gosec // as open to the group as the source is
	}
	if err != nil || st.Mode().Perm() == d.FileMode() || d.FileMode() == 0o600 {
		return err
	}
	links, err := d.Links()
	if err != nil {
		return err
	}
	dirs := d.clusterEntries() // keys, for one, must stay closed
	for _, l := range links {
		dirs = append(dirs, l.Target)
	}
	for _, dir := range dirs {
		if st, err := os.Lstat(dir); err == nil && st.Mode()&fs.ModeSymlink != 0 {
			continue // where it leads is in the list
		}
		if err := openToGroup(dir); err != nil {
			return fmt.Errorf("mode of the copy: %w", err)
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

// Where an administrator has put the WAL or a tablespace on another volume, a fresh copy goes there, too: links lead there from
// the data directory, and after it was replaced from the state directory.

// noteLayout keeps the links of the data directory in dir, where they lead to wherever they are read from.
func (d *Dir) noteLayout(dir string) error {
	wal, spaces := d.Layout()
	links := map[string]string{}
	if wal != "" {
		links["pg_wal"] = wal
	}
	for id, target := range spaces {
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

// layout says where this member has its WAL, if that is a link, and its tablespaces, by their object id.
func (d *Dir) Layout() (wal string, spaces map[string]string) {
	from := d.ownDir()
	if _, err := os.Lstat(from); err != nil {
		from = d.path
	}
	spaces = map[string]string{}
	link := filepath.Join(from, "pg_wal")
	if target, err := os.Readlink(link); err == nil { // only then: a directory above the data may be a link, too
		wal = target // it may be gone, and can be made again
		if target, err := filepath.EvalSymlinks(link); err == nil {
			wal = target
		}
	}
	entries, _ := os.ReadDir(filepath.Join(from, "pg_tblspc"))
	for _, e := range entries {
		if target, err := os.Readlink(filepath.Join(from, "pg_tblspc", e.Name())); err == nil {
			spaces[e.Name()] = filepath.Clean(target)
		}
	}
	return wal, spaces
}

// RestoreAttributes gives the data directory the mode and extended attributes that were saved with the local files.
func (d *Dir) RestoreAttributes() error {
	return makeAlike(d.path, filepath.Join(d.ownDir(), ownDataDir))
}
