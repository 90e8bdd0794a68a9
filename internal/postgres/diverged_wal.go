package postgres

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func divergedWALReason(d Divergence) string {
	what := strconv.Itoa(d.LostTransactions)
	if d.LostTransactions < 0 || d.LostAtLeast {
		what = d.LocalLSN.String()
	}
	return datadir.SanitizeReason(fmt.Sprintf("%s-%d-%s-%s", datadir.ReasonDivergedWAL, uint32(d.ForkTimeline),
		d.ForkLSN, what))
}

// readmeFile explains how to read the saved WAL next to it.
const readmeFile = "README"

// ErrNoSpace is returned when there is not enough disk space to save diverged WAL.
var ErrNoSpace = errors.New("not enough disk space")

// SaveDivergedWAL copies the local WAL after the fork, and the timeline history files, to a new directory of preserved
// data. That WAL exists nowhere else, and pg_rewind removes it. Hard links would not do, because pg_rewind may
// overwrite the files in place.
//
// It returns the directory and the commands that display its contents. It fails with ErrNoSpace unless reserve bytes
// would remain free.
func (w *WALFiles) SaveDivergedWAL(d Divergence, reserve int64) (path string, commands []string, err error) {
	spans, files, size, err := w.divergedFiles(d)
	if err != nil {
		return "", nil, fmt.Errorf("could not save diverged WAL: %w", err)
	}
	dir, err := w.Data.EnsurePreservedDir()
	if err != nil {
		return "", nil, fmt.Errorf("could not save diverged WAL: %w", err)
	}
	reason, program := divergedWALReason(d), w.bin("pg_waldump") // on Debian, it is not in PATH
	preserved, err := w.Data.ListPreserved()
	if err != nil {
		return "", nil, fmt.Errorf("could not save diverged WAL: %w", err)
	}
	for _, a := range preserved {
		if a.Reason == reason {
			return a.Path, waldumpCommands(program, a.Path, spans, d), nil // saved by an earlier attempt
		}
	}
	free, err := datadir.FreeSpace(dir)
	if err != nil {
		return "", nil, fmt.Errorf("could not save diverged WAL: %w", err)
	}
	if size+reserve > free {
		return "", nil, fmt.Errorf(
			"could not save diverged WAL: %w: %d MB needed, %d MB free in %s, of which %d MB are reserved",
			ErrNoSpace, size>>20, free>>20, dir, reserve>>20,
		)
	}
	path = filepath.Join(dir, time.Now().UTC().Format(datadir.TimestampLayout)+"-"+reason)
	// This name is not listed as preserved data. If a crash leaves it behind, the next call removes it.
	tmp := filepath.Join(dir, "copying-wal")
	if err := os.RemoveAll(tmp); err != nil {
		return "", nil, fmt.Errorf("could not save diverged WAL: %w", err)
	}
	commands = waldumpCommands(program, path, spans, d)
	err = w.copyWAL(tmp, files, commands, d)
	if err == nil {
		err = w.Data.WriteManifest(tmp, path, d.LostTransactions == 0 && !d.LostAtLeast)
	}
	if err != nil {
		return "", nil, errors.Join(fmt.Errorf("could not save diverged WAL: %w", err), os.RemoveAll(tmp))
	}
	if err := errors.Join(os.Rename(tmp, path), fsutil.Sync(dir)); err != nil {
		return "", nil, fmt.Errorf("could not save diverged WAL: %w", err)
	}
	w.log.Info("saved diverged WAL", zap.String("path", path), zap.Int("files", len(files)), zap.Int64("bytes", size))
	return path, commands, nil
}

// divergedFiles returns the local timelines from the fork onward, and the files that contain them.
func (w *WALFiles) divergedFiles(d Divergence) (after []wal.Span, files []string, size int64, err error) {
	c, err := w.Data.Control()
	if err != nil {
		return nil, nil, 0, err
	}
	h, err := w.TimelineHistory(d.LocalTimeline)
	if err != nil {
		return nil, nil, 0, err
	}
	for _, sp := range wal.Spans(d.LocalTimeline, h) {
		if sp.Timeline >= d.ForkTimeline {
			after = append(after, sp)
		}
	}
	entries, err := os.ReadDir(w.Data.Path("pg_wal"))
	if err != nil {
		return nil, nil, 0, err
	}
	segments := 0
	for _, e := range entries {
		segment := isDivergedSegment(e.Name(), after, d, pgstate.LSN(c.WALSegmentSize))
		if !segment && !strings.HasSuffix(e.Name(), ".history") {
			continue
		}
		info, err := e.Info()
		if err != nil {
			return nil, nil, 0, err
		}
		if segment {
			segments++
		}
		files, size = append(files, e.Name()), size+info.Size()
	}
	if segments == 0 {
		return nil, nil, 0, fmt.Errorf("pg_wal contains no WAL after %s", d.ForkLSN)
	}
	return after, files, size, nil
}

// isDivergedSegment reports whether a segment file contains WAL of these timelines between the fork and the local end.
func isDivergedSegment(name string, after []wal.Span, d Divergence, segSize pgstate.LSN) bool {
	if segSize == 0 || d.LocalLSN == 0 {
		return false
	}
	tl, segment, ok := wal.ParseFileName(name, segSize)
	if !ok || segment < d.ForkLSN/segSize || segment > (d.LocalLSN-1)/segSize {
		return false // segments past the end are recycled files
	}
	return slices.ContainsFunc(after, func(sp wal.Span) bool { return sp.Timeline == tl })
}

// waldumpCommands returns one pg_waldump command per saved timeline.
func waldumpCommands(program, path string, after []wal.Span, d Divergence) []string {
	var out []string
	path = safetext.ShellQuote(path)
	for i, sp := range after {
		from := max(sp.Begin, d.ForkLSN)
		if i+1 < len(after) && after[i+1].Begin <= from {
			continue // no WAL on this timeline after the fork
		}
		out = append(out, fmt.Sprintf("%s --path=%s --timeline=%d --start=%s", program, path, uint32(sp.Timeline), from))
	}
	return out
}

// copyWAL durably copies the files and a README to a new directory.
func (w *WALFiles) copyWAL(dir string, files, commands []string, d Divergence) error {
	if err := w.Data.EnsureDir(dir); err != nil {
		return err
	}
	for _, name := range files {
		if err := fsutil.CopyFile(w.Data.Path("pg_wal", name), filepath.Join(dir, name), w.Data.Chown); err != nil {
			return err
		}
	}
	text := fmt.Sprintf("This directory contains diverged WAL that existed only on this member and is not in the "+
		"leader's history.\nIt starts at %s, where timeline %d forked, and ends at %s.\n\nTo inspect it, run:\n\n   "+
		" %s\n",
		d.ForkLSN, uint32(d.ForkTimeline), d.LocalLSN, strings.Join(commands, "\n    "))
	return w.Data.WriteFile(filepath.Join(dir, readmeFile), []byte(text), 0o600)
}
