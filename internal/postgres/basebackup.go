package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// BackupOptions of BaseBackup.
type BackupOptions struct {
	// Options are the operator's (row C-088), without leading dashes.
	Options []Option
	// KeepMark leaves the directory declared unfinished, as InitDB does: the copy becomes a standby cluster, which is yet to be
	// published.
	KeepMark bool
}

// BaseBackup clones the source into the missing or empty data directory, with the WAL streamed
// beside it. Until the copy is complete and durable the directory reads as DataPartial. Source's
// slot, where given, is made if it is missing; without one pg_basebackup uses a temporary slot.
//
// It makes one attempt, and leaves behind what it made when that fails, for the caller to clear (Leftover). A failure of the program is a
// *HelperError.
func (s *Server) BaseBackup(ctx context.Context, src Source, o BackupOptions, progress Progress) error {
	if err := s.Data.RequireStopped(); err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	label := fmt.Sprintf("pgha %s %d", s.opt.Name, time.Now().UnixNano())
	o.Options = s.placeWAL(s.placed(ctx, src, o.Options), o.Options)
	args, err := s.backupArgs(ctx, src, o, label)
	if err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	env, cleanup, err := s.helperPassFile(src, s.now.Load().Replication)
	if err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	defer cleanup()
	if err := s.Data.PrepareEmpty(); err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	if err := s.readySpaces(ctx, src, o.Options); err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	if err := s.Data.Begin(datadir.Marker{Operation: "clone", Source: src.String(), Label: label}); err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	s.log.Info("clone started", zap.String("source", src.String()))
	if src.Slot != "" {
		its := &sourceLog{s: s, src: src}
		its.reserveSlot(ctx)
		its.close(ctx)
	}
	env = append(env, "PGOPTIONS="+sessionOptions(sessionSettings(s.major(), connectionSettings(), transactionSettings())))
	var skipped string // a link among the data: the server warns, and leaves out what it leads to
	_, err = s.runner.Run(ctx, proc.Cmd{
		Name: "pg_basebackup", Path: s.bin("pg_basebackup"), Args: args, Env: env,
		OnLine: func(line string) {
			// The message ends with the name, as those about checksums do not.
			if l := strings.TrimSpace(line); strings.HasSuffix(l, `"`) && (strings.Contains(l, `"./base/`) || strings.Contains(l, `"./global/`)) {
				skipped = line
			}
			reportProgress(line, progress)
		},
		IdleTimeout: copySilence(args),
	})
	if h, ok := errors.AsType[*proc.ExitError](err); ok && strings.HasPrefix(h.Status, "no progress") {
		h.Hint += "; where the source has millions of files, basebackup: [no-estimate-size] spares it the counting"
	}
	if err == nil && skipped != "" {
		err = fmt.Errorf("the copy is not whole: %s. Move what a link leads to back into the data directory of the source, or into a tablespace", skipped)
	}
	if err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	if err := s.finishClone(o.KeepMark); err != nil {
		return fmt.Errorf("clone from %s: %w", src, err)
	}
	return nil
}

// finishClone removes what the source's own role left in the copy, puts this member's own files into it, makes it durable and
// takes the mark away. A copy is never a running server, nor one that recovers by itself: started without a signal it would become a
// primary of its own.
func (s *Server) finishClone(keepMark bool) error {
	last := s.Data.Finish
	if keepMark {
		last = s.markMade
	}
	return fsutil.Sequence(s.dropRole, s.WriteStandbySignal, s.Data.AlignModes, s.Data.RestoreLocalFiles, s.Data.SyncAll, s.keepSpaces, last)
}

// dropRole removes the files by which another server was what it was.
func (s *Server) dropRole() error {
	for _, name := range []string{"recovery.signal", "standby.signal", "postmaster.pid", "promote"} {
		if err := os.RemoveAll(s.Data.Path(name)); err != nil {
			return err
		}
	}
	return nil
}

// backupArgs are the arguments of pg_basebackup. The label identifies this very copy (see Leftover).
func (s *Server) backupArgs(ctx context.Context, src Source, o BackupOptions, label string) ([]string, error) {
	major, err := s.programMajor(ctx, "pg_basebackup")
	if err != nil {
		return nil, err
	}
	// The database name matters to nobody, but row H-103 and password files expect one.
	dsn, err := conf.RenderConnInfo(s.helperConnInfo(src, s.now.Load().Replication, "replication", major))
	if err != nil {
		return nil, err
	}
	args := []string{
		"--pgdata=" + s.opt.DataDir, "--dbname=" + dsn, "--wal-method=stream", "--no-password",
		"--progress", "--no-sync", // one sync of the file systems follows
		"--no-clean", // it would empty whatever lies there by then
	}
	checkpoint := "fast"
	for _, op := range s.judged(pgoptions.BaseBackup(), o.Options, major) {
		switch op.Name {
		case "checkpoint":
			checkpoint = op.Value
			continue
		case "label":
			label = op.Value + " " + label
			continue
		case "no-estimate-size": // there is no progress then, which the program does not take together
			args = slices.DeleteFunc(args, func(arg string) bool { return arg == "--progress" })
		case "no-slot":
			src.Slot = ""
		}
		args = append(args, op.String())
	}
	args = append(args, "--checkpoint="+checkpoint, "--label="+label)
	if src.Slot != "" {
		args = append(args, "--slot="+src.Slot)
	}
	return args, nil
}

