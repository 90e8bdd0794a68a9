package etcdserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

// etcd panics on a damaged database, in goroutines of its own. A member therefore reads the file first. If that fails,
// it reports the damage on its client port, where pghactl finds it also on a host without an agent.

// damaged returns the error for a part of the member's data that cannot be read.
func (c *Config) damaged(path string, cause any) error {
	return &dcs.DamagedError{DataDir: filepath.Clean(c.DataDir), Cause: fmt.Sprintf("%s: %v", path, cause)}
}

// checkDatabase returns a *dcs.DamagedError if etcd could not use the database of a member that has run before. It
// leaves other errors, such as a lack of permissions, to etcd.
func (c *Config) checkDatabase() (err error) {
	dir := filepath.Join(c.DataDir, "member", "snap")
	path := filepath.Join(dir, "db")
	if info, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 {
		// etcd rebuilds the file from its log, which is complete until the first snapshot, or takes the leader's copy.
		files, _ := os.ReadDir(dir)
		has := func(extension string) bool {
			return slices.ContainsFunc(files, func(f os.DirEntry) bool { return filepath.Ext(f.Name()) == extension })
		}
		if has(".snap") && !has(".db") {
			return c.damaged(path, "the file is missing or empty")
		}
		return nil
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // the file is mapped, and may be truncated
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case interface{ Addr() uintptr }: // see debug.SetPanicOnFault
			err = c.damaged(path, "a page is unreadable, or lies beyond the end of the file")
		default:
			err = c.damaged(path, cause)
		}
	}()
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true, Timeout: time.Second})
	if err == nil {
		defer func() { _ = db.Close() }() // it was only read
		err = db.View(func(tx *bolt.Tx) error { return tx.ForEach(readBucket) })
	}
	errno, ofSystem := errors.AsType[syscall.Errno](err)
	if err == nil || ofSystem && errno != syscall.EIO || errors.Is(err, bolterrors.ErrTimeout) {
		return nil
	}
	return c.damaged(path, err)
}

// readBucket reads all pages of a bucket. Tx.Check is not used, because its panics cannot be recovered.
func readBucket(name []byte, bucket *bolt.Bucket) error {
	var previous []byte
	return bucket.ForEach(func(key, value []byte) error {
		if previous != nil && bytes.Compare(previous, key) >= 0 {
			return fmt.Errorf("the keys of the bucket %q are out of order", name)
		}
		previous = key
		if bytes.Equal(name, schema.Key.Name()) {
			return new(mvccpb.KeyValue).Unmarshal(value)
		}
		return nil
	})
}

// awaitMove reports damage until the data has been moved away or ctx ends. Only an operator moves it, because the other
// members may have lost theirs too.
func (c *Config) awaitMove(ctx context.Context, damage *dcs.DamagedError, log *zap.Logger) error {
	placeholder, err := c.servePlaceholder(metadata.Pairs(dcs.DamagedTrailer, damage.DataDir),
		status.Error(codes.DataLoss, damage.Cause))
	if err != nil {
		return errors.Join(damage, fmt.Errorf("could not listen on the client port: %w", err))
	}
	defer placeholder.Stop()
	log.Error("the data of this etcd member is damaged; to copy it from the other members, move data_dir away",
		zap.String("data_dir", damage.DataDir), zap.String("error", damage.Cause))
	c.report("has damaged data, and waits until " + damage.DataDir + " is moved away: " + damage.Cause)
	for wait.Sleep(ctx, stepPause) {
		if existing, err := c.hasData(); !existing {
			return err
		}
	}
	return nil
}
