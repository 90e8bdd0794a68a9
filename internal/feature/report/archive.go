package report

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"maps"
	"path"
	"slices"
	"time"
)

// WriteArchive writes the files as a .tar.gz archive, below the directory dir. Names come from the members, so they
// are kept from leaving that directory.
func (f Files) WriteArchive(w io.Writer, dir string, modified time.Time) error {
	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	for _, name := range slices.Sorted(maps.Keys(f)) {
		err := archive.WriteHeader(&tar.Header{
			Name: path.Join(dir, path.Clean("/"+name)), Mode: 0o644, Size: int64(len(f[name])),
			ModTime: modified.Truncate(time.Second), // tar would round it into the future
		})
		if err == nil {
			_, err = io.WriteString(archive, f[name])
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}
