package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// A member can have unarchived WAL that the leader lacks, for example because the leader was cloned while the archive
// was unavailable. The member saves those files in its state directory, where they survive a rewind or a clone and do
// not make a slot retain all later WAL, and supplies them to the archive from there (row H-085).

const (
	savedWALDir = "unarchived_wal" // in the state directory, with a subdirectory for the system identifier
	// stagingDir is the directory in pg_wal in which archive_command finds a saved file. By default, WAL-G also uploads
	// the other ready files of the same directory, and so does pgBackRest in asynchronous mode. In pg_wal itself, those
	// can be diverged segments.
	stagingDir = "RECOVERYPGHA"
	// savedWALReserve is the fraction of the state directory's volume, as a divisor, that copies leave free.
	savedWALReserve = 10
)

// AllWAL is the value of Owed.Before if the leader takes over no WAL.
const AllWAL = pgstate.LSN(math.MaxUint64)

// Owed selects the files in pg_wal that neither the archive nor the leader is known to have.
type Owed struct {
	// From, unless it is zero, selects all segments from that position on. Files that are marked as ready are selected
	// in any case.
	From pgstate.LSN
	// Before is the position from which the leader is responsible, or AllWAL.
	Before pgstate.LSN
}

// Owes returns the selected files, oldest first. They may include diverged and unwritten segments.
func (ar *Archive) Owes(o Owed) ([]string, error) {
	names, err := ar.readyToArchive()
	if err != nil || len(names) == 0 && (o.From == 0 || o.From >= o.Before) {
		return nil, err
	}
	c, err1 := ar.Data.Control()
	entries, err2 := os.ReadDir(ar.Data.Path("pg_wal"))
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	slices.Sort(names)
	var owed []string
	size := pgstate.LSN(c.WALSegmentSize)
	for _, e := range entries {
		_, ready := slices.BinarySearch(names, e.Name())
		_, n, segment := wal.ParseFileName(e.Name(), size)
		selected := ready || o.From != 0 && n >= o.From/size
		if segment && selected && (n+1)*size <= o.Before || !segment && ready && o.Before == AllWAL {
			owed = append(owed, e.Name())
		}
	}
	return owed, nil
}

// OldestReady returns the start of the oldest segment that is marked as ready to archive, or zero.
func (ar *Archive) OldestReady() (oldest pgstate.LSN) {
	c, err := ar.Data.Control()
	if err != nil {
		return 0
	}
	names, _ := ar.readyToArchive() // the server cannot start without the directory
	size := pgstate.LSN(c.WALSegmentSize)
	for _, name := range slices.DeleteFunc(names, ar.superseded(c.Timeline, size)) {
		if _, n, ok := wal.ParseFileName(name, size); ok && (oldest == 0 || n*size < oldest) {
			oldest = n * size
		}
	}
	return oldest
}

// sharedWAL returns a test for the files that are complete and belong to the source's history too. Archiving any other
// file would mislead later recoveries.
func sharedWAL(d Divergence, local pgstate.History, size pgstate.LSN) func(name string) bool {
	end, timeline := d.LocalLSN, d.LocalTimeline
	switch d.Verdict {
	case VerdictStreamable:
	case VerdictNeedsRewind, VerdictNeedsClone:
		end, timeline = min(end, d.ForkLSN), d.ForkTimeline
	default:
		return func(string) bool { return false }
	}
	spans := wal.Spans(d.LocalTimeline, local)
	return func(name string) bool {
		if number, history := strings.CutSuffix(name, ".history"); history {
			tl, err := strconv.ParseUint(number, 16, 32)
			return err == nil && pgstate.Timeline(tl) <= timeline
		}
		tl, n, ok := wal.ParseFileName(name[:min(len(name), 24)], size)
		var owner pgstate.Timeline
		for _, span := range spans {
			if span.Begin < (n+1)*size {
				owner = span.Timeline
			}
		}
		return ok && (n+1)*size <= end && tl == owner
	}
}

