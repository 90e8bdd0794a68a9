package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// BackupOptions configures BaseBackup.
type BackupOptions struct {
	// Options are the user's pg_basebackup options (row C-088), without leading dashes.
	Options []Option
	// KeepMarker leaves the directory marked as unfinished, like InitDB. It is used for a standby cluster that has not
	// been published yet.
	KeepMarker bool
}

// Cloner creates a replica's data directory, with pg_basebackup or a custom method.
type Cloner struct {
	*instance
	conns   *connector
	config  *ConfigFiles
	sources *Sources
}

// BaseBackup clones the source into the missing or empty data directory, streaming the WAL in parallel. The directory
// is datadir.Partial until the clone is complete and durable. If src names a slot, it is created if necessary;
// otherwise pg_basebackup uses a temporary slot.
//
// BaseBackup makes one attempt. After a failure the caller must remove the partial data (see datadir.Dir.IsLeftover). A
// failure of pg_basebackup is a *proc.ExitError.
func (cl *Cloner) BaseBackup(ctx context.Context, src Source, o BackupOptions, progress Progress) error {
	if err := cl.Data.RequireStopped(); err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	label := fmt.Sprintf("pgha %s %d", cl.opt.Name, time.Now().UnixNano())
	o.Options = cl.dropUnusableWALDir(cl.withLocalLayout(ctx, src, o.Options), o.Options)
	spaces := cl.tablespacesOf(ctx, src)
	staged, place := cl.stageTablespaces(spaces, o.Options)
	args, err := cl.backupArgs(ctx, src, BackupOptions{Options: staged}, label)
	if err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	env, cleanup, err := cl.conns.helperPassFile(src, cl.now.Load().Replication)
	if err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	defer cleanup()
	if err := cl.Data.PrepareEmpty(); err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	if err := cl.prepareTargets(ctx, src, cl.targets(spaces, o.Options)); err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	if err := cl.Data.Begin(datadir.Marker{Operation: datadir.OpClone, Source: src.String(), Label: label}); err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	cl.log.Info("base backup started", zap.String("source", src.String()))
	if src.Slot != "" {
		remote := &sourceConn{sources: cl.sources, src: src}
		remote.reserveSlot(ctx)
		remote.close(ctx)
	}
	env = append(env,
		"PGOPTIONS="+sessionOptions(sessionSettings(cl.major(), connectionSettings, transactionSettings)))
	var skipped string // pg_basebackup only warns about a symbolic link among the data files, and omits its target
	var transfer transferWatch
	rctx, cancel := wait.WithStallTimeout(ctx, transferStallTimeout, transfer.progress)
	defer cancel()
	_, err = cl.runner.Run(rctx, proc.Cmd{
		Name: "pg_basebackup", Path: cl.bin("pg_basebackup"), Args: args, Env: env,
		OnLine: func(line string) {
			transfer.read(line)
			// This warning ends with the file name, unlike checksum warnings.
			if l := strings.TrimSpace(line); strings.HasSuffix(l, `"`) &&
				(strings.Contains(l, `"./base/`) || strings.Contains(l, `"./global/`)) {
				skipped = line
			}
			reportProgress(line, progress)
		},
		IdleTimeout: backupIdleTimeout(args),
	})
	if h, ok := errors.AsType[*proc.ExitError](err); ok && h.Stalled {
		h.Hint += "; if the source has millions of files, set basebackup: [no-estimate-size] to skip the size estimate"
	}
	if err == nil && skipped != "" {
		err = fmt.Errorf("the base backup is incomplete: %s. On the source, move the target of the symbolic link "+
			"into the data directory or a tablespace", skipped)
	}
	if err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	if err := cl.finishClone(o.KeepMarker, place...); err != nil {
		return fmt.Errorf("could not take a base backup from %s: %w", src, err)
	}
	return nil
}

