package main

import (
	"context"
	"errors"
	"io"
	"net/url"
	"strings"

	"gocloud.dev/blob"
	_ "gocloud.dev/blob/azureblob" // azblob://
	_ "gocloud.dev/blob/gcsblob"   // gs://
	_ "gocloud.dev/blob/s3blob"    // s3://
	"gocloud.dev/gcerrors"

	"github.com/pgha/pgha/internal/feature/backup/dump/worker"
)

// An upload buffers a few parts in memory. S3 accepts at most 10,000 parts, so they grow for databases above 64 GiB.
const (
	minPartBytes = 8 << 20
	maxParts     = 8192
	uploads      = 2
)

// bucket implements worker.Store.
type bucket struct{ blob *blob.Bucket }

// openBucket opens a gocloud URL. Its path, which gocloud ignores, is the prefix of all keys.
func openBucket(ctx context.Context, u *url.URL) (worker.Store, error) {
	b, err := blob.OpenBucket(ctx, (&url.URL{Scheme: u.Scheme, Host: u.Host, RawQuery: u.RawQuery}).String())
	if err != nil {
		return nil, err
	}
	if prefix := strings.Trim(u.Path, "/"); prefix != "" {
		b = blob.PrefixedBucket(b, prefix+"/")
	}
	return bucket{b}, nil
}

func (b bucket) Put(ctx context.Context, key string, sizeHint int64, write func(io.Writer) error) error {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	w, err := b.blob.NewWriter(ctx, key, &blob.WriterOptions{
		ContentType: "application/octet-stream",
		BufferSize:  int(max(minPartBytes, sizeHint/maxParts)), MaxConcurrency: uploads,
	})
	if err != nil {
		return err
	}
	if err := write(w); err != nil {
		abort() // otherwise Close would publish the truncated object
		_ = w.Close()
		return err
	}
	return w.Close()
}

func (b bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.blob.NewReader(ctx, key, nil)
}

func (b bucket) List(ctx context.Context) (map[string]int64, error) {
	sizes := map[string]int64{}
	// The names of dumps begin with the year. The prefix skips a WAL archive that shares the path.
	for objects := b.blob.List(&blob.ListOptions{Prefix: "2"}); ; {
		o, err := objects.Next(ctx)
		if errors.Is(err, io.EOF) {
			return sizes, nil
		}
		if err != nil {
			return nil, err
		}
		sizes[o.Key] = o.Size
	}
}

func (b bucket) Delete(ctx context.Context, key string) error {
	if err := b.blob.Delete(ctx, key); gcerrors.Code(err) != gcerrors.NotFound {
		return err
	}
	return nil
}
