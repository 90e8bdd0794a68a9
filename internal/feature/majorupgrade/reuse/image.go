// Package reuse lets a standby keep its relation files across a major upgrade.
//
// It follows the procedure of pg_upgrade's manual, with an image in place of rsync, so that the primary need not stay
// down. The leader writes the image before the new version first runs (WriteImage). A standby combines it with hard
// links to its own files (Standby.Assemble), and later compares those with another member's (Comparison).
// docs/development/proofs.md has the argument, under "Reusing a standby's files".
package reuse

import (
	"bufio"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// ImagePath is the location of the image in the leader's data directory, where the rewind role can read it. Base
// backups, pg_rewind and pg_checksums skip names with this prefix.
const ImagePath = "base/pgsql_tmp_pgha_upgrade"

const (
	// maxChanged limits, in bytes, the relations that are copied because they changed after the shutdown checkpoint.
	maxChanged = 256 << 20
	// spareSpace is the disk space, in bytes, that must remain free beside an image or its content.
	spareSpace = 128 << 20
)

// File is a file, by its path relative to the data directory.
type File struct {
	Path string `json:"path"`
	Size int64  `json:"size"`
	// Old is the path of a reused file in the old version.
	Old string `json:"old,omitempty"`
}

// Manifest is the first line of an image. The content of the files in Copied follows it.
type Manifest struct {
	// Old and New are the pg_control of the two versions, each after a clean shutdown.
	Old  wal.ControlData `json:"old"`
	New  wal.ControlData `json:"new"`
	Dirs []string        `json:"dirs"`
	// Copied lists the files that pg_upgrade has created, and Reused the segments of the main forks that it has linked.
	Copied []File `json:"copied"`
	Reused []File `json:"reused"`
}

type inode struct{ device, number uint64 }

type entry struct {
	File
	inode    inode
	modified int64
}

// Inventory describes the old version at its shutdown checkpoint.
type Inventory struct {
	Control wal.ControlData
	files   map[inode]entry
}

// TakeInventory records the files of a stopped server. pg_upgrade starts that server again, and no standby receives
// what it writes then.
func TakeInventory(dataDir string, major int, control wal.ControlData) (Inventory, error) {
	inventory := Inventory{control, map[inode]entry{}}
	_, files, err := list(dataDir, major, "base", "pg_tblspc")
	for _, f := range files {
		inventory.files[f.inode] = f
	}
	return inventory, err
}

// list returns everything at and below the given paths, parents first. Of a tablespace, it returns one major version.
func list(dataDir string, major int, paths ...string) (dirs []string, files []entry, _ error) {
	for ; len(paths) > 0; paths = paths[1:] {
		path := paths[0]
		name, inTablespace := filepath.Base(path), filepath.Dir(filepath.Dir(path)) == "pg_tblspc"
		if strings.HasPrefix(name, "pgsql_tmp") ||
			inTablespace && !strings.HasPrefix(name, fmt.Sprintf("PG_%d_", major)) {
			continue
		}
		info, err := os.Stat(filepath.Join(dataDir, path))
		if err != nil {
			return nil, nil, err
		}
		if st, ok := info.Sys().(*syscall.Stat_t); ok && !info.IsDir() {
			files = append(files, entry{
				File{Path: path, Size: info.Size()},
				inode{st.Dev, st.Ino},
				info.ModTime().UnixNano(),
			})
			continue
		}
		// their content belongs to one server
		dirs = append(dirs, path)
		if path == "pg_replslot" || path == "pg_stat" {
			continue
		}
		children, err := os.ReadDir(filepath.Join(dataDir, path))
		if err != nil {
			return nil, nil, err
		}
		for _, child := range children {
			paths = append(paths, filepath.Join(path, child.Name()))
		}
	}
	return dirs, files, nil
}

// splitFork splits a path such as base/5/16384_vm.1 into base/5/16384, vm and 1. The main fork and the first segment
// are empty.
func splitFork(path string) (relation, fork, segment string) {
	dir, name := filepath.Split(path)
	name, segment, _ = strings.Cut(name, ".")
	name, fork, _ = strings.Cut(name, "_")
	return dir + name, fork, segment
}

// classify sorts the files of the new version into m. A relation is reused or copied with all of its forks, because a
// visibility map is valid only for the heap pages of its own server.
func (m *Manifest) classify(files []entry, before Inventory) error {
	unlogged, changed := map[string]bool{}, map[string]bool{}
	for _, f := range files {
		relation, fork, _ := splitFork(f.Path)
		if fork == "init" {
			unlogged[relation] = true
		} else if old, linked := before.files[f.inode]; !linked || old.Size != f.Size || old.modified != f.modified {
			changed[relation] = true
		}
	}
	var changedBytes int64
	for _, f := range files {
		relation, fork, _ := splitFork(f.Path)
		switch old, linked := before.files[f.inode]; {
		case unlogged[relation] && fork != "init", filepath.Base(f.Path) == "pg_internal.init":
		case unlogged[relation] || changed[relation]:
			m.Copied = append(m.Copied, f.File)
			if linked {
				changedBytes += f.Size
			}
		case fork == "":
			m.Reused = append(m.Reused, File{f.Path, f.Size, old.Path})
		}
	}
	if changedBytes > maxChanged {
		return fmt.Errorf("relations of %d MB were modified while pg_upgrade ran", changedBytes>>20)
	}
	return nil
}

// checkSpace fails unless the copied files fit into dir.
func (m *Manifest) checkSpace(dir string) error {
	need := int64(spareSpace)
	for _, f := range m.Copied {
		need += f.Size
	}
	free, err := datadir.FreeSpace(dir)
	if err == nil && free < need {
		err = fmt.Errorf("%s has %d MB of free disk space, but needs %d MB", dir, free>>20, need>>20)
	}
	return err
}

// WriteImage writes ImagePath in dataDir, which must be the stopped result of pg_upgrade --link. It does not sync the
// file, and leaves none after an error.
func WriteImage(ctx context.Context, dataDir string, major int, control wal.ControlData, before Inventory) error {
	end, err := wal.ShutdownCheckpointEnd(filepath.Join(dataDir, "pg_wal"), control)
	if err != nil {
		return err
	}
	dirs, all, err := list(dataDir, major, append(datadir.ClusterDirs(), "PG_VERSION")...)
	if err != nil {
		return err
	}
	segment := func(at pgstate.LSN) string {
		return "pg_wal/" + wal.FileName(control.Timeline, uint64(at), uint64(control.WALSegmentSize))
	}
	var files []entry
	for _, f := range all {
		if !strings.HasPrefix(f.Path, "pg_wal/") || f.Path == segment(control.Checkpoint) || f.Path == segment(end-1) {
			files = append(files, f)
		}
	}
	m := Manifest{Old: before.Control, New: control, Dirs: dirs}
	if err := errors.Join(m.classify(files, before), m.checkSpace(dataDir)); err != nil {
		return err
	}
	path := filepath.Join(dataDir, ImagePath)
	if err := create(path, 0o600, func(w io.Writer) error { return m.write(ctx, w, dataDir) }); err != nil {
		return errors.Join(err, os.RemoveAll(path))
	}
	return nil
}

// write uses gzip only for its checksum, because compression would extend the outage.
func (m *Manifest) write(ctx context.Context, w io.Writer, dataDir string) error {
	buffered := bufio.NewWriterSize(w, chunkSize)
	out, err := gzip.NewWriterLevel(buffered, gzip.NoCompression)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(out).Encode(m); err != nil {
		return err
	}
	for _, f := range m.Copied {
		in, err := os.Open(filepath.Join(dataDir, f.Path))
		if err != nil {
			return err
		}
		_, err = io.CopyN(out, in, f.Size)
		if err := errors.Join(err, in.Close(), ctx.Err()); err != nil {
			return err
		}
	}
	return errors.Join(out.Close(), buffered.Flush())
}

// create fails if the file exists, so it never writes through a hard link.
func create(path string, mode fs.FileMode, fill func(io.Writer) error) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	return errors.Join(f.Chmod(mode), fill(f), f.Close())
}
