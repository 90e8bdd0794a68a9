package majorupgrade

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Method is how pg_upgrade transfers the files of tables and indexes. Its values are names of pg_upgrade's options.
type Method string

// The methods. Neither copies data.
const (
	// Link creates hard links. It is the default.
	Link Method = "link"
	// Clone creates reflinks, so that the new version cannot write to the files of the old one.
	Clone Method = "clone"
)

// Validate returns an error unless m is one of the methods, or empty.
func (m Method) Validate() error {
	if m != "" && m != Link && m != Clone {
		return fmt.Errorf("%q: expected %s or %s", m, Link, Clone)
	}
	return nil
}

// checkClone refuses directories whose file system cannot clone files. pg_upgrade --check tries only the data
// directory, so a tablespace would fail during the outage.
func (f *findings) checkClone(dirs []string) {
	for _, dir := range dirs {
		if err := tryClone(dir); err != nil {
			f.block("use --method link, or a file system with reflinks, such as XFS or Btrfs",
				"could not clone a file in %s: %v", dir, err)
		}
	}
}

// tryClone clones a temporary file in dir, with the system call that pg_upgrade uses.
func tryClone(dir string) error {
	var files [2]*os.File
	for i := range files {
		f, err := os.CreateTemp(dir, "pgha-clone-*.tmp")
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }() // its content is not needed
		_, err = f.WriteString("x")
		if err := errors.Join(err, os.Remove(f.Name())); err != nil {
			return err
		}
		files[i] = f
	}
	return unix.IoctlFileClone(int(files[1].Fd()), int(files[0].Fd()))
}
