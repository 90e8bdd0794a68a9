package reuse

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
)

// A page can seem to differ while it is being written, or while its relation is truncated on only one server. It is
// read again after delays that double from retryDelay: for about 3 s, or for 100 s if a file seems to be dropped,
// because a primary can take that long to remove the files of a dropped table.
const (
	retryDelay              = 100 * time.Millisecond
	retries, retriesIfShort = 5, 10
)

// MismatchError reports a page that is damaged on one of the two members.
type MismatchError struct {
	Path string
	// Page is the number of the page within the file.
	Page  int64
	Cause string
	short bool // the local file ends before the page, or the other file is missing
}

func (e *MismatchError) Error() string {
	return fmt.Sprintf("page %d of %s %s", e.Page, e.Path, e.Cause)
}

// Comparison compares reused files with those of another member while both servers run. It takes no locks.
//
// A page that the new version has not changed must have the same content on both disks. Any other page needs no
// comparison, because its first change has put all of it into the WAL. That holds once the local server has replayed
// the change, so results are final only after CatchUp.
type Comparison struct {
	dir           string
	local, remote Server
	// Pages with an LSN after start and up to end were written by the new version.
	start, end             pgstate.LSN
	pageSize, segmentPages int64
	// hintsLogged is true if marking a page as all-visible advances its LSN.
	hintsLogged bool

	ours, theirs, visibility, ourContent, theirContent []byte
}

// NewComparison prepares a comparison of the data directory dir. start is the checkpoint of the image.
func NewComparison(ctx context.Context, dir string, start pgstate.LSN, local, remote Server) (*Comparison, error) {
	c := &Comparison{dir: dir, local: local, remote: remote, start: start, end: start}
	err := remote.query(ctx, `SELECT pg_catalog.current_setting('block_size')::bigint, setting::bigint,
		'on' IN (pg_catalog.current_setting('wal_log_hints'), pg_catalog.current_setting('data_checksums'))
		FROM pg_catalog.pg_settings WHERE name = 'segment_size'`, nil,
		[]any{&c.pageSize, &c.segmentPages, &c.hintsLogged}, nil)
	// The bits for one chunk can span two pages of the visibility map.
	c.ours = make([]byte, chunkSize)
	c.theirs = make([]byte, chunkSize)
	c.visibility = make([]byte, 2*c.pageSize)
	return c, err
}

// positions advances c.end, and returns the position of the server that is behind.
func (c *Comparison) positions(ctx context.Context) (pgstate.LSN, error) {
	theirs, err := c.remote.position(ctx)
	ours, err2 := c.local.position(ctx)
	c.end = max(c.end, ours, theirs)
	return min(ours, theirs), errors.Join(err, err2)
}

// CatchUp waits until both servers have applied all WAL that either has now.
func (c *Comparison) CatchUp(ctx context.Context) error {
	behind, err := c.positions(ctx)
	for target := c.end; err == nil && behind < target; {
		wait.Sleep(ctx, retryDelay)
		behind, err = c.positions(ctx)
	}
	return err
}

// File compares one reused file, and returns a *MismatchError for the first page that differs.
func (c *Comparison) File(ctx context.Context, f File) error {
	for offset, attempt := int64(0), 0; offset < f.Size; {
		length := min(chunkSize, (f.Size-offset+c.pageSize-1)/c.pageSize*c.pageSize)
		started := time.Now()
		err := c.chunk(ctx, c.locate(f.Path), offset, length)
		switch mismatch, differs := errors.AsType[*MismatchError](err); {
		case err == nil:
			offset, attempt = offset+length, 0
			wait.Sleep(ctx, time.Since(started)) // leaves half of the time to the clients of both servers
			continue
		case errors.Is(err, fs.ErrNotExist): // the relation was dropped, or its database was moved
			if attempt > 0 {
				return nil
			}
		case !differs:
			return err
		case mismatch.Page*c.pageSize > offset:
			offset, attempt = mismatch.Page*c.pageSize, 0
		case attempt > retriesIfShort || attempt > retries && !mismatch.short:
			return err
		case attempt > 0:
			wait.Sleep(ctx, retryDelay<<(attempt-1))
		}
		attempt++
		if err := c.CatchUp(ctx); err != nil {
			return err
		}
	}
	return nil
}

