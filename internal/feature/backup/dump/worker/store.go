// Package worker implements the program pgha-dump, except for the cloud drivers. Those are in cmd/pgha-dump, a separate
// module, which passes them in as an Opener.
//
// A dump is a directory at the destination:
//
//	20260504T020000Z-1f0c93ab/globals.sql.gz
//	20260504T020000Z-1f0c93ab/databases/shop.sql.gz
//	20260504T020000Z-1f0c93ab/manifest.json
//
// The name consists of the start time and a hash that identifies the cluster. The manifest is written last and deleted
// first.
package worker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
)

// Store is the destination of dumps. Keys are slash-separated and relative to it.
type Store interface {
	// Put creates an object from the bytes that write produces. The object appears only if Put succeeds, and is durable
	// then. sizeHint is a rough upper bound in bytes.
	Put(ctx context.Context, key string, sizeHint int64, write func(io.Writer) error) error
	Get(ctx context.Context, key string) (io.ReadCloser, error)
	// List returns the size in bytes of each object, by key. It may omit objects that belong to no dump.
	List(ctx context.Context) (map[string]int64, error)
	// Delete succeeds if the object does not exist.
	Delete(ctx context.Context, key string) error
}

// Opener opens the Store at an s3://, gs:// or azblob:// URL.
type Opener func(ctx context.Context, u *url.URL) (Store, error)

func open(ctx context.Context, to string, bucket Opener) (Store, error) {
	u, err := url.Parse(to)
	if err != nil {
		return nil, err
	}
	switch {
	case (u.Scheme == "file" || u.Scheme == "") && u.Host == "" && filepath.IsAbs(u.Path):
		return directory(filepath.Clean(u.Path)), nil
	case (u.Scheme == "s3" || u.Scheme == "gs" || u.Scheme == "azblob") && u.Host != "":
		return bucket(ctx, u)
	}
	return nil, fmt.Errorf(
		"invalid destination %q: use s3://BUCKET/PATH, gs://BUCKET/PATH, azblob://CONTAINER/PATH or "+
			"file:///DIRECTORY", to,
	)
}

// directory is a Store in a file system. gocloud's fileblob is not used because it does not sync, so a crash could
// leave a manifest without its data after retention has removed the previous dump.
type directory string

func (d directory) path(key string) string { return filepath.Join(string(d), filepath.FromSlash(key)) }

func (d directory) Put(_ context.Context, key string, _ int64, write func(io.Writer) error) (err error) {
	// The parent must exist: it is usually a mount point, and a dump on the root file system would go unnoticed.
	if err := os.Mkdir(string(d), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	path := d.path(key)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path+".partial", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err = write(f); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = d.remove(f.Name()) // otherwise the next dump removes it
		return err
	}
	for dir := path; dir != filepath.Dir(string(d)); {
		dir = filepath.Dir(dir)
		if err := syncDirectory(dir); err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return nil
}

func syncDirectory(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (d directory) Get(_ context.Context, key string) (io.ReadCloser, error) {
	return os.Open(d.path(key))
}

func (d directory) List(context.Context) (map[string]int64, error) {
	if _, err := os.Stat(filepath.Dir(string(d))); err != nil {
		return nil, err
	}
	sizes := map[string]int64{}
	err := fs.WalkDir(os.DirFS(string(d)), ".", func(key string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		switch {
		case errors.Is(err, fs.ErrNotExist): // not created yet, or being removed
		case err != nil:
			return err
		case !info.IsDir():
			sizes[key] = info.Size()
		case key != "." && !isDumpKey(key+"/"): // such as lost+found, which is not readable
			return fs.SkipDir
		}
		return nil
	})
	return sizes, err
}

func (d directory) Delete(_ context.Context, key string) error { return d.remove(d.path(key)) }

// remove deletes a file and the directories that become empty.
func (d directory) remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for dir := filepath.Dir(path); dir != string(d) && os.Remove(dir) == nil; {
		dir = filepath.Dir(dir)
	}
	return nil
}