// finishClone removes the source's role files, writes standby.signal, restores the local files, syncs the data and
// removes the marker. Without standby.signal, the clone would start as a second primary. The steps in place run
// before the sync.
func (cl *Cloner) finishClone(keepMarker bool, place ...func() error) error {
	last := cl.Data.Finish
	if keepMarker {
		last = cl.markUnpublished
	}
	return fsutil.Sequence(cl.removeRoleFiles, cl.config.WriteStandbySignal, cl.Data.AlignModes,
		cl.Data.RestoreLocalFiles,
		func() error { return fsutil.Sequence(place...) }, cl.Data.SyncAll, cl.commitTablespaces, last)
}

// stageTablespaces returns options that redirect the tablespaces inside the data directory to staging directories, and
// the steps that move them into place after the base backup.
func (cl *Cloner) stageTablespaces(spaces []tablespace, options []Option) (staged []Option, place []func() error) {
	escape := strings.NewReplacer("=", `\=`).Replace
	for _, sp := range spaces {
		if dir := mappedLocation(sp.Location, options); cl.Data.Contains(dir) {
			mapping := escape(sp.Location) + "=" + escape(cl.Data.StagingDir(sp.ID))
			staged = append(staged, Option{Name: "tablespace-mapping", Value: mapping})
			place = append(place, func() error { return cl.Data.PlaceTablespace(sp.ID, dir) })
		}
	}
	return append(staged, options...), place // pg_basebackup uses the first mapping that matches
}

