package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// ErrNoHistory says that the history file of a timeline is not here. That is not an empty history.
var ErrNoHistory = errors.New("the timeline's history file is missing")

// TimelineHistory reads the ancestors of a timeline from its history file in pg_wal. Timeline 1
// has none and needs no file.
func (s *Server) TimelineHistory(tl election.Timeline) (election.History, error) {
	if tl == 0 {
		return nil, errors.New("timeline history: the timeline is not known")
	}
	if tl == 1 {
		return nil, nil
	}
	b, err := os.ReadFile(s.historyPath(tl))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("timeline %d: %w", tl, ErrNoHistory)
	}
	if err != nil {
		return nil, fmt.Errorf("timeline %d: history: %w", tl, err)
	}
	return wal.ParseHistory(tl, string(b))
}

// TimelineBegan is when this server made a timeline, or got its history; zero: not known.
func (s *Server) TimelineBegan(tl election.Timeline) (at time.Time) {
	if st, err := os.Stat(s.historyPath(tl)); err == nil {
		at = st.ModTime()
	}
	return at
}

// A promotion takes the first timeline number after its own for which the server finds no history
// file here. A number that another member reserved and perhaps used before it died must not be used
// again (docs/safety.md, hole 10), and cannot be chosen in any setting. So a history file is put down
// for each such number. It names no ancestor, so that no standby ever takes it for its future.
//
// A server that is started as a standby while such a file is the newest does trip over it. Hence it
// is put down right before a promotion, and taken away again before any start that follows.

const reservedText = "# pgha: this number was reserved by a leader epoch that is over, and is not to be used\n"

// ErrTimelineTaken says that a promotion here could not take the timeline number it was to take.
var ErrTimelineTaken = errors.New("the timeline number cannot be reserved here")

func (s *Server) historyPath(tl election.Timeline) string {
	return s.Data.Path("pg_wal", fmt.Sprintf("%08X.history", uint32(tl)))
}

// ReserveTimeline makes the next promotion of this standby, which is on timeline current, take the
// number next. It comes right before the promotion, after the last WriteConfig. ErrTimelineTaken if
// next is in use here already, or this server has set out for a timeline that begins beyond its end.
func (s *Server) ReserveTimeline(ctx context.Context, current, next election.Timeline, reload Reload) error {
	if current == 0 || next <= current {
		return fmt.Errorf("%w: %d after %d", ErrTimelineTaken, next, current)
	}
	if _, err := os.Stat(s.historyPath(next)); !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(fmt.Errorf("%w: %d: there is a history file of it", ErrTimelineTaken, next), err)
	}
	var missing []election.Timeline
	for tl := current + 1; tl < next; tl++ {
		h, err := s.TimelineHistory(tl)
		switch {
		case errors.Is(err, ErrNoHistory):
			missing = append(missing, tl)
		case err != nil:
			return fmt.Errorf("%w: %w", ErrTimelineTaken, err)
		default:
			if err := s.mayBeFollowed(current, tl, h); err != nil {
				return err
			}
		}
	}
	if len(missing) == 0 {
		return nil
	}
	if err := s.spareArchive(ctx, reload); err != nil {
		s.log.Warn("the promotion asks the archive for each timeline number that is left out, and takes longer", zap.Error(err))
	}
	for _, tl := range slices.Backward(missing) { // whoever looks for the first one finds all or none
		if err := s.Data.WriteFile(s.historyPath(tl), []byte(reservedText), s.Data.FileMode()); err != nil {
			return fmt.Errorf("reserve timeline %d: %w", next, err)
		}
		s.log.Info("timeline number reserved", zap.Uint32("timeline", uint32(tl)), zap.Uint32("next", uint32(next)))
	}
	return nil
}

// hereAlready comes before the user's restore_command: a history file that is here is not looked for in the archive.
const hereAlready = "case %f in *.history) test -e pg_wal/%f && exit 1;; esac; "

// sparePatience bounds the wait for a restore_command that runs. The promotion would wait for its end, too.
const sparePatience = 10 * time.Second

// spareArchive keeps a promotion from looking for each reserved number in the archive, twice. A promotion out of a standby cluster leaves many out,
// and an archive may take a second for each answer. It still gives log. The next WriteConfig takes this away.
func (s *Server) spareArchive(ctx context.Context, reload Reload) error {
	ctx, cancel := context.WithTimeout(ctx, sparePatience)
	defer cancel()
	command := ""
	if err := s.askKept(ctx, "SELECT pg_catalog.current_setting('restore_command')", &command); err != nil {
		return err
	}
	if command == "" || strings.HasPrefix(command, hereAlready) {
		return nil
	}
	s.files.Lock()
	_, err := s.patchConfig(map[string]string{"restore_command": hereAlready + command})
	s.files.Unlock()
	if err == nil {
		err = reload(ctx)
	}
	if err != nil {
		return err
	}
	if err := s.waitReloaded(ctx, "SELECT pg_catalog.strpos(pg_catalog.current_setting('restore_command'), 'case %f in *.history)') = 1"); err != nil {
		return err
	}
	return s.outlastRestore(ctx)
}

