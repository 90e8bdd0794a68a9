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
	"slices"
	"strconv"

	"github.com/pgha/pgha/internal/postgres/wal"
)

// maxSizeDifference is how many bytes a file may be longer on one member. A primary extends a relation without writing
// WAL, so the sizes of intact files can differ. The comparison later checks that the additional pages are empty.
const maxSizeDifference = 64 << 20

// Standby is the stopped data directory of the old version.
type Standby struct {
	Dir     string
	Control wal.ControlData
	// FileMode is the mode of new files.
	FileMode fs.FileMode
}

// Assemble creates the new version's data in target, an empty directory on the same file system, and in the standby's
// tablespaces. It changes no existing file, and syncs nothing. In the result, each reused file has the greater of its
// sizes on the two members. After an error, the caller must remove what was created.
func (s Standby) Assemble(ctx context.Context, image io.Reader, target string) (m Manifest, _ error) {
	unpacked, err := gzip.NewReader(image)
	if err != nil {
		return m, err
	}
	in := bufio.NewReader(unpacked)
	line, err := in.ReadBytes('\n')
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(line, &m); err != nil {
		return m, err
	}
	if err := errors.Join(s.check(&m), m.checkSpace(target)); err != nil {
		return m, err
	}
	for _, dir := range m.Dirs {
		if err := s.makeDir(target, dir); err != nil {
			return m, err
		}
	}
	for _, f := range m.Copied {
		if err := create(filepath.Join(target, f.Path), s.FileMode, func(w io.Writer) error {
			_, err := io.CopyN(w, in, f.Size)
			return err
		}); err != nil {
			return m, err
		}
		// this segment is incomplete, and must not be archived
		if dir, name := filepath.Split(f.Path); dir == "pg_wal/" {
			if err := os.WriteFile(filepath.Join(target, dir, "archive_status", name+".done"), nil,
				s.FileMode); err != nil {
				return m, err
			}
		}
	}
	if _, err := io.Copy(io.Discard, in); err != nil { // the checksum is at the end
		return m, err
	}
	for i := range m.Reused {
		if err := errors.Join(s.link(target, &m.Reused[i]), ctx.Err()); err != nil {
			return m, err
		}
	}
	return m, nil
}

// check fails unless the standby's files have the state from which the leader's were converted.
func (s Standby) check(m *Manifest) error {
	foreignDir := func(path string) bool { return !filepath.IsLocal(path) }
	foreignFile := func(f File) bool { return foreignDir(f.Path) || f.Old != "" && foreignDir(f.Old) }
	switch c, old := &s.Control, &m.Old; {
	case c.State != wal.ShutDownInRecovery:
		return fmt.Errorf("this standby is %s", c.State)
	case c.SystemID != old.SystemID || c.Timeline != old.Timeline || c.Checkpoint != old.Checkpoint ||
		c.Redo != old.Redo:
		return fmt.Errorf(
			"the last restartpoint is at %s on timeline %d of system %d, but the leader shut down at %s on "+
				"timeline %d of system %d", c.Checkpoint, c.Timeline, c.SystemID, old.Checkpoint, old.Timeline,
			old.SystemID,
		)
	case c.DataChecksums != m.New.DataChecksums:
		return errors.New("data checksums are enabled on only one of this member and the leader")
	case slices.ContainsFunc(m.Dirs, foreignDir) || slices.ContainsFunc(slices.Concat(m.Copied, m.Reused), foreignFile):
		return errors.New("the image names a file outside the data directory")
	}
	return nil
}

// makeDir creates a directory. A tablespace keeps the location that it has on this member.
func (s Standby) makeDir(target, dir string) error {
	path, own := filepath.Join(target, dir), filepath.Join(s.Dir, dir)
	if filepath.Dir(dir) == "pg_tblspc" {
		location, err := os.Readlink(own)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return err
		case err != nil: // an in-place tablespace
		case !filepath.IsAbs(location):
			return fmt.Errorf("%s is a relative symbolic link", own)
		default:
			return os.Symlink(location, path)
		}
	}
	mode := s.FileMode | s.FileMode&0o440>>2
	return errors.Join(os.Mkdir(path, mode), os.Chmod(path, mode))
}

// link links one segment. With the first, it links the standby's own visibility map and free space map, if any.
func (s Standby) link(target string, f *File) error {
	from, to := filepath.Join(s.Dir, f.Old), filepath.Join(target, f.Path)
	_, _, segment := splitFork(f.Path)
	var size int64
	switch info, err := os.Lstat(from); {
	case errors.Is(err, fs.ErrNotExist) && segment != "":
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a regular file", from)
	default:
		if size, err = info.Size(), os.Link(from, to); err != nil {
			return err
		}
	}
	if max(size-f.Size, f.Size-size) > maxSizeDifference {
		return fmt.Errorf("%s has %d bytes, but %d on the leader", from, size, f.Size)
	}
	f.Size, f.Old = max(size, f.Size), ""
	if segment != "" {
		return nil
	}
	return errors.Join(linkFork(from+"_vm", to+"_vm"), linkFork(from+"_fsm", to+"_fsm"))
}

// linkFork links the segments of a fork that need not exist.
func linkFork(from, to string) error {
	err := os.Link(from, to)
	for n := 1; err == nil; n++ {
		err = os.Link(from+"."+strconv.Itoa(n), to+"."+strconv.Itoa(n))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