// SaveOwed saves those of the selected files that d shows to be in the leader's history. needed is the oldest position
// that another slot retains, or zero. A file for which there is no disk space is archived at once instead.
func (ar *Archive) SaveOwed(ctx context.Context, o Owed, d Divergence, needed pgstate.LSN) error {
	ar.supplying.Lock()
	defer ar.supplying.Unlock()
	names, err1 := ar.Owes(o)
	c, err2 := ar.Data.Control()
	history, err3 := ar.wal.TimelineHistory(d.LocalTimeline)
	if err := errors.Join(err1, err2, err3); err != nil {
		return fmt.Errorf("could not save unarchived WAL: %w", err)
	}
	size := pgstate.LSN(c.WALSegmentSize)
	shared := sharedWAL(d, history, size)
	names = slices.DeleteFunc(names, func(name string) bool { return !shared(name) })
	if len(names) == 0 {
		return nil
	}
	command, unusable := ar.configuredArchiver(ctx)
	if errors.Is(unusable, errNoArchive) {
		return nil
	}
	if needed == 0 || c.Redo < needed {
		needed = c.Redo
	}
	if d.Verdict == VerdictNeedsRewind && o.Before > d.ForkLSN {
		needed = 0 // pg_rewind reads from the last common checkpoint, which is unknown
	}
	for _, name := range names {
		_, n, segment := wal.ParseFileName(name, size)
		err := ar.saveFile(c.SystemID, name, segment && (n+1)*size <= needed)
		if err != nil && unusable == nil && ar.supplyFile(ctx, command, ar.Data.Path("pg_wal", name)) == nil {
			err = ar.markDone(name)
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return fmt.Errorf("could not save the unarchived WAL file %s: %w", name, err)
		}
	}
	ar.log.Info("saved WAL that the leader and the archive may lack", zap.Int("files", len(names)),
		zap.String("first", names[0]), zap.String("path", ar.savedPath(c.SystemID)))
	return nil
}

func (ar *Archive) savedPath(system uint64) string {
	return filepath.Join(ar.Data.StatePath(savedWALDir), strconv.FormatUint(system, 10))
}

// saveFile moves or copies a file of pg_wal to the saved files. A hard link would not do, because PostgreSQL recycles
// segments by overwriting them.
func (ar *Archive) saveFile(system uint64, name string, move bool) error {
	from, dir := ar.Data.Path("pg_wal", name), ar.savedPath(system)
	to := filepath.Join(dir, name)
	if err := errors.Join(ar.Data.EnsureDir(ar.opt.StateDir), ar.Data.EnsureDir(filepath.Dir(dir)),
		ar.Data.EnsureDir(dir)); err != nil {
		return err
	}
	if !move || os.Rename(from, to) != nil { // pg_wal can be on another volume
		size, free, err := datadir.VolumeSpace(dir)
		if err == nil && free < max(size/savedWALReserve, datadir.WALReserve) {
			err = fmt.Errorf("%w in %s", ErrNoSpace, dir)
		}
		if err != nil {
			return err
		}
		half := filepath.Join(filepath.Dir(dir), "copying")
		if err := fsutil.Sequence(
			func() error { return fsutil.CopyFile(from, half, ar.Data.Chown) },
			func() error { return os.Rename(half, to) },
		); err != nil {
			return errors.Join(err, fsutil.Remove(half))
		}
	}
	if err := fsutil.Sync(dir); err != nil {
		return err
	}
	if _, err := os.Lstat(from); errors.Is(err, fs.ErrNotExist) {
		status := ar.statusPath(name)
		return errors.Join(fsutil.Remove(status+readySuffix), fsutil.Remove(status+doneSuffix))
	}
	return ar.markDone(name)
}

// HasLeftovers reports whether files are marked as ready on a running standby that has no archiver.
func (ar *Archive) HasLeftovers(ctx context.Context) (bool, error) {
	if names, err := ar.readyToArchive(); err != nil || len(names) == 0 {
		return false, err
	}
	return ar.archivesAsPrimaryOnly(ctx)
}

// ForgetLeftovers marks those files as done, once the leader or the saved files account for them. It does nothing
// unless follows returns true, because a promotion marks files as ready too.
func (ar *Archive) ForgetLeftovers(follows func() bool) error {
	names, err := ar.readyToArchive()
	for _, name := range names {
		ar.marking.Lock()
		if follows() {
			err = errors.Join(err, ar.markDone(name))
		}
		ar.marking.Unlock()
	}
	return err
}

