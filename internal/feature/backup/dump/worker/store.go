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
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/election"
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

const (
	manifestKey = "manifest.json"
	globalsKey  = "globals.sql.gz"
	timeLayout  = "20060102T150405Z"
)

var dumpKey = regexp.MustCompile(`^\d{8}T\d{6}Z-[0-9a-f]{8}/`)

// isDumpKey reports whether an object belongs to a dump. No other object is ever read or deleted.
func isDumpKey(key string) bool { return dumpKey.MatchString(key) }

// manifest is the content of manifest.json.
type manifest struct {
	Format        storedformat.Number `json:"format,omitempty"`
	Scope         string              `json:"scope"`
	SystemID      string              `json:"system_identifier"`
	ServerVersion string              `json:"server_version"`
	StartedAt     time.Time           `json:"started_at"`
	FinishedAt    time.Time           `json:"finished_at"`
	Files         []file              `json:"files"`
}

type file struct {
	Key      string `json:"key"`                // relative to the dump
	Database string `json:"database,omitempty"` // empty for the globals
	Bytes    int64  `json:"bytes"`
	SQLBytes int64  `json:"sql_bytes"`
	SHA256   string `json:"sha256"` // of the compressed bytes
}

// entry is a dump as found at the destination.
type entry struct {
	dumpapi.Summary
	files   []file           // according to the manifest
	objects map[string]int64 // sizes by key relative to the dump
	refusal error            // why the status is dump.Unsupported
}

// list returns all dumps, oldest first. It fails if a manifest cannot be read, so that a network error never makes a
// dump look damaged. found is called for each dump as soon as its status is known.
func list(ctx context.Context, store Store, found func(entry)) ([]entry, error) {
	sizes, err := store.List(ctx)
	if err != nil {
		return nil, err
	}
	objects := map[string]map[string]int64{}
	for key, size := range sizes {
		if name, rest, _ := strings.Cut(key, "/"); isDumpKey(key) {
			if objects[name] == nil {
				objects[name] = map[string]int64{}
			}
			objects[name][rest] = size
		}
	}
	var all []entry
	for _, name := range slices.Sorted(maps.Keys(objects)) {
		e := entry{Summary: dumpapi.Summary{Name: name, Status: dumpapi.Incomplete}, objects: objects[name]}
		e.StartedAt, _ = time.Parse(timeLayout, name[:len(timeLayout)])
		for _, size := range e.objects {
			e.Bytes += size
		}
		if _, ok := e.objects[manifestKey]; ok {
			text, err := readObject(ctx, store, name+"/"+manifestKey)
			if err != nil {
				return nil, fmt.Errorf("could not read the manifest of %s: %w", name, err)
			}
			e.applyManifest(text)
		}
		found(e)
		all = append(all, e)
	}
	return all, nil
}

func readObject(ctx context.Context, store Store, key string) ([]byte, error) {
	r, err := store.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	const limit = 16 << 20 // far above the size of a manifest
	text, err := io.ReadAll(io.LimitReader(r, limit))
	return text, errors.Join(err, r.Close())
}

func (e *entry) applyManifest(text []byte) {
	var m manifest
	err := json.Unmarshal(text, &m) // it sets Format even if another field has changed its type
	if e.refusal = m.Format.Check("dump " + e.Name); e.refusal != nil {
		e.Status = dumpapi.Unsupported
		return
	}
	if err != nil || len(m.Files) == 0 {
		e.Status = dumpapi.Damaged
		return
	}
	e.Status = dumpapi.Complete
	e.Scope = m.Scope
	e.StartedAt = m.StartedAt
	e.FinishedAt = m.FinishedAt
	e.files = m.Files
	for _, f := range m.Files {
		if size, ok := e.objects[f.Key]; !ok || size != f.Bytes {
			e.Status = dumpapi.Damaged
		}
		if f.Database != "" {
			e.Databases++
		}
		e.SQLBytes += f.SQLBytes
	}
}

// expired returns the dumps that retention removes after the dump named fresh was written. all is sorted oldest first.
// It fails if the guard rejects the removal.
func expired(all []entry, fresh string, keep int, owns func(name string) bool) ([]entry, error) {
	stored := make([]election.StoredDump, len(all))
	for i, e := range all {
		stored[i] = e.Stored(owns)
	}
	removal := election.DumpsToExpire(stored, fresh, keep)
	if why := election.ExpiryViolation(stored, fresh, keep, removal.Paths); why != "" {
		return nil, fmt.Errorf("the safety guard rejected rule %s; this is a bug in pgha, please report it: %s",
			removal.Rule, why)
	}
	return slices.DeleteFunc(slices.Clone(all),
		func(e entry) bool { return !slices.Contains(removal.Paths, e.Name) }), nil
}

// remove deletes a dump. The manifest goes first, so that an interruption leaves an incomplete dump.
func remove(ctx context.Context, store Store, name string, keys []string) error {
	for _, key := range slices.Concat([]string{manifestKey}, keys) {
		if err := store.Delete(ctx, name+"/"+key); err != nil {
			return fmt.Errorf("could not remove %s/%s: %w", name, key, err)
		}
	}
	return nil
}
