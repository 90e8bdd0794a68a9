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

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func lostWALReason(d Divergence) string {
	what := strconv.Itoa(d.LostTransactions)
	if d.LostTransactions < 0 || d.LostAtLeast {
		what = d.LocalLSN.String()
	}
	return datadir.SanitizeReason(fmt.Sprintf("%s-%d-%s-%s", datadir.ReasonDivergedWAL, uint32(d.ForkTimeline), d.ForkLSN, what))
}

// keptReadme is the file that says how to read the WAL beside it.
const keptReadme = "README"

// ErrNoSpace says that something would have been kept if there had been space.
var ErrNoSpace = errors.New("no space to keep it")

// KeepWAL copies the local WAL that lies beyond the fork, with the histories of the timelines, and returns
// where it is and how to read it. Space for reserve bytes stays free on that file system.
func (s *Server) KeepWAL(d Divergence, reserve int64) (path string, howto []string, err error) {
	spans, files, size, err := s.beyondFork(d)
	if err != nil {
		return "", nil, fmt.Errorf("keep wal: %w", err)
	}
	dir, err := s.Data.EnsurePreservedDir()
	if err != nil {
		return "", nil, fmt.Errorf("keep wal: %w", err)
	}
	reason := lostWALReason(d)
	retired, err := s.Data.ListPreserved()
	if err != nil {
		return "", nil, fmt.Errorf("keep wal: %w", err)
	}
	for _, a := range retired {
		if a.Reason == reason {
			return a.Path, readingWAL(a.Path, spans, d), nil // kept by an earlier try
		}
	}
	free, err := datadir.FreeSpace(dir)
	if err != nil {
		return "", nil, fmt.Errorf("keep wal: %w", err)
	}
	if size+reserve > free {
		return "", nil, fmt.Errorf("keep wal: %w: %d MB of WAL, with %d MB free in %s, of which %d must stay free", ErrNoSpace, size>>20, free>>20, dir, reserve>>20)
	}
	path = filepath.Join(dir, time.Now().UTC().Format(datadir.TimestampLayout)+"-"+reason)
	// Under this name it is not retired data: what a crash leaves half-copied is removed by the next copy.
	tmp := filepath.Join(dir, "copying-wal")
	if err := os.RemoveAll(tmp); err != nil {
		return "", nil, fmt.Errorf("keep wal: %w", err)
	}
	howto = readingWAL(path, spans, d)
	if err := s.copyWAL(tmp, files, howto, d); err != nil {
		return "", nil, errors.Join(fmt.Errorf("keep wal: %w", err), os.RemoveAll(tmp))
	}
	if err := errors.Join(os.Rename(tmp, path), fsutil.Sync(dir)); err != nil {
		return "", nil, fmt.Errorf("keep wal: %w", err)
	}
	s.log.Info("wal beyond the fork kept", zap.String("path", path), zap.Int("files", len(files)), zap.Int64("bytes", size))
	return path, howto, nil
}

// beyondFork lists the own timelines from the fork on, and the files that hold them.
func (s *Server) beyondFork(d Divergence) (after []wal.Span, files []string, size int64, err error) {
	c, err := s.Data.Control()
	if err != nil {
		return nil, nil, 0, err
	}
	h, err := s.TimelineHistory(d.LocalTimeline)
	if err != nil {
		return nil, nil, 0, err
	}
	for _, sp := range wal.Spans(d.LocalTimeline, h) {
		if sp.Timeline >= d.ForkTimeline {
			after = append(after, sp)
		}
	}
	entries, err := os.ReadDir(s.Data.Path("pg_wal"))
	if err != nil {
		return nil, nil, 0, err
	}
	segments := 0
	for _, e := range entries {
		segment := holdsBeyond(e.Name(), after, d, election.LSN(c.WALSegmentSize))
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
		return nil, nil, 0, fmt.Errorf("no WAL from %s on is in pg_wal", d.ForkLSN)
	}
	return after, files, size, nil
}

// holdsBeyond says whether a segment file has something of these timelines between the fork and the end.
func holdsBeyond(name string, after []wal.Span, d Divergence, segSize election.LSN) bool {
	if segSize == 0 || d.LocalLSN == 0 {
		return false
	}
	tl, segment, ok := wal.ParseFileName(name, segSize)
	if !ok || segment < d.ForkLSN/segSize || segment > (d.LocalLSN-1)/segSize {
		return false // what is named for the future is a recycled file
	}
	return slices.ContainsFunc(after, func(sp wal.Span) bool { return sp.Timeline == tl })
}

// readingWAL are the commands that show what was kept, a line for each timeline.
func readingWAL(path string, after []wal.Span, d Divergence) []string {
	var out []string
	path = "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
	for i, sp := range after {
		from := max(sp.Begin, d.ForkLSN)
		if i+1 < len(after) && after[i+1].Begin <= from {
			continue // it ended where the next began
		}
		out = append(out, fmt.Sprintf("pg_waldump --path=%s --timeline=%d --start=%s", path, uint32(sp.Timeline), from))
	}
	return out
}

// copyWAL fills a new directory, durably.
func (s *Server) copyWAL(dir string, files, howto []string, d Divergence) error {
	if err := s.Data.EnsureDir(dir); err != nil {
		return err
	}
	for _, name := range files {
		if err := fsutil.CopyFile(s.Data.Path("pg_wal", name), filepath.Join(dir, name), s.Data.Chown); err != nil {
			return err
		}
	}
	text := fmt.Sprintf("WAL that only this member had: from %s, where timeline %d was left, to %s.\nThe leader's history does not have it. To read it:\n\n    %s\n",
		d.ForkLSN, uint32(d.ForkTimeline), d.LocalLSN, strings.Join(howto, "\n    "))
	return s.Data.WriteFile(filepath.Join(dir, keptReadme), []byte(text), 0o600)
}