// judged are the operator's options that a program takes. The check of the configuration has refused the others, but for those
// that only this version lacks and those of /config: the work is done without them.
func (s *Server) judged(p pgoptions.Program, options []Option, major int) []Option {
	out := p.Judge(options, major)
	for _, r := range append(out.Dropped, out.Refused...) {
		s.log.Warn("option left out", zap.String("program", p.Name), zap.String("option", r.Name), zap.String("value", r.Value), zap.String("reason", r.Why))
	}
	return out.Pass
}

// programMajor asks a program for its version.
func (s *Server) programMajor(ctx context.Context, name string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, proc.VersionTimeout)
	defer cancel()
	out, err := s.runner.Run(ctx, proc.Cmd{Name: name, Path: s.bin(name), Args: []string{"--version"}})
	if err != nil {
		return 0, err
	}
	major, err := proc.ParseVersion(out)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", name, err)
	}
	return major, nil
}

// reportProgress reads a progress line such as "1234/5678 kB (21%), 0/1 tablespace".
func reportProgress(line string, progress Progress) {
	var done, total int64
	if _, err := fmt.Sscanf(strings.TrimSpace(line), "%d/%d kB", &done, &total); err == nil && progress != nil {
		progress(done<<10, total<<10)
	}
}

// silentCopyTime is how long a copy may go on without a byte.
const silentCopyTime = 15 * election.Minute

// copySilence is how long a copy may stand still. Before its first byte the source writes a checkpoint, as fast as it can unless
// the operator wants it spread over hours.
func copySilence(args []string) time.Duration {
	if !slices.Contains(args, "--progress") || !slices.Contains(args, "--checkpoint=fast") {
		return 0
	}
	return silentCopyTime
}

// spacesFile names the directories of tablespaces that a clone has begun to fill. pg_basebackup cleans up the data
// directory after a failure and leaves these as they are, without a link that leads there, and refuses them the next time.
const spacesFile = "tablespaces.json"

// readySpaces empties what an earlier clone of ours left in the places where the source's tablespaces go, and notes
// those that the next one will fill. What anybody else has there is for pg_basebackup to refuse.
func (s *Server) readySpaces(ctx context.Context, src Source, options []Option) error {
	locations, err := s.sourceSpaces(ctx, src)
	if err != nil {
		s.log.Warn("the source's tablespaces are not known", zap.Error(err)) // the copy needs another login than the question
		return nil
	}
	begun := s.begunSpaces()
	var next []string
	for _, sp := range locations {
		dir := mapped(sp.Location, options)
		entries, err := os.ReadDir(dir)
		switch foreign := slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !strings.HasPrefix(e.Name(), "PG_") }); {
		case err != nil && !errors.Is(err, os.ErrNotExist):
			return fmt.Errorf("tablespace directory: %w", err)
		case len(entries) > 0 && (foreign || !slices.Contains(begun, dir)):
			continue
		case len(entries) > 0:
			if err := fsutil.EmptyDir(dir); err != nil {
				return fmt.Errorf("unfinished copy of a tablespace: %w", err)
			}
			s.log.Warn("unfinished copy of a tablespace removed", zap.String("path", dir))
		}
		next = append(next, dir)
	}
	if len(next) == 0 {
		return nil
	}
	return s.Data.SaveJSON(spacesFile, next)
}

// begunSpaces are the directories of tablespaces that a clone of ours began to fill and did not finish.
func (s *Server) begunSpaces() (begun []string) {
	_ = s.Data.LoadJSON(spacesFile, &begun) // what cannot be read names nothing to empty
	return begun
}

// space is a tablespace of a source.
type space struct {
	ID       string
	Location string
}

// sourceSpaces lists where a source has its tablespaces.
func (s *Server) sourceSpaces(ctx context.Context, src Source) ([]space, error) {
	conn, err := s.connectSource(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	const query = "SELECT t.oid::text, l FROM pg_catalog.pg_tablespace t, pg_catalog.pg_tablespace_location(t.oid) l WHERE l <> ''"
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowToStructByPos[space])
}

// keepSpaces: the copy is whole, and what lies in its tablespaces is no leftover.
func (s *Server) keepSpaces() error {
	return fsutil.Remove(s.Data.StatePath(spacesFile))
}

// placed adds to the options of a copy where this member has its WAL and its tablespaces, unless they say otherwise.
func (s *Server) placed(ctx context.Context, src Source, options []Option) []Option {
	out := slices.Clone(options)
	wal, spaces := s.Data.Layout()
	if wal != "" && !pgoptions.Has(options, "waldir") {
		out = append(out, Option{Name: "waldir", Value: wal})
	}
	if len(spaces) == 0 {
		return out
	}
	there, err := s.sourceSpaces(ctx, src)
	if err != nil {
		s.log.Warn("the source's tablespaces are not known: a copy has them where the source has them", zap.Error(err))
	}
	for _, sp := range there {
		if here := spaces[sp.ID]; here != "" && here != mapped(sp.Location, options) {
			out = append(out, Option{Name: "tablespace-mapping", Value: sp.Location + "=" + here})
		}
	}
	return out
}

// placeWAL takes the place of the WAL out of the options again if nothing can be copied there, and says so: the operator chose
// that place, and another volume may be too small or too slow.
func (s *Server) placeWAL(options, given []Option) []Option {
	if pgoptions.Has(given, "waldir") {
		return options
	}
	return slices.DeleteFunc(options, func(o Option) bool {
		if o.Name != "waldir" {
			return false
		}
		err := fillable(o.Value, false)
		if err != nil {
			s.log.Warn("the WAL changes its place: it was on another volume by a link", zap.String("was", o.Value), zap.String("is", s.Data.Path("pg_wal")), zap.Error(err))
		}
		return err != nil
	})
}