// locate follows ALTER DATABASE SET TABLESPACE, for which each server copies its own files.
func (c *Comparison) locate(path string) string {
	if _, err := os.Stat(filepath.Join(c.dir, path)); errors.Is(err, fs.ErrNotExist) {
		name := filepath.Join(filepath.Base(filepath.Dir(path)), filepath.Base(path))
		for _, pattern := range []string{"base/", "pg_tblspc/*/PG_*/"} {
			if found, _ := fs.Glob(os.DirFS(c.dir), pattern+name); len(found) > 0 {
				return found[0]
			}
		}
	}
	return path
}

// readLocal fills p from a local file, and with zeros where that has ended or does not exist.
func (c *Comparison) readLocal(path string, p []byte, offset int64) (n int, err error) {
	f, err := os.Open(filepath.Join(c.dir, path))
	if err == nil {
		n, err = f.ReadAt(p, offset)
		_ = f.Close() // it was only read
	}
	clear(p[n:])
	if errors.Is(err, io.EOF) || errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return n, err
}

// chunk reads and compares a range of pages once. It returns fs.ErrNotExist if neither member has them.
func (c *Comparison) chunk(ctx context.Context, path string, offset, length int64) error {
	relation, _, segment := splitFork(path)
	number, _ := strconv.ParseInt(segment, 10, 64) // zero for the first segment
	first, perMapPage := number*c.segmentPages+offset/c.pageSize, (c.pageSize-pageHeaderSize)*4
	size, err := c.readLocal(path, c.ours[:length], offset)
	if err == nil {
		_, err = c.readLocal(relation+"_vm", c.visibility, first/perMapPage*c.pageSize)
	}
	if errors.Is(err, syscall.EIO) {
		return &MismatchError{Path: path, Page: offset / c.pageSize, Cause: "is unreadable: " + err.Error()}
	} else if err != nil {
		return err
	}
	n, err := c.remote.readAt(ctx, path, c.theirs[:length], offset)
	missing := errors.Is(err, fs.ErrNotExist) && size > 0
	if err != nil && !missing {
		return err
	}
	clear(c.theirs[n:length])
	at := func(buffer []byte, i int64) page { return buffer[i*c.pageSize:][:c.pageSize] }
	for i := range length / c.pageSize {
		ours, theirs := at(c.ours, i), at(c.theirs, i)
		if max(ours.lsn(), theirs.lsn()) > c.end {
			if _, err := c.positions(ctx); err != nil {
				return err
			}
		}
		var bits byte
		slot := first%perMapPage + i
		if m := at(c.visibility, slot/perMapPage); m.lsn() <= c.start { // otherwise the new version has replaced it
			bits = m[pageHeaderSize+slot%perMapPage/4] >> (slot % 4 * 2) & 3
		}
		if cause := c.difference(ours, theirs, first+i, bits); cause != "" {
			return &MismatchError{path, offset/c.pageSize + i, cause, missing || int64(size) <= i*c.pageSize}
		}
	}
	return nil
}

// difference describes how two copies of a page differ, or returns "". bits is the local visibility map's entry. A
// missing mark only costs time, but a wrong one makes scans return deleted rows, or makes vacuum skip the page.
func (c *Comparison) difference(ours, theirs page, block int64, bits byte) string {
	const frozenBit = 2
	rewritten := func(p page) bool { return p.valid() && c.start < p.lsn() && p.lsn() <= c.end }
	if rewritten(ours) || rewritten(theirs) {
		return ""
	}
	if !bytes.Equal(ours, theirs) {
		c.ourContent, c.theirContent = ours.content(c.ourContent, block), theirs.content(c.theirContent, block)
		if !bytes.Equal(c.ourContent, c.theirContent) {
			return "has different content"
		}
	}
	switch {
	case ours.lsn() > c.end && ours.lsn() != theirs.lsn():
		return "has an LSN beyond the end of the WAL"
	case !ours.valid() || get16(ours, pageLower) == pageHeaderSize:
	case (bits != 0 || ours.allVisible() && c.hintsLogged) && !theirs.allVisible():
		return "is marked as all-visible only on this member"
	case bits&frozenBit != 0 && !ours.allFrozen():
		return "is marked as frozen in the visibility map, but is not"
	}
	return ""
}