// backupArgs returns the arguments of pg_basebackup. The label identifies this clone (see datadir.Dir.IsLeftover).
func (cl *Cloner) backupArgs(ctx context.Context, src Source, o BackupOptions, label string) ([]string, error) {
	major, err := cl.programMajor(ctx, "pg_basebackup")
	if err != nil {
		return nil, err
	}
	// The server ignores the database name, but row H-103 and password files expect one.
	dsn, err := conf.RenderConnInfo(cl.conns.helperConnInfo(src, cl.now.Load().Replication, "replication", major))
	if err != nil {
		return nil, err
	}
	args := []string{
		"--pgdata=" + cl.opt.DataDir, "--dbname=" + dsn, "--wal-method=stream", "--no-password",
		"--progress", "--no-sync", // SyncAll follows
		"--no-clean", // cleanup would also delete files that were put there in the meantime
	}
	checkpoint := "fast"
	for _, op := range cl.validOptions(pgoptions.BaseBackup(), o.Options, major) {
		switch op.Name {
		case "checkpoint":
			checkpoint = op.Value
			continue
		case "label":
			label = op.Value + " " + label
			continue
		case "no-estimate-size": // incompatible with --progress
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

// reportProgress parses a progress line such as "1234/5678 kB (21%), 0/1 tablespace".
func reportProgress(line string, progress Progress) {
	var done, total int64
	if _, err := fmt.Sscanf(strings.TrimSpace(line), "%d/%d kB", &done, &total); err == nil && progress != nil {
		progress(done<<10, total<<10)
	}
}

// backupStallTimeout is how long pg_basebackup may be idle. Before the first data it waits for a checkpoint on the
// source, whose progress it cannot observe.
const backupStallTimeout = 15 * scaled.Minute

// transferStallTimeout is how long the transfer of the data files may pause once it has begun.
const transferStallTimeout = 2 * scaled.Minute

// transferWatch tracks the transfer of the data files. The activity of the processes would not reveal that it has
// stalled, because WAL keeps arriving over a second connection.
type transferWatch struct {
	done  atomic.Int64 // kB; zero before and after the transfer
	polls int64
}

// read processes a line of output such as "1234/5678 kB (21%), 0/1 tablespace".
func (w *transferWatch) read(line string) {
	var done, total, percent, finished, tablespaces int64
	if _, err := fmt.Sscanf(line, "%d/%d kB (%d%%), %d/%d",
		&done, &total, &percent, &finished, &tablespaces); err != nil {
		return
	}
	if finished == tablespaces {
		done = 0
	}
	w.done.Store(done)
}

// progress returns the same value repeatedly only while the transfer is stalled.
func (w *transferWatch) progress() int64 {
	w.polls++
	return cmp.Or(w.done.Load(), -w.polls)
}

// backupIdleTimeout returns the idle timeout for pg_basebackup, or zero for none. No timeout applies without progress
// reports, or with a spread checkpoint, which can delay the first byte for hours.
func backupIdleTimeout(args []string) time.Duration {
	if !slices.Contains(args, "--progress") || !slices.Contains(args, "--checkpoint=fast") {
		return 0
	}
	return backupStallTimeout
}

// tablespacesFile lists the tablespace directories that a clone has started to fill. After a failure these remain, with
// no link pointing to them, and pg_basebackup would refuse them on the next attempt.
const tablespacesFile = "tablespaces.json"

// tablespacesOf is like sourceTablespaces, but only logs a failure. The base backup uses a different role and may still
// succeed.
func (cl *Cloner) tablespacesOf(ctx context.Context, src Source) []tablespace {
	spaces, err := cl.sourceTablespaces(ctx, src)
	if err != nil {
		cl.log.Warn("could not list the source's tablespaces; continuing with the base backup", zap.Error(err))
	}
	return spaces
}

// prepareTargets preserves what a former data directory left in the targets, empties the tablespace directories left by
// an earlier failed clone, and records the ones that the next clone will fill. It does not touch other content, which
// pg_basebackup will refuse.
func (cl *Cloner) prepareTargets(ctx context.Context, src Source, targets []target) error {
	begun := cl.partialTablespaces()
	others := slices.DeleteFunc(slices.Clone(targets), func(t target) bool { return slices.Contains(begun, t.Path) })
	if err := cl.preserveOrphans(ctx, src, others); err != nil {
		return err
	}
	var next []string
	for _, t := range targets {
		if t.WAL {
			continue
		}
		dir := t.Path
		entries, err := os.ReadDir(dir)
		switch foreign := slices.ContainsFunc(entries,
			func(e os.DirEntry) bool { return !strings.HasPrefix(e.Name(), "PG_") }); {
		case err != nil && !errors.Is(err, os.ErrNotExist):
			return fmt.Errorf("could not read tablespace directory: %w", err)
		case len(entries) > 0 && (foreign || !slices.Contains(begun, dir)):
			continue
		case len(entries) > 0:
			if err := fsutil.EmptyDir(dir); err != nil {
				return fmt.Errorf("could not remove tablespace files of a failed base backup: %w", err)
			}
			cl.log.Warn("removed tablespace files left by a failed base backup", zap.String("path", dir))
		}
		next = append(next, dir)
	}
	if len(next) == 0 {
		return nil
	}
	return cl.Data.SaveJSON(tablespacesFile, next)
}

// partialTablespaces returns the tablespace directories of an unfinished clone.
func (cl *Cloner) partialTablespaces() (begun []string) {
	_ = cl.Data.LoadJSON(tablespacesFile, &begun) // if the file is unreadable, nothing is emptied
	return begun
}

// tablespace is a tablespace on the source.
type tablespace struct {
	ID       string
	Location string
}

// sourceTablespaces returns the tablespaces of a source and their locations.
func (cl *Cloner) sourceTablespaces(ctx context.Context, src Source) ([]tablespace, error) {
	conn, err := cl.sources.Connect(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	// In-place tablespaces have a relative location, and are copied like any other directory.
	const query = "SELECT t.oid::text, l FROM pg_catalog.pg_tablespace t, pg_catalog.pg_tablespace_location(t.oid) l WHERE l LIKE '/%'"
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowToStructByPos[tablespace])
}

// commitTablespaces records that the clone is complete, so its tablespaces are never treated as leftovers.
func (in *instance) commitTablespaces() error {
	return fsutil.Remove(in.Data.StatePath(tablespacesFile))
}

// withLocalLayout adds options that keep the WAL and the tablespaces in this member's current locations, unless the
// options already specify them.
func (cl *Cloner) withLocalLayout(ctx context.Context, src Source, options []Option) []Option {
	out := slices.Clone(options)
	wal, spaces := cl.Data.Layout()
	if wal != "" && !pgoptions.Has(options, "waldir") {
		out = append(out, Option{Name: "waldir", Value: wal})
	}
	if len(spaces) == 0 || src.Host == "" {
		return out
	}
	there, err := cl.sourceTablespaces(ctx, src)
	if err != nil {
		cl.log.Warn(
			"could not list the source's tablespaces; the base backup will use the source's tablespace locations",
			zap.Error(err),
		)
	}
	for _, sp := range there {
		if here := spaces[sp.ID]; here != "" && here != mappedLocation(sp.Location, options) {
			out = append(out, Option{Name: "tablespace-mapping", Value: sp.Location + "=" + here})
		}
	}
	return out
}

// dropUnusableWALDir removes an inferred waldir option if that directory cannot be used. It logs a warning, because the
// operator chose the location and the data volume may be too small or too slow.
func (cl *Cloner) dropUnusableWALDir(options, given []Option) []Option {
	if pgoptions.Has(given, "waldir") {
		return options
	}
	return slices.DeleteFunc(options, func(o Option) bool {
		if o.Name != "waldir" {
			return false
		}
		err := checkTargetDir(o.Value, false)
		if err != nil {
			cl.log.Warn(
				"could not reuse the separate WAL directory; the base backup will keep WAL in the data directory",
				zap.String("was", o.Value), zap.String("is", cl.Data.Path("pg_wal")), zap.Error(err),
			)
		}
		return err != nil
	})
}

// markUnpublished marks the directory as a cluster that has been created but not yet published.
func (cl *Cloner) markUnpublished() error {
	c, err := cl.Data.Control()
	if err != nil {
		return fmt.Errorf("could not read the new cluster's system identifier: %w", err)
	}
	return cl.Data.Begin(datadir.Marker{Operation: datadir.OpInit, SystemID: c.SystemID})
}

// ClonePlan describes the base backup that Volumes measures.
type ClonePlan struct {
	Source  Source
	Options []Option
	// AtLeast is a lower bound for the size in bytes, from an earlier attempt.
	AtLeast int64
	// Old and Superseded are paths of preserved data, as in pgstate.Volume.
	Old, Superseded []string
}

// Volumes measures the file systems that a base backup of the source would use. See datadir.Dir.Volumes.
func (cl *Cloner) Volumes(ctx context.Context, p ClonePlan) ([]pgstate.Volume, error) {
	rctx, cancel := context.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	opts := cl.withLocalLayout(rctx, p.Source, p.Options)
	sizes, err := cl.sourceSizes(rctx, p.Source)
	if err != nil {
		cl.log.Warn("could not query the size of the source; estimating the base backup from the local data directory",
			zap.Error(err))
	}
	need := map[string]int64{}
	for place, size := range sizes {
		if place != "" {
			place = mappedLocation(place, opts)
		}
		need[place] += size
	}
	return cl.Data.Volumes(ctx, datadir.Demand{Sizes: need, AtLeast: p.AtLeast, Old: p.Old, Superseded: p.Superseded})
}

// mappedLocation returns the directory in which pg_basebackup places a tablespace.
func mappedLocation(location string, options []Option) string {
	for _, o := range options {
		from, to, ok := strings.Cut(o.Value, "=")
		if ok && o.Name == "tablespace-mapping" && filepath.Clean(from) == location {
			return to
		}
	}
	return location
}

// sourceSizes returns the size of the source in bytes by tablespace location; "" is the data directory. The rewind role
// may lack the privilege to read tablespace sizes, so database sizes are used if there are no user tablespaces.
func (cl *Cloner) sourceSizes(ctx context.Context, src Source) (map[string]int64, error) {
	if src.Host == "" {
		return nil, errors.New("it is a backup")
	}
	conn, err := cl.sources.Connect(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	const spaces = "SELECT count(*) FROM pg_catalog.pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global')"
	var n int
	if err := conn.QueryRow(ctx, spaces).Scan(&n); err != nil {
		return nil, fmt.Errorf("could not query source %s: %w", src, err)
	}
	query := "SELECT '', sum(pg_catalog.pg_database_size(oid))::bigint FROM pg_catalog.pg_database"
	if n > 0 {
		query = "SELECT pg_catalog.pg_tablespace_location(oid), coalesce(sum(pg_catalog.pg_tablespace_size(oid)), 0)::bigint FROM pg_catalog.pg_tablespace GROUP BY 1"
	}
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return nil, fmt.Errorf("could not query source %s: %w", src, err)
	}
	out := make(map[string]int64)
	var place string
	var size int64
	if _, err := pgx.ForEachRow(rows, []any{&place, &size},
		func() error { out[place] = size; return nil }); err != nil {
		return nil, fmt.Errorf("could not query the size of source %s: %w", src, err)
	}
	return out, nil
}

// The functions below clear what a crash or a deleted data directory leaves behind and PostgreSQL refuses to overwrite.

// lockWriteTime is how long a starting server may take to fill a lock file that it has created.
const lockWriteTime = 2 * time.Second

// target is a directory that a clone fills. link is the corresponding path in the source's data directory.
type target struct {
	datadir.Target
	link string
}

// targets returns the WAL and tablespace directories outside the data directory that are filled with these options.
func (cl *Cloner) targets(spaces []tablespace, options []Option) (out []target) {
	for _, o := range options {
		if o.Name == "waldir" {
			out = append(out, target{datadir.Target{Path: o.Value, WAL: true}, "pg_wal"})
		}
	}
	for _, sp := range spaces {
		if dir := mappedLocation(sp.Location, options); !cl.Data.Contains(dir) {
			out = append(out, target{datadir.Target{Path: dir}, "pg_tblspc/" + sp.ID})
		}
	}
	return out
}

// isOrphan reports whether t holds only files of a former data directory, which preserveOrphans would move away. src is
// the zero Source for initdb. It returns an error if it cannot determine whether src uses t.
func (cl *Cloner) isOrphan(ctx context.Context, src Source, t target) (bool, error) {
	major, err := cl.programMajor(ctx, "postgres")
	entries, _ := os.ReadDir(t.Path)
	orphan := err == nil && len(entries) > 0 && datadir.IsOrphan(t.Target, major)
	if !orphan || src.Host == "" {
		return orphan, nil
	}
	shared, err := cl.sharesWith(ctx, src, t)
	if err != nil {
		return false, fmt.Errorf(
			"could not check whether the source uses the files in %s (move them away if it does not): %w",
			t.Path, err,
		)
	}
	return !shared, nil
}

// sharesWith reports whether the source uses the same directory, on shared storage or from another container. It tests
// whether a new file there is visible to the source.
func (cl *Cloner) sharesWith(ctx context.Context, src Source, t target) (bool, error) {
	conn, err := cl.sources.Connect(ctx, src)
	if err != nil {
		return false, err
	}
	defer closeConn(conn)
	// The name is one that IsOrphan accepts, in case a crash leaves the file behind.
	pattern := "xlogtemp.pgha"
	if entries, _ := os.ReadDir(t.Path); !t.WAL && len(entries) > 0 {
		pattern = entries[0].Name() + ".pgha"
	}
	probe, err := os.CreateTemp(t.Path, pattern)
	if err != nil {
		return false, err
	}
	defer func() { _ = errors.Join(probe.Close(), os.Remove(probe.Name())) }()
	visible := false
	err = conn.QueryRow(ctx, "SELECT size IS NOT NULL FROM pg_catalog.pg_stat_file($1, true)",
		t.link+"/"+filepath.Base(probe.Name())).Scan(&visible)
	return visible, err
}

// preserveOrphans empties the targets that hold files of a former data directory. The data directory must be empty.
func (cl *Cloner) preserveOrphans(ctx context.Context, src Source, targets []target) error {
	for _, t := range targets {
		orphan, err := cl.isOrphan(ctx, src, t)
		if err != nil {
			return err
		}
		if !orphan {
			continue // the program that fills it reports any other content
		}
		var source SourceInfo
		if src.Host != "" {
			if source, err = cl.sources.IdentifySource(ctx, src); err != nil {
				return err
			}
		}
		if err := cl.Data.PreserveOrphan(ctx, t.Target, source.SystemID); err != nil {
			return fmt.Errorf("%w: %w", datadir.ErrWrongState, err)
		}
	}
	return nil
}