// Saved returns the paths of the files that were saved for the archive of this database system, oldest first.
func (ar *Archive) Saved() []string { return ar.saved(true) }

// Outdated is like Saved for other database systems, such as this cluster before a major upgrade. The archive no longer
// accepts those files. They are kept, because a revert of the upgrade or a restore by hand can use them.
func (ar *Archive) Outdated() []string { return ar.saved(false) }

func (ar *Archive) saved(current bool) []string {
	root := ar.Data.StatePath(savedWALDir)
	paths, _ := fs.Glob(os.DirFS(root), "[0-9]*/[0-9A-F]*") // the pattern is valid
	if len(paths) == 0 {
		return nil
	}
	for i := range paths {
		paths[i] = filepath.Join(root, paths[i])
	}
	c, err := ar.Data.Control() // without it, no file is known to be outdated
	return slices.DeleteFunc(paths, func(path string) bool {
		return (err != nil || filepath.Dir(path) == ar.savedPath(c.SystemID)) != current
	})
}

// Supply archives the saved files and removes them. Those that restore, which may be empty, can fetch are not archived
// again. If skip is true, a file for which archive_command fails is presumed to be in the archive.
func (ar *Archive) Supply(ctx context.Context, restore string, skip bool) (Unblocked, error) {
	ar.supplying.Lock()
	defer ar.supplying.Unlock()
	out := Unblocked{Kept: ar.Data.StatePath("torn_wal")}
	c, err := ar.Data.Control()
	if err != nil {
		return out, err
	}
	command, err := ar.configuredArchiver(ctx)
	if errors.Is(err, errNoArchive) {
		ar.log.Info("removing the saved unarchived WAL, because archive_mode is off")
		return out, os.RemoveAll(ar.Data.StatePath(savedWALDir))
	} else if err != nil {
		return out, err
	}
	// A single failure may concern only that file. Two in a row mean that archiving is broken.
	var failed, previous error
	for _, path := range ar.Saved() {
		if filepath.Dir(path) != ar.savedPath(c.SystemID) { // pg_control has just become unreadable
			continue
		}
		err := ar.supplyOnce(ctx, command, restore, path, skip, &out)
		if err != nil && (previous != nil || ctx.Err() != nil) {
			return out, err
		} else if err != nil {
			failed = err
		}
		previous = err
	}
	return out, failed
}

func (ar *Archive) supplyOnce(ctx context.Context, command, restore, path string, skip bool, out *Unblocked) error {
	name := filepath.Base(path)
	found, identical := false, false
	if restore != "" {
		found, identical = ar.compareArchived(ctx, restore, path)
	}
	if !found {
		err := ar.supplyFile(ctx, command, path)
		if err != nil && (!skip || ctx.Err() != nil) {
			return fmt.Errorf("%s: %w", name, err)
		}
		identical = err == nil
	}
	if !identical {
		if err := ar.keepRefused(path, out); err != nil {
			return err
		}
	} else if !found {
		ar.log.Info("archived a WAL file that the leader lacks", zap.String("file", name))
	}
	out.Progress = true
	return fsutil.Remove(path)
}

// supplyFile runs archive_command for a file, which is the only one in stagingDir meanwhile.
func (ar *Archive) supplyFile(ctx context.Context, command, path string) error {
	name, dir := filepath.Base(path), ar.Data.Path("pg_wal", stagingDir)
	status := filepath.Join(dir, "archive_status")
	defer func() { _ = os.RemoveAll(dir) }() // the next call tries again
	return fsutil.Sequence(
		func() error { return os.RemoveAll(dir) },
		ctx.Err,
		func() error { return ar.Data.EnsureDir(dir) },
		func() error { return ar.Data.EnsureDir(status) },
		func() error {
			if os.Link(path, filepath.Join(dir, name)) == nil {
				return nil
			}
			return fsutil.CopyFile(path, filepath.Join(dir, name), ar.Data.Chown)
		},
		func() error { return ar.Data.WriteFile(filepath.Join(status, name+readySuffix), nil, 0o600) },
		func() error { return ar.archiveOnce(ctx, command, stagingDir+"/"+name) },
	)
}