// outlastRestore waits for the end of the command that the startup process runs: only then does it read its settings. If it looks for a new timeline
// just now, it would find the first reserved number, and go on with all others by the old setting.
func (s *Server) outlastRestore(ctx context.Context) error {
	startup := 0
	if err := s.askKept(ctx, "SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup'", &startup); err != nil {
		return err
	}
	runs := children(startup)
	for slices.ContainsFunc(children(startup), func(pid string) bool { return slices.Contains(runs, pid) }) {
		if err := pause(ctx, time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// mayBeFollowed refuses a timeline that left ours at a point that this server has not reached: the
// startup process has it for its goal, and would make it a parent of the new one all the same. One
// that left at our end becomes an empty parent, one that left before it is no goal.
func (s *Server) mayBeFollowed(current, tl election.Timeline, h election.History) error {
	i := slices.IndexFunc(h, func(e election.HistoryEntry) bool { return e.Timeline == current })
	if i < 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), observeTimeout)
	defer cancel()
	o, err := s.Observe(ctx)
	if at := max(o.ReceiveLSN, o.ReplayLSN); err != nil || h[i].Switch > at {
		return errors.Join(fmt.Errorf("%w: timeline %d left %d at %s, which this server has not reached", ErrTimelineTaken, tl, current, h[i].Switch), err)
	}
	return nil
}

// ForgetReservations takes reserved numbers away that no promotion of this server used: those with
// nothing after them. A number between two real timelines stays, because those who follow look for
// an unbroken row.
func (s *Server) ForgetReservations() error {
	c, err := s.Data.Control()
	if err != nil {
		return fmt.Errorf("forget reservations: %w", err)
	}
	newest := max(c.Timeline, c.MinRecoveryEndTimeline)
	first := newest
	for ; ; newest++ {
		if _, err := os.Stat(s.historyPath(newest + 1)); err != nil {
			break
		}
	}
	for ; newest > first; newest-- {
		b, err := os.ReadFile(s.historyPath(newest))
		if err != nil {
			return fmt.Errorf("forget reservations: %w", err)
		}
		if !strings.HasPrefix(string(b), reservedText) {
			return nil
		}
		if err := fsutil.Remove(s.historyPath(newest)); err != nil {
			return fmt.Errorf("forget reservations: %w", err)
		}
	}
	return nil
}

// ArchiveReserved puts the reserved numbers right below this server's own timeline into the archive, by its archive_command. A recovery to the latest
// timeline looks for each number there, and would end at the first that is missing, with all that came later left out. The server's own history is there
// before, and the lowest number comes last: until then nobody is led to a number that has no log. A number that somebody used after all has its history there,
// as restore_command shows; without one nothing is done. The archiver never hears of these files: one that is refused would keep it from all log.
func (s *Server) ArchiveReserved(ctx context.Context, restore string) error {
	c, err := s.Data.Control()
	if err != nil {
		return fmt.Errorf("archive reserved timelines: %w", err)
	}
	status := func(tl election.Timeline) string {
		return s.Data.Path("pg_wal", "archive_status", filepath.Base(s.historyPath(tl))) + doneSuffix
	}
	has := func(path string) bool { _, err := os.Lstat(path); return err == nil }
	var reserved []election.Timeline
	for tl := c.Timeline - 1; tl > 1 && has(status(c.Timeline)); tl-- {
		if b, err := os.ReadFile(s.historyPath(tl)); err != nil || !strings.HasPrefix(string(b), reservedText) {
			break
		}
		reserved = append(reserved, tl)
	}
	reserved = slices.DeleteFunc(reserved, func(tl election.Timeline) bool { return has(status(tl)) })
	command := ""
	if len(reserved) == 0 || restore == "" {
		return nil
	}
	if err := s.askKept(ctx, "SELECT pg_catalog.current_setting('archive_command')", &command); err != nil || command == "" || command == "(disabled)" {
		return err
	}
	if !s.restores(ctx, restore, filepath.Base(s.historyPath(c.Timeline))) {
		return nil // it does not even bring what is archived, and so does not tell what is not: a real history might be written over
	}
	for _, tl := range reserved {
		name := filepath.Base(s.historyPath(tl))
		if !s.restores(ctx, restore, name) {
			// Barman wants a line in each history. Nobody can follow one that parted before there was any log.
			text := fmt.Sprintf("%s%d\t0/1\treserved\n", reservedText, tl-1)
			if err = s.Data.WriteFile(s.historyPath(tl), []byte(text), s.Data.FileMode()); err == nil {
				err = s.archive(ctx, command, name, "PGBACKREST_ARCHIVE_ASYNC=n") // else it looks for a mark that only PostgreSQL makes
			}
		}
		if err == nil {
			err = s.Data.WriteFile(status(tl), nil, s.Data.FileMode())
		}
		if err != nil {
			return fmt.Errorf("archive reserved timeline %d: %w", tl, err)
		}
	}
	return nil
}

// forgetReservations comes before every start as a standby.
func (w *configWriter) forgetReservations() error {
	if !w.spec.Standby {
		return nil
	}
	return w.s.ForgetReservations()
}
